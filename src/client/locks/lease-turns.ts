import type { Turn } from '../../core/watch/lock-ticket.js';

/** Waiters learn of the release of a lease within this time, also without a queue. */
export const LOOK_MS = 200;
/** For this long, a connection without rivals takes the lease again without asking the queue. */
const ALONE_MS = 20;

/** How a lease was taken. */
export interface Taking {
  /** When the request was sent that took it. */
  readonly sentAtMs: number;
  /** `sentAtMs`, by the clock that counts sleep. */
  readonly confirmedAtMs: number;
  /** What the queue said, if it gave a turn. */
  readonly turn: Turn | undefined;
}

interface Given {
  /** Since when this connection has held the lease. Gaps that others cannot notice do not count. */
  readonly heldSinceMs: number;
  readonly givenUpAtMs: number;
  /** When it last seemed that nobody else wants the lease. */
  readonly aloneAtMs: number;
}

/**
 * Lets others take a lease that this connection takes again and again.
 *
 * The holder is the first to know of its release. If it took the lease again at once, it would win
 * every time. So it joins the queue. Waiters of earlier releases poll and are in no queue: for
 * them it leaves the lease free for a moment, after holding it for long enough.
 */
export class LeaseTurns {
  /** The released leases by key, the oldest first. */
  readonly #given = new Map<string, Given>();

  gaveUp(key: string, { sentAtMs, turn }: Taking, nowMs: number): void {
    const hasRivals = turn !== undefined && (turn.hasWaited || turn.othersWait);
    const last = hasRivals ? undefined : this.#recent(key, sentAtMs);
    this.#given.delete(key);
    for (const [other, { givenUpAtMs }] of this.#given) {
      if (nowMs - givenUpAtMs < LOOK_MS) break;
      this.#given.delete(other);
    }
    const aloneAtMs = turn === undefined ? (last?.aloneAtMs ?? sentAtMs) : sentAtMs;
    this.#given.set(key, {
      heldSinceMs: last?.heldSinceMs ?? sentAtMs,
      givenUpAtMs: nowMs,
      aloneAtMs: hasRivals ? -Infinity : aloneAtMs,
    });
  }

  /** How long to leave the lease to others. `turnMs` is how long it may be held in a row. */
  takePauseMs(key: string, turnMs: number, nowMs: number): number {
    const last = this.#recent(key, nowMs);
    if (last === undefined) return 0;
    return nowMs - last.heldSinceMs >= turnMs ? last.givenUpAtMs + LOOK_MS - nowMs : 0;
  }

  /** Whether trying at once might overtake others. */
  mustQueue(key: string, nowMs: number): boolean {
    return nowMs - (this.#recent(key, nowMs)?.aloneAtMs ?? nowMs) >= ALONE_MS;
  }

  #recent(key: string, nowMs: number): Given | undefined {
    const last = this.#given.get(key);
    return last !== undefined && nowMs - last.givenUpAtMs < LOOK_MS ? last : undefined;
  }
}
