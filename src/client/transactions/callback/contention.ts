// Backoff for `kv.transaction(callback)` on keys that several connections compete for.

import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { type Connection, perConnection } from '../../connection/connection.js';

interface ContendedKey {
  /**
   * The longest pause, as a multiple of the duration of one attempt. Each conflict adds 1, and each
   * commit halves the factor.
   */
  pauseFactor: number;
  /** When the key stops counting as contended. */
  readonly untilMs: number;
}

/**
 * Decides how long one connection pauses between attempts on contended keys. A key counts as
 * contended for a second after a conflict.
 *
 * A conflict means that another connection has committed, so the key is making progress. A pause
 * only saves wasted attempts, and lets the connections take turns. Pauses therefore grow linearly:
 * exponential backoff would leave the key idle.
 *
 * A connection also pauses after a successful commit. It is the first to know the key's new value,
 * so without a pause it would win every time.
 */
class Contention {
  /** The contended keys by name, ordered by their last conflict, so the first expires first. */
  readonly #keys = new Map<string, ContendedKey>();

  constructor(private readonly connection: Connection) {}

  /**
   * Records a conflict on one of the keys, and returns the pause in ms before the next attempt.
   * `attemptMs` is how long the failed attempt took.
   */
  pauseAfterConflict(names: readonly string[], attemptMs: number): number {
    const pauseFactor = 1 + findLargestFactor(this.#findContended(names));
    const untilMs = this.connection.nowMs() + LONG_SILENCE_MS;
    for (const name of names) {
      this.#keys.delete(name);
      this.#keys.set(name, { pauseFactor, untilMs });
    }
    return this.#randomUpTo(pauseFactor * attemptMs);
  }

  /** Returns the pause after a commit. It is 0 unless a key is contended. */
  pauseAfterCommit(names: readonly string[], attemptMs: number): number {
    const contended = this.#findContended(names);
    if (contended.length === 0) return 0;
    const pauseFactor = findLargestFactor(contended);
    for (const key of contended) key.pauseFactor /= 2;
    return this.#randomUpTo((1 + pauseFactor) * attemptMs);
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

  /** Returns a random pause below `boundMs`, and of at most a second. */
  #randomUpTo(boundMs: number): number {
    return this.connection.backoffMs(/* retry */ 0, { baseMs: boundMs, maxMs: LONG_SILENCE_MS });
  }
}

function findLargestFactor(keys: readonly ContendedKey[]): number {
  return Math.max(0, ...keys.map(({ pauseFactor }) => pauseFactor));
}

export const getContention = perConnection((connection) => new Contention(connection));
