// Keeps a connection that repeatedly acquires the same lock or leadership (a lease) from starving
// other clients. Each connection records its releases here, and checks them before it acquires a
// lease.

import type { Turn } from '../../core/watch/lock-ticket.js';

/** How often a waiter polls a lease if it has no place in a node's queue of waiters. */
export const LOOK_MS = 200;
/**
 * After finding a lease uncontended, a connection may reacquire it for this long without queuing.
 */
const ALONE_MS = 20;

/** Describes how a lease was acquired. */
export interface Taking {
  /** The monotonic time at which the successful request was sent. */
  readonly sentAtMs: number;
  /**
   * The same moment by the sleep-aware clock, which keeps running while the machine is suspended.
   */
  readonly confirmedAtMs: number;
  /**
   * The turn that the node's queue granted, which says whether others were waiting. Undefined if
   * there was none.
   */
  readonly turn: Turn | undefined;
}

interface Given {
  /**
   * When this connection began holding the lease, ignoring gaps too short for polling waiters to
   * notice.
   */
  readonly heldSinceMs: number;
  readonly givenUpAtMs: number;
  /** When the lease last appeared to be uncontended, or -Infinity if others were waiting. */
  readonly aloneAtMs: number;
}

/**
 * Decides when a connection must yield a lease that it has just released.
 *
 * The holder is the first to know about its own release, so it would always win if it reacquired
 * the lease immediately. It therefore joins the node's queue of waiters. SDKs of earlier releases
 * poll instead of queuing. For their sake, a connection that has held the lease for long enough
 * leaves it free for one poll interval.
 */
export class LeaseTurns {
  /** The recent releases by key, oldest first. */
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

  /**
   * Returns how long to wait before acquiring the lease again. `maxStreakMs` is how long one
   * connection may keep reacquiring it without such a pause.
   */
  takePauseMs(key: string, turnMs: number, nowMs: number): number {
    const last = this.#recent(key, nowMs);
    if (last === undefined) return 0;
    return nowMs - last.heldSinceMs >= turnMs ? last.givenUpAtMs + LOOK_MS - nowMs : 0;
  }

  /**
   * Returns whether the connection must queue, because trying immediately might overtake other
   * waiters.
   */
  mustQueue(key: string, nowMs: number): boolean {
    return nowMs - (this.#recent(key, nowMs)?.aloneAtMs ?? nowMs) >= ALONE_MS;
  }

  #recent(key: string, nowMs: number): Given | undefined {
    const last = this.#given.get(key);
    return last !== undefined && nowMs - last.givenUpAtMs < LOOK_MS ? last : undefined;
  }
}
