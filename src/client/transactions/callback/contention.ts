// Backoff for `kv.transaction(callback)` on keys that several connections compete for.

import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { CONFLICT_BACKOFF } from '../coalescing/tuning.js';

interface ContendedKey {
  /**
   * The upper bound of the pause after a conflict. Each conflict doubles it, and each commit halves
   * it.
   */
  boundMs: number;
  /** When the key stops counting as contended. */
  readonly untilMs: number;
}

/**
 * Decides how long one connection pauses between commits on contended keys.
 *
 * If only the losers of a conflict paused, the winner would continue immediately and keep winning,
 * while the others' pauses grew. So a key counts as contended for one second (`LONG_SILENCE_MS`)
 * after a conflict. During that time, new calls inherit its backoff, and even a winner pauses to
 * leave a gap for the others.
 */
class Contention {
  /** The contended keys by name, ordered by their last conflict, so the first expires first. */
  readonly #keys = new Map<string, ContendedKey>();

  constructor(private readonly connection: Connection) {}

  /**
   * Records a conflict on one of the keys, and returns the pause before the next attempt. The more
   * `conflicts` the waiting call has had, the shorter the pause, which favors older calls.
   */
  pauseAfterConflict(names: readonly string[], conflicts: number): number {
    const inherited = Math.max(0, ...this.#findContended(names).map(({ boundMs }) => boundMs));
    const boundMs = Math.min(Math.max(2 * inherited, CONFLICT_BACKOFF.baseMs), LONG_SILENCE_MS);
    const untilMs = this.connection.nowMs() + LONG_SILENCE_MS;
    for (const name of names) {
      this.#keys.delete(name);
      this.#keys.set(name, { boundMs, untilMs });
    }
    return this.#randomUpTo(boundMs / conflicts);
  }

  /**
   * Returns the pause after a commit that took `commitMs`. It is 0 unless a key is contended, and
   * then on average long enough for another connection's commit.
   */
  pauseAfterCommit(names: readonly string[], commitMs: number): number {
    const contended = this.#findContended(names);
    for (const key of contended) key.boundMs /= 2;
    return contended.length === 0 ? 0 : this.#randomUpTo(Math.min(2 * commitMs, LONG_SILENCE_MS));
  }

  /** Drops the expired keys, and returns the state of those among `names` that remain. */
  #findContended(names: readonly string[]): ContendedKey[] {
    const nowMs = this.connection.nowMs();
    for (const [name, { untilMs }] of this.#keys) {
      if (untilMs > nowMs) break;
      this.#keys.delete(name);
    }
    return names.flatMap((name) => this.#keys.get(name) ?? []);
  }

  /** Returns a random delay of at most `maxMs`, as the first step of a backoff with that bound. */
  #randomUpTo(maxMs: number): number {
    return this.connection.backoffMs(0, { baseMs: maxMs, maxMs });
  }
}

export const getContention = perConnection((connection) => new Contention(connection));
