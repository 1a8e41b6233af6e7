import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import type { Connection } from '../../connection.js';
import { CONFLICT_BACKOFF } from '../../tuning.js';

interface ContendedKey {
  /** The bound of a pause after a conflict. It doubles with each conflict, and halves with each commit. */
  boundMs: number;
  readonly untilMs: number;
}

const byConnection = new WeakMap<Connection, Contention>();

/**
 * Decides how long a connection pauses on keys that other connections compete for.
 *
 * If only losers paused, a winner would continue at once and keep winning, while the pauses of the
 * others grow. So a key counts as contended for a second after a conflict. During that time, new
 * calls inherit its backoff, and even a winner leaves a gap for the others.
 */
export class Contention {
  /** By name, in the order of their last conflicts. */
  readonly #keys = new Map<string, ContendedKey>();

  private constructor(private readonly connection: Connection) {}

  static of(connection: Connection): Contention {
    const contention = byConnection.get(connection) ?? new Contention(connection);
    byConnection.set(connection, contention);
    return contention;
  }

  /**
   * Records a conflict on one of the keys, and returns the pause before the next attempt. It shrinks
   * with the number of `conflicts` that the waiting call has had, which favors old calls.
   */
  pauseAfterConflict(names: readonly string[], conflicts: number): number {
    const inherited = Math.max(0, ...this.#contended(names).map(({ boundMs }) => boundMs));
    const boundMs = Math.min(Math.max(2 * inherited, CONFLICT_BACKOFF.baseMs), LONG_SILENCE_MS);
    const untilMs = this.connection.nowMs() + LONG_SILENCE_MS;
    for (const name of names) {
      this.#keys.delete(name);
      this.#keys.set(name, { boundMs, untilMs });
    }
    return this.#randomUpTo(boundMs / conflicts);
  }

  /** Returns the pause after a commit that took `commitMs`: on average as long as another one needs. */
  pauseAfterCommit(names: readonly string[], commitMs: number): number {
    const contended = this.#contended(names);
    for (const key of contended) key.boundMs /= 2;
    return contended.length === 0 ? 0 : this.#randomUpTo(Math.min(2 * commitMs, LONG_SILENCE_MS));
  }

  #contended(names: readonly string[]): ContendedKey[] {
    const nowMs = this.connection.nowMs();
    for (const [name, { untilMs }] of this.#keys) {
      if (untilMs > nowMs) break;
      this.#keys.delete(name);
    }
    return names.flatMap((name) => this.#keys.get(name) ?? []);
  }

  #randomUpTo(maxMs: number): number {
    return this.connection.backoffMs(0, { baseMs: maxMs, maxMs });
  }
}
