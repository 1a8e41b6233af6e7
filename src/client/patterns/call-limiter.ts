// Admission control for calls that take many requests and have no timeout as a whole: the runs of a
// saga, and deletions of streams. If thousands began at once, each of their requests would wait
// behind all the others, and time out.

import { Permit, Window } from '../../core/load/window.js';
import type { Connection } from '../connection/connection.js';
import { getRequestState } from '../requests/request-state.js';

/** This many calls may always run. Fewer sagas would not fill the commits that they share. */
export const MIN_RUNNING_CALLS = 64;

/**
 * Grants the permits that calls need to begin, in the order of the calls. A call that has begun is
 * never rejected.
 *
 * No fixed number of permits suits every round trip. So unless the application has set a limit,
 * further calls begin for as long as the requests of the running ones do not have to wait.
 */
export class CallLimiter {
  /** How many of the running calls are waiting for keys that other calls are changing. */
  contendedCount = 0;
  readonly #window: Window;
  #progressAtMs = -Infinity;
  /** How many calls {@link fill} has yet to begin. */
  #unfilledCount = 0;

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
   * Waits for a permit. Returns `shed` under sustained overload, after a quarter of `maxWaitMs`.
   * Returns `gave-up` if `signal` fires, or if no call makes progress for `timeoutMs`.
   */
  async acquire(
    timeoutMs: number,
    maxWaitMs: number,
    signal: AbortSignal | undefined,
  ): Promise<Permit | 'shed' | 'gave-up'> {
    const { connection } = this;
    const arrivedMs = connection.nowMs();
    const permit = new Permit(arrivedMs, arrivedMs + maxWaitMs, arrivedMs, maxWaitMs);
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
    // The permit's deadline limits only the wait, so a call that outlasts it still counts as served.
    this.#window.leave(permit, this.connection.nowMs(), /* wasServed */ true);
  }

  /** Takes a released permit back, without waiting. */
  reacquire(permit: Permit): void {
    if (permit.state === 'outside') this.#window.admit(permit, this.connection.nowMs());
  }

  /**
   * Begins up to `count` more calls, and stops when a request has to wait. Call this late in a call,
   * when it has met the queues on its way.
   */
  fill(count = Infinity): void {
    if (this.limit !== undefined || this.waiting === 0) return;
    if (this.#unfilledCount === 0) this.connection.timers.turn(() => this.#fillNow());
    this.#unfilledCount += count;
  }

  #fillNow(): void {
    const wanted = this.#unfilledCount;
    this.#unfilledCount = 0;
    if (this.contendedCount > 0 || !getRequestState(this.connection).hasRoom) return;
    // These calls need a turn of the event loop to make their requests, so the rest must wait.
    const count = Math.min(wanted, MIN_RUNNING_CALLS);
    for (let begun = 0; begun < count; begun++) this.#window.admitFirst(this.connection.nowMs());
    if (wanted > count) this.fill(wanted - count);
  }
}
