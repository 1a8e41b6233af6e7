// Backoff for `kv.transaction(callback)` on keys that several connections compete for.

import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { type Connection, perConnection } from '../../connection/connection.js';

interface ContendedKey {
  /** The longest pause, in attempts. Each conflict adds one, and each commit halves it. */
  turns: number;
  /** When the key stops counting as contended. */
  readonly untilMs: number;
}

/**
 * Decides how long one connection pauses between attempts on contended keys.
 *
 * A conflict means that another connection has committed, so pauses only save work and take turns.
 * They are measured in attempts, and grow slowly: doubling would leave the key idle. A key counts as
 * contended for a second after a conflict. During that time even a winner pauses, because it is the
 * first to know the new value, and would keep winning.
 */
class Contention {
  /** The contended keys by name, ordered by their last conflict, so the first expires first. */
  readonly #keys = new Map<string, ContendedKey>();

  constructor(private readonly connection: Connection) {}

  /** Records a conflict on one of the keys, and returns the pause before the next attempt. */
  pauseAfterConflict(names: readonly string[], attemptMs: number): number {
    const turns = 1 + findMostTurns(this.#findContended(names));
    const untilMs = this.connection.nowMs() + LONG_SILENCE_MS;
    for (const name of names) {
      this.#keys.delete(name);
      this.#keys.set(name, { turns, untilMs });
    }
    return this.#randomUpTo(turns * attemptMs);
  }

  /** Returns the pause after a commit. It is 0 unless a key is contended. */
  pauseAfterCommit(names: readonly string[], attemptMs: number): number {
    const contended = this.#findContended(names);
    if (contended.length === 0) return 0;
    const turns = findMostTurns(contended);
    for (const key of contended) key.turns /= 2;
    return this.#randomUpTo((1 + turns) * attemptMs);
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

  #randomUpTo(boundMs: number): number {
    return this.connection.backoffMs(0, { baseMs: boundMs, maxMs: LONG_SILENCE_MS });
  }
}

function findMostTurns(keys: readonly ContendedKey[]): number {
  return Math.max(0, ...keys.map(({ turns }) => turns));
}

export const getContention = perConnection((connection) => new Contention(connection));
