// The load generators of `kvctl bench`: a closed loop with fixed concurrency, and an open loop with
// a fixed rate.

/**
 * Runs one operation, whose latency counts from `startedAtMs`. In an open loop, it must not reject.
 */
export type RunOperation = (startedAtMs: number) => Promise<void>;

/** A run stops when it reaches either of these limits. */
export interface RunLimit {
  readonly operations: number;
  readonly durationMs: number;
}

/**
 * Benchmarks that are compared alternate for this many rounds, so that a temporary slowdown of the
 * machine affects them all.
 */
export const ROUNDS = 5;

export function computeRoundLimit({ operations, durationMs }: RunLimit): RunLimit {
  return { operations: Math.ceil(operations / ROUNDS), durationMs: durationMs / ROUNDS };
}

/** Closed loop: keeps `inFlight` operations in flight. Resolves with the duration in ms. */
export async function runClosedLoop(
  run: RunOperation,
  inFlight: number,
  limit: RunLimit,
): Promise<number> {
  const startedMs = performance.now();
  const endMs = startedMs + limit.durationMs;
  let startedCount = 0;
  const runWorker = async () => {
    while (startedCount < limit.operations) {
      const nowMs = performance.now();
      if (nowMs >= endMs) return;
      startedCount++;
      await run(nowMs);
    }
  };
  await Promise.all(Array.from({ length: inFlight }, runWorker));
  return performance.now() - startedMs;
}

/** How often the open loop looks for operations that are due. */
const TICK_MS = 1;

/**
 * Open loop: starts `perSecond` operations each second, whether or not earlier ones have finished.
 * Resolves with the duration in ms.
 *
 * During a stall, a closed loop sends nothing. It therefore measures the stall only once, although
 * a user's requests would have kept arriving and waited too (coordinated omission; Tene, "How NOT
 * to measure latency"). Here latency counts from the time when an operation was due. At most
 * `inFlight` operations are in flight. The others wait, and that wait counts as latency.
 *
 * Operations that are due within the same millisecond start together.
 */
export function runOpenLoop(
  run: RunOperation,
  perSecond: number,
  inFlight: number,
  limit: RunLimit,
): Promise<number> {
  const total = Math.min(limit.operations, Math.floor((perSecond * limit.durationMs) / 1_000));
  const startedMs = performance.now();
  let startedCount = 0;
  let runningCount = 0;
  return new Promise((resolve) => {
    const onFinished = () => {
      runningCount--;
      startDueOperations();
      if (startedCount === total && runningCount === 0) resolve(performance.now() - startedMs);
    };
    const startDueOperations = () => {
      const nowMs = performance.now();
      while (startedCount < total && runningCount < inFlight) {
        // The next operation's place in the schedule, rounded up to a whole tick.
        const dueMs = startedMs + Math.ceil((startedCount * 1_000) / perSecond / TICK_MS) * TICK_MS;
        if (dueMs > nowMs) return;
        startedCount++;
        runningCount++;
        void run(dueMs).then(onFinished);
      }
    };
    const tick = () => {
      startDueOperations();
      if (startedCount < total) setTimeout(tick, TICK_MS);
    };
    if (total === 0) resolve(0);
    else tick();
  });
}
