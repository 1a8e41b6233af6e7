import type { Consistency } from '../../core/quorums/consistency.js';
import type { CallKind } from '../../io/messages/link.js';

/**
 * A node may answer some requests and not others: with a disk that hangs it still reads from memory,
 * and without its peers it still answers at ONE. So each class of requests is judged alone.
 */
export const LANE = {
  one: 0,
  read: 1,
  write: 2,
  all: 3,
  linearRead: 4,
  linearWrite: 5,
  commit: 6,
  scan: 7,
  snapshot: 8,
} as const;

export type Lane = (typeof LANE)[keyof typeof LANE];

export function laneOf(kind: CallKind, level: Consistency): Lane {
  if (kind === 'commit' || kind === 'commit-outcome') return LANE.commit;
  if (level === 'LINEARIZABLE') return kind === 'get' ? LANE.linearRead : LANE.linearWrite;
  if (level === 'ONE' || level === 'LOCAL_ONE') return LANE.one;
  if (level === 'ALL') return LANE.all;
  return kind === 'get' ? LANE.read : LANE.write;
}

interface Limits {
  /** No shorter silence counts, however fast the node usually is. */
  readonly silenceMs: number;
  /** No shorter wait counts while the node answers other requests of the lane. */
  readonly overtakenMs: number;
  /** How many round trips an answer is expected to take, until one has been measured. */
  readonly trips: number;
  /** How many further hedges each winning hedge allows. Default: all follow at once. */
  readonly followers?: number;
}

const PLAIN: Limits = { silenceMs: 30, overtakenMs: 50, trips: 2 };
const PAGE: Limits = { silenceMs: 40, overtakenMs: 1_000, trips: 3 };

/** Rounds wait their turn on a hot key, and a commit waits up to 200 ms for another one. */
const LIMITS: Readonly<Record<Lane, Limits>> = {
  [LANE.one]: PLAIN,
  [LANE.read]: PLAIN,
  [LANE.write]: PLAIN,
  // Every coordinator waits for the slowest replica, so a second one seldom helps.
  [LANE.all]: { silenceMs: 1_000, overtakenMs: 1_000, trips: 2 },
  [LANE.linearRead]: { silenceMs: 40, overtakenMs: 1_000, trips: 3 },
  [LANE.linearWrite]: { silenceMs: 80, overtakenMs: 1_000, trips: 3 },
  // A node works on a burst of commits in step, and is silent until all end. A hedge aborts its
  // first attempt, so hedging the whole burst would waste that work, again and again.
  [LANE.commit]: { silenceMs: 250, overtakenMs: 1_000, trips: 5, followers: 2 },
  [LANE.scan]: PAGE,
  [LANE.snapshot]: PAGE,
};

/** A first request also waits for code to be compiled, on both sides. */
const FIRST_ANSWER_MS = 30;
/** A large request gets more time: about 50 ms for each MiB. */
const BYTES_PER_MS = 20_000;
/**
 * A needless hedge multiplies the shortest silence by RAISE, and each answer by LOWER. They cancel
 * out when one request in 300 is hedged needlessly, whatever the distribution of answer times.
 */
const RAISE = 1.5;
const LOWER = RAISE ** (-1 / 300);

/**
 * On a busy machine nodes stall for a moment, and each such false alarm hedges all that waits for
 * them. So hedges have a budget, as in gRPC and Finagle. They count only if the node answers again
 * within FALSE_ALARM_MS, so a node that is really gone costs nothing.
 */
const FALSE_ALARM_MS = 1_000;
/** So many answers pay for one hedge. */
const HEDGE_PRICE = 300;
const RESERVE = 5 * HEDGE_PRICE;
/** While the budget is overdrawn, a silence counts only this much later. */
const OVERDRAWN_MS = 250;
const DEBT_EXPIRES_MS = 60_000;

/** How quickly one node answers the requests of one lane, and so when an answer is overdue. */
export class Pace {
  /** When the last request of the lane succeeded. */
  heardAtMs = -Infinity;
  readonly #limits: Limits;
  /** Smoothed as TCP does for its retransmission timer (RFC 6298). */
  #meanMs = 0;
  #deviationMs = 0;
  #leastMs: number;
  #hedgedAtMs = -Infinity;
  #nextTrialMs = 0;
  /** The hedges since the last answer, and when the first of them was sent. */
  #hedges = 0;
  #alarmAtMs = 0;
  /** In answers. */
  #debt = 0;
  /** How many hedges the wins since the last answer still allow. */
  #followers = 0;

  constructor(lane: Lane) {
    this.#limits = LIMITS[lane];
    this.#leastMs = this.#limits.silenceMs;
  }

  answered(sentAtMs: number, nowMs: number): void {
    const tookMs = nowMs - sentAtMs;
    if (this.heardAtMs === -Infinity) this.#meanMs = tookMs;
    this.heardAtMs = nowMs;
    this.#deviationMs += (Math.abs(tookMs - this.#meanMs) - this.#deviationMs) / 4;
    this.#meanMs += (tookMs - this.#meanMs) / 8;
    this.#leastMs = Math.max(this.#leastMs * LOWER, this.#limits.silenceMs);
    if (this.#hedges > 0 && nowMs - this.#alarmAtMs < FALSE_ALARM_MS)
      this.#debt += this.#hedges * HEDGE_PRICE;
    this.#hedges = this.#followers = 0;
    if (this.#debt > 0) this.#debt = nowMs - this.#alarmAtMs < DEBT_EXPIRES_MS ? this.#debt - 1 : 0;
  }

  /** A request that was sent to this node at `sentAtMs` goes to another one as well. */
  hedged(sentAtMs: number, nowMs: number): void {
    if (this.#hedges++ === 0) this.#alarmAtMs = nowMs;
    if (this.#followers > 0) this.#followers--;
    this.#hedgedAtMs = nowMs;
    this.#nextTrialMs = nowMs + (nowMs - sentAtMs);
  }

  /**
   * Whether a request may test if another node is quicker. The last trial may be stuck for a reason
   * of its own, so the next follows when its wait has doubled, or when a new silence has begun.
   */
  mayTry(nowMs: number): boolean {
    const isNewSilence =
      this.heardAtMs > this.#hedgedAtMs && nowMs - this.heardAtMs >= this.#leastMs;
    return nowMs >= this.#nextTrialMs || isNewSilence;
  }

  /** Whether a request of a node that lags may be hedged without being a trial. */
  get mayFollow(): boolean {
    return this.#limits.followers === undefined || this.#followers > 0;
  }

  /** Another node has answered a hedged request clearly before this one. */
  wasOutrun(): void {
    this.#followers += this.#limits.followers ?? 0;
  }

  /** The node has answered a hedged request before the other node did. */
  hedgedNeedlessly(): void {
    this.#leastMs = Math.min(this.#leastMs * RAISE, 8 * this.#limits.silenceMs);
  }

  /**
   * When a request is overdue, unless the node answers others meanwhile. While it does, a long wait
   * is a queue, and it takes much more to count. `distanceMs` is the round trip of a ping.
   */
  overdueAtMs(sentAtMs: number, bytes: number, distanceMs: number): number {
    const { overtakenMs, trips } = this.#limits;
    const usualMs =
      this.heardAtMs === -Infinity ? FIRST_ANSWER_MS + trips * distanceMs : this.#meanMs;
    const longMs = 2 * usualMs + 4 * this.#deviationMs;
    const silenceMs = Math.max(longMs, this.#leastMs) + (this.#debt > RESERVE ? OVERDRAWN_MS : 0);
    const silentAtMs = Math.max(sentAtMs, this.heardAtMs) + silenceMs;
    const overtakenAtMs = sentAtMs + Math.max(2 * silenceMs, overtakenMs);
    return Math.min(silentAtMs, overtakenAtMs) + bytes / BYTES_PER_MS;
  }
}
