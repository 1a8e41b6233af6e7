// Admission control for calls that take many requests and have no timeout as a whole: the runs of a
// saga, and deletions of streams. If thousands began at once, each of their requests would wait
// behind all the others, and time out.

import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import { Permit, Window } from '../../core/load/window.js';
import type { Connection } from '../connection/connection.js';
import { REQUEST_HOLD_MS } from '../connection/tuning.js';
import { getRequestState } from '../requests/request-state.js';

/**
 * This many calls may always run. Concurrent sagas share commits, and fewer would not fill them.
 */
export const MIN_RUNNING_CALLS = 64;

/**
 * Grants the permits that calls need to begin, in the order of arrival. A call that has begun is
 * never rejected.
 *
 * The best number of permits depends on the round-trip time. So unless the application has set a
 * limit, {@link admitMore} lets further calls begin as long as requests do not have to wait, in the
 * connection or at a node.
 */
export class CallLimiter {
  /**
   * How many of the running calls are waiting for keys that other calls are changing. The calls
   * update this count themselves. While it is above 0, {@link admitMore} admits nothing.
   */
  contendedCount = 0;
  /**
   * Holds the permits. Each is 'waiting', 'running', or 'outside' once it is refused or released.
   */
  readonly #window: Window;
  #progressAtMs = -Infinity;

  constructor(
    private readonly connection: Connection,
    /** The application's own limit, if it has set one. */
    readonly limit?: number,
  ) {
    this.#window = new Window({ calls: limit ?? MIN_RUNNING_CALLS, bytes: Infinity });
  }

  get running(): number {
    return this.#window.running;
  }

  get waiting(): number {
    return this.#window.waiting;
  }

  /** Whether the queue is full for a new call that would wait with this `maxWaitMs`. */
  rejects(maxWaitMs: number): boolean {
    return this.#window.rejects(maxWaitMs);
  }

  /**
   * Waits for a permit. Returns `shed` if the window refuses the call under sustained overload,
   * which it does after a quarter of `maxWaitMs`. Returns `gave-up` if `signal` fires, or if no
   * call makes progress for `timeoutMs`.
   */
  async acquire(
    timeoutMs: number,
    maxWaitMs: number,
    signal: AbortSignal | undefined,
  ): Promise<Permit | 'shed' | 'gave-up'> {
    const { connection } = this;
    const arrivedMs = connection.nowMs();
    const permit = new Permit(
      arrivedMs,
      /* deadlineMs */ arrivedMs + maxWaitMs,
      /* startedMs */ arrivedMs,
      /* callTimeoutMs */ maxWaitMs,
    );
    this.#window.enter(permit, arrivedMs);
    while (permit.state === 'waiting') {
      const untilMs = Math.max(arrivedMs, this.#progressAtMs) + timeoutMs;
      if (signal?.aborted === true || connection.nowMs() >= untilMs) {
        this.#window.leave(permit, connection.nowMs());
        return 'gave-up';
      }
      await connection.waitForPermit(permit, untilMs, signal);
    }
    return permit.state === 'running' ? permit : 'shed';
  }

  /** Records that a request of a running call has succeeded. */
  onProgress(): void {
    this.#progressAtMs = this.connection.nowMs();
  }

  /** Frees a permit. Does nothing if it is free already. */
  release(permit: Permit): void {
    // The permit's deadline limits only the wait, so a call that outlasts it still counts as
    // served.
    this.#window.leave(permit, this.connection.nowMs(), /* wasServed */ true);
  }

  /**
   * Makes a released permit count as running again. Never waits, even if all permits are in use.
   */
  reacquire(permit: Permit): void {
    if (permit.state === 'outside') this.#window.admit(permit, this.connection.nowMs());
  }

  /**
   * Admits two waiting calls beyond the minimum, unless the connection or a node is busy. A call
   * invokes this when it has finished, so the number of running calls only doubles before their
   * load shows, as in TCP's slow start.
   */
  admitMore(): void {
    if (this.limit !== undefined || this.waiting === 0) return;
    // The calls that go on at the same moment first make their next requests.
    this.connection.timers.turn(() => {
      const { connection } = this;
      if (this.contendedCount > 0 || !getRequestState(connection).hasRoom) return;
      if (hasBusyNode(connection)) return;
      this.#window.admitFirst(connection.nowMs());
      this.#window.admitFirst(connection.nowMs());
    });
  }
}

/**
 * Whether a node takes long for commits or LINEARIZABLE requests, because of load or of distant
 * replicas. The connection's windows cannot show that, because they hold more requests than slow
 * nodes serve within a timeout.
 */
function hasBusyNode(connection: Connection): boolean {
  const nowMs = connection.nowMs();
  return connection.map.nodes.some(({ health: { responseTimes }, roundTrips }) =>
    [responseTimes.commit, responseTimes.linear].some(
      ({ typicalMs, lastResponseMs }) =>
        nowMs - lastResponseMs < LONG_SILENCE_MS && typicalMs > roundTrips.minMs + REQUEST_HOLD_MS,
    ),
  );
}
