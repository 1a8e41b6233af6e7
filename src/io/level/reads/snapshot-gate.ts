/**
 * Orders a store's writes after its earlier point reads, to work around a bug in LevelDB 1.20 that
 * lets `get` return an overwritten or deleted entry (google/leveldb issue 320).
 *
 * A compaction keeps an old version of a key if an open snapshot predates the next version. It may
 * then split the two versions across tables, and later move the table with the newer one to a
 * deeper level. `get` stops at the first level that has the key, and so finds the older version.
 *
 * This invariant prevents the bug: **no table ever holds a write that is newer than an open
 * snapshot.** Every compaction then keeps one version of each key, and has nothing to split. The
 * invariant holds because:
 *
 * 1. A write stays in the memtable until LevelDB starts a new memtable, which it does only at the
 *    start of a later write or manual compaction. Both go through {@link write}.
 * 2. Those operations run one at a time. Each waits for the point reads that were in flight when
 *    the previous one finished. Any later read has a snapshot that includes the previous write.
 * 3. An iterator releases its snapshot before any other code runs (native-iterator.ts), so no write
 *    can start while that snapshot is open.
 *
 * Reads never wait. Writes seldom do, because the reads that they wait for started earlier.
 * test/unit/io/stale-reads.test.ts checks these assumptions about the library.
 */
export class SnapshotGate {
  /**
   * The point reads in flight. This is not a Set, because a Set's discarded hash tables would keep
   * the results in memory until a full garbage collection.
   */
  readonly #reads: Promise<unknown>[] = [];
  /** Resolves when the next write may start. */
  #queue: Promise<unknown> = Promise.resolve();

  /** Tracks a point read that has just started. The read holds a snapshot until it finishes. */
  async read<T>(reading: Promise<T>): Promise<T> {
    this.#reads.push(reading);
    try {
      return await reading;
    } finally {
      void this.#reads.splice(this.#reads.indexOf(reading), 1);
    }
  }

  /** Runs `work` once it is safe for LevelDB to flush the memtable to a table. */
  write<T>(work: () => Promise<T>): Promise<T> {
    const written = this.#queue.then(work);
    this.#queue = written.then(this.#waitForOpenReads, this.#waitForOpenReads);
    return written;
  }

  readonly #waitForOpenReads = (): Promise<unknown> | undefined =>
    this.#reads.length === 0 ? undefined : Promise.allSettled(this.#reads);
}
