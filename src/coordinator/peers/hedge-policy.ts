import type { ResponseTimes } from '../../core/load/response-times.js';
import { RetryBudget } from '../../core/load/retry-budget.js';
import { OVERDUE_CALL_MS, TICK_MS } from '../../core/load/tuning.js';
import type { PeerState } from './peer-state.js';

/**
 * Decides when to hedge, that is, when to stop relying on a slow replica and send the same call to
 * another one. Reads, Paxos rounds and scans all share one policy.
 */
export class HedgePolicy {
  /**
   * Limits hedged calls. Each request deposits into the budget, and each hedge withdraws from it.
   */
  readonly budget = new RetryBudget();
  #activeTimeMs = 0;
  #lastReadingMs = 0;

  /**
   * Returns the time on a clock that excludes pauses of this process. Waits are measured with it,
   * because after a blocked event loop, timers run before sockets are read, and every replica would
   * seem silent.
   *
   * While requests are waiting, a timer calls this every TICK_MS. A gap of more than two ticks is
   * therefore taken as a pause, and counts as only two ticks.
   */
  activeTimeMs(nowMs: number): number {
    this.#activeTimeMs += Math.min(nowMs - this.#lastReadingMs, 2 * TICK_MS);
    this.#lastReadingMs = nowMs;
    return this.#activeTimeMs;
  }

  /**
   * Decides whether to hedge a call that was sent at `sinceMs`, measured by {@link activeTimeMs}.
   * `times` holds the peer's response times for that kind of call. Returning true withdraws one
   * hedge from the budget.
   */
  tryHedge(peer: PeerState, times: ResponseTimes, sinceMs: number, nowMs: number): boolean {
    return this.isOverdue(peer, times, sinceMs, nowMs) && this.budget.withdraw(nowMs);
  }

  /** Whether the call is overdue. Unlike {@link tryHedge}, it withdraws nothing from the budget. */
  isOverdue({ peer }: PeerState, times: ResponseTimes, sinceMs: number, nowMs: number): boolean {
    const waitedMs = this.activeTimeMs(nowMs) - sinceMs;
    // A large transfer over a slow link delays responses without the peer being at fault.
    if (waitedMs < times.silenceThresholdMs() || peer.isTransferring === true) return false;
    // The call is overdue if the peer is silent, or if this one call has waited far too long.
    return times.isSilent(nowMs) || waitedMs >= OVERDUE_CALL_MS;
  }
}
