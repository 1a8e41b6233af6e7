/**
 * Keeps LevelDB 1.20 from answering `get` with an overwritten or removed entry (google/leveldb
 * issue 320).
 *
 * A compaction keeps an old version of a key if an open snapshot is older than the next version. It
 * may then end a table between the two, and later move the table with the newer one to a deeper
 * level. `get` stops at the first level that has the key, and so finds the older one.
 *
 * The rule that prevents this: **no table ever holds a write that is newer than an open snapshot.**
 * Every compaction then keeps one version of each key, and has nothing to split. The rule holds
 * because:
 *
 * 1. A write stays in the memtable until LevelDB begins a new one. It does that only at the start
 *    of a later write or manual compaction. Both go through {@link write}.
 * 2. They begin one at a time, and only after all point reads have ended that began before the
 *    previous one ended. A read that began later has a snapshot that includes that write.
 * 3. An iterator releases its snapshot before any other code runs (level-cursor.ts), so no write
 *    begins meanwhile.
 *
 * Reads never wait. A write seldom does, since the reads it waits for had a head start.
 * test/unit/io/stale-reads.test.ts checks what this assumes of the library.
 */
export class SnapshotGate {
  readonly #reads = new Set<Promise<unknown>>();
  #turn: Promise<unknown> = Promise.resolve();

  /** Notes a point read that has just begun. It holds a snapshot until it ends. */
  async read<T>(reading: Promise<T>): Promise<T> {
    this.#reads.add(reading);
    try {
      return await reading;
    } finally {
      this.#reads.delete(reading);
    }
  }

  /** Runs `work` when the memtable may become a table. */
  write<T>(work: () => Promise<T>): Promise<T> {
    const written = this.#turn.then(work);
    this.#turn = written.then(this.#openReads, this.#openReads);
    return written;
  }

  readonly #openReads = (): Promise<unknown> | undefined =>
    this.#reads.size === 0 ? undefined : Promise.allSettled(this.#reads);
}
