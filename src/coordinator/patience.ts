import type { AnswerTimes } from '../core/load/answer-times.js';
import { HedgeBudget } from '../core/load/hedge-budget.js';
import { majority } from '../core/quorums/consistency.js';
import { SILENT, type PeerState } from './peer-state.js';

/** Requests are looked at every 5 ms. A longer gap than this means that the process stood still. */
const MAX_STEP_MS = 10;
/** A call that is overdue, and has waited this long, is hedged in any case. */
const LONGEST_WAIT_MS = 1_000;

/** Decides, for all kinds of requests, when to stop counting on a replica and ask another too. */
export class Patience {
  readonly #budget = new HedgeBudget();
  #runningMs = 0;
  #lastMs = 0;
  #countedAtMs = -Infinity;
  #areMostSilent = false;

  constructor(private readonly members: () => readonly PeerState[]) {}

  /**
   * A clock for waits, which leaves out the time in which this process stood still. After a blocked
   * event loop, timers run before sockets are read. Every replica would seem silent then.
   */
  runningMs(nowMs: number): number {
    this.#runningMs += Math.min(nowMs - this.#lastMs, MAX_STEP_MS);
    this.#lastMs = nowMs;
    return this.#runningMs;
  }

  /** Call this for each request that asks only some replicas. */
  earn(): void {
    this.#budget.earn();
  }

  /**
   * Whether a call that was sent at `sinceMs`, by {@link runningMs}, is to be hedged. A silent peer
   * may never answer, so all its overdue calls are. A peer that answers other calls is only busy.
   * Few of its calls are hedged, because that adds load.
   */
  isOverdue(times: AnswerTimes, sinceMs: number, nowMs: number): boolean {
    const waitedMs = this.runningMs(nowMs) - sinceMs;
    if (waitedMs < times.patienceMs) return false;
    return waitedMs >= LONGEST_WAIT_MS || this.#hasFailed(times, nowMs) || this.#budget.spend();
  }

  /** If most members are silent, it is the cluster that is slow. */
  #hasFailed(times: AnswerTimes, nowMs: number): boolean {
    if (!times.isSilent(nowMs)) return false;
    if (nowMs !== this.#countedAtMs) {
      const members = this.members();
      const silent = members.filter((peer) => peer.standing(nowMs) === SILENT);
      this.#areMostSilent = silent.length >= majority(members.length);
      this.#countedAtMs = nowMs;
    }
    return !this.#areMostSilent;
  }
}
