import type { Entry } from '../api/types/options.js';

export interface LockAgeOption {
  /** Asks the replicas how long the record has been unchanged; see {@link lockAgeOf}. */
  readonly lockAge?: boolean;
}

/**
 * The ages that replicas reported. They are not a field of the entries, because applications see
 * those.
 */
const lockAges = new WeakMap<Entry<unknown>, number>();

export function recordLockAge(entry: Entry<unknown>, ageMs: number): void {
  lockAges.set(entry, ageMs);
}

/**
 * Returns a lower bound, in milliseconds, on how long the record had been unchanged when it was
 * read, or 0 if that is unknown.
 */
export function lockAgeOf(entry: Entry<unknown>): number {
  return lockAges.get(entry) ?? 0;
}
