// Keeps a connection that repeatedly acquires the same lock or leadership (a lease) from starving
// other clients. Each connection records its releases here, and checks them before it acquires a
// lease.

import type { LockTurn } from '../../../core/watch/lock-ticket.js';
import { perConnection } from '../../connection/connection.js';
import type { SendTime } from '../renewals.js';

/** How often a waiter polls a lease if it has no place in a node's queue of waiters. */
export const LEASE_POLL_MS = 200;
/**
 * After finding a lease uncontended, a connection may reacquire it for this long without queuing.
 */
const SKIP_QUEUE_MS = 20;

/** Describes how a lease was acquired. `sentAtMs` is when the write that acquired it was sent. */
export interface LeaseAcquisition extends SendTime {
  /**
   * The node's signal that it was this waiter's turn to acquire the lease. It says whether others
   * were waiting. Undefined if the lease was acquired without queuing.
   */
  readonly turn: LockTurn | undefined;
}

interface RecentRelease {
  readonly releasedAtMs: number;
  /** When the lease last appeared to be uncontended, or -Infinity if others were waiting. */
  readonly uncontendedAtMs: number;
}

/**
 * Decides when a connection must yield a lease that it has just released.
 *
 * The holder is the first to know about its own release, so it would always win if it reacquired
 * the lease immediately. Two rules prevent that:
 *
 * - `mustQueue` sends the connection to the back of the node's queue of waiters.
 * - After a leader resigns, `reacquireDelayMs` leaves the lease free for one poll interval.
 */
class LeaseFairness {
  /** The recent releases by key, oldest first. */
  readonly #releases = new Map<string, RecentRelease>();

  recordRelease(key: string, { sentAtMs, turn }: LeaseAcquisition, nowMs: number): void {
    const isContended = turn !== undefined && (turn.hasWaited || turn.hasOtherWaiters);
    const last = isContended ? undefined : this.#findRecentRelease(key, sentAtMs);
    // Forget old releases. Deleting `key` first moves its new entry to the end of the map.
    this.#releases.delete(key);
    for (const [other, { releasedAtMs }] of this.#releases) {
      if (nowMs - releasedAtMs < LEASE_POLL_MS) break;
      this.#releases.delete(other);
    }
    // Only a turn shows whether others are waiting. An acquisition without a turn gives no news, so
    // the time from the previous release is kept.
    const uncontendedAtMs = turn === undefined ? (last?.uncontendedAtMs ?? sentAtMs) : sentAtMs;
    this.#releases.set(key, {
      releasedAtMs: nowMs,
      uncontendedAtMs: isContended ? -Infinity : uncontendedAtMs,
    });
  }

  /** Returns how much of one poll interval is left since this connection released the lease. */
  reacquireDelayMs(key: string, nowMs: number): number {
    const last = this.#findRecentRelease(key, nowMs);
    return last === undefined ? 0 : last.releasedAtMs + LEASE_POLL_MS - nowMs;
  }

  /**
   * Returns whether the connection must queue, because trying immediately might overtake other
   * waiters.
   */
  mustQueue(key: string, nowMs: number): boolean {
    const last = this.#findRecentRelease(key, nowMs);
    if (last === undefined) return false;
    return nowMs - last.uncontendedAtMs >= SKIP_QUEUE_MS;
  }

  #findRecentRelease(key: string, nowMs: number): RecentRelease | undefined {
    const last = this.#releases.get(key);
    return last !== undefined && nowMs - last.releasedAtMs < LEASE_POLL_MS ? last : undefined;
  }
}

export const getLeaseFairness = perConnection(() => new LeaseFairness());
