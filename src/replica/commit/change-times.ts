import type { KeyHash } from '../../core/cluster/key-groups.js';

/**
 * The size of the table. Keys whose hashes have the same low bits share an entry. That is safe: a
 * change to one key then only prevents concurrent reads of the others from being cached.
 */
const TABLE_SIZE = 8_192;

/**
 * Tracks when each key last changed on disk, on a logical clock that ticks once per change. Reads
 * run concurrently with commits, so a record may have been replaced by the time its read returns.
 * `KnownRecords` checks for that here before it caches the record.
 */
export class ChangeTimes {
  /** The logical time of the last change, indexed by the low bits of the key's hash. */
  readonly #changedAt = new Float64Array(TABLE_SIZE);
  /** The logical time of the last event that may have changed any key, such as a failed batch. */
  #allChangedAt = 0;
  #now = 0;

  /** The current logical time. Capture it before reading the store. */
  get now(): number {
    return this.#now;
  }

  /** Records that the key has changed. Reads that begin from now on see the change. */
  recordChange(keyHash: KeyHash): void {
    this.#changedAt[keyHash & (TABLE_SIZE - 1)] = ++this.#now;
  }

  /** Like {@link recordChange}, for all keys. */
  recordAllChanged(): void {
    this.#allChangedAt = ++this.#now;
  }

  /** Treats every read as outdated until {@link recordAllChanged} is called. */
  invalidateReads(): void {
    this.#allChangedAt = Number.POSITIVE_INFINITY;
  }

  /** Returns whether a read that began at logical time `since` has seen the key's last change. */
  isUnchanged(keyHash: KeyHash, since: number): boolean {
    return (
      this.#allChangedAt <= since &&
      (this.#changedAt[keyHash & (TABLE_SIZE - 1)] as number) <= since
    );
  }
}
