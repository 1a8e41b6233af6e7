// The load generators of `kvctl bench`: a closed loop with fixed concurrency, and an open loop with
// a fixed rate.

/**
 * Runs one operation, whose latency counts from `startedAtMs`. In an open loop, it must not reject.
 */
export type Operate = (beganMs: number) => Promise<void>;

/** A run stops when it reaches either of these limits. */
export interface Extent {
  readonly operations: number;
  readonly durationMs: number;
}

/**
 * Benchmarks that are compared alternate for this many rounds, so that a temporary slowdown of the
 * machine affects them all.
 */
export const ROUNDS = 5;

export function oneRoundOf({ operations, durationMs }: Extent): Extent {
  return { operations: Math.ceil(operations / ROUNDS), durationMs: durationMs / ROUNDS };
}

/** Closed loop: keeps `inFlight` operations in flight. Resolves with the duration in ms. */
export async function runClosedLoop(
  run: Operate,
  inFlight: number,
  extent: Extent,
): Promise<number> {
  const startedMs = performance.now();
  const endMs = startedMs + extent.durationMs;
  let begun = 0;
  const follow = async () => {
    while (begun < extent.operations) {
      const nowMs = performance.now();
      if (nowMs >= endMs) return;
      begun++;
      await run(nowMs);
    }
  };
  await Promise.all(Array.from({ length: inFlight }, follow));
  return performance.now() - startedMs;
}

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
  run: Operate,
  perSecond: number,
  inFlight: number,
  extent: Extent,
): Promise<number> {
  const total = Math.min(extent.operations, Math.floor((perSecond * extent.durationMs) / 1_000));
  const startedMs = performance.now();
  let begun = 0;
  let underWay = 0;
  return new Promise((resolve) => {
    const ended = () => {
      underWay--;
      beginWhatIsDue();
      if (begun === total && underWay === 0) resolve(performance.now() - startedMs);
    };
    const beginWhatIsDue = () => {
      const nowMs = performance.now();
      while (begun < total && underWay < inFlight) {
        const dueMs = startedMs + Math.ceil((begun * 1_000) / perSecond / TICK_MS) * TICK_MS;
        if (dueMs > nowMs) return;
        begun++;
        underWay++;
        void run(dueMs).then(ended);
      }
    };
    const tick = () => {
      beginWhatIsDue();
      if (begun < total) setTimeout(tick, TICK_MS);
    };
    if (total === 0) resolve(0);
    else tick();
  });
}
