import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { isIntact } from '../../core/records/record.js';
import type { Log } from '../../io/ports/log.js';
import type { Store, StoreEntry } from '../../io/ports/store.js';
import type { KeyIndex } from './key-index.js';
import type { CorruptKeys } from '../store/corrupt-keys.js';
import { ALL_RECORDS, userKeyOf, VIEW_END } from '../store/layout.js';
import type { Trees } from '../merkle/trees.js';
import type { OpenRecords } from '../paxos/open-records.js';
import { formatRebuildAdvice } from '../../core/rebuild-advice.js';

/** The records to read and verify in one turn of the event loop: about a millisecond of work. */
const RECORDS_PER_TURN = 250;

/**
 * Loads the in-memory key index, which maps each key to its record's header, by scanning all
 * records in the background. This happens at startup and whenever the index has been discarded.
 * Until the load is complete, a key that is missing from the index may still be on disk.
 *
 * If the Merkle trees are not ready, the same scan rebuilds them, along with the list of records
 * that belong to unfinished transactions (`openRecords`). It also drives the store's check of its
 * files, so that a restart reads them from disk only once.
 */
export class KeyIndexLoader {
  /** Counts the calls of {@link clear}. A load stops when this changes. */
  #generation = 0;
  /** Whether every key on disk has been offered to the index. */
  isComplete = false;
  /** Whether the last load could not read everything, so that another one is needed. */
  loadFailed = false;
  /** Resolves when all loads started so far have ended. */
  #loading: Promise<unknown> = Promise.resolve();
  /** The value of `corruptKeys.repaired`, the count of repaired records, when the load began. */
  #repairedAtStart = 0;

  /** `onCorrupt` is called for each corrupt record that a load finds. */
  constructor(
    private readonly store: Store,
    private readonly keyGroups: boolean,
    private readonly log: Log,
    private readonly index: KeyIndex,
    private readonly trees: Trees,
    private readonly openRecords: OpenRecords,
    private readonly corruptKeys: Pick<CorruptKeys, 'repaired'>,
    private readonly onCorrupt: (key: Uint8Array, keyHash: KeyHash) => void,
  ) {}

  /**
   * Whether the load has yet to end. The removal of deleted and expired keys waits for the load,
   * because without the index the removal would read every record a second time.
   */
  get isLoading(): boolean {
    return !this.isComplete && !this.loadFailed;
  }

  /** Empties the index, and stops any load in flight. */
  clear(): void {
    this.index.clear();
    this.#generation += 1;
    this.isComplete = false;
    this.loadFailed = false;
  }

  /**
   * Starts a load from a store snapshot, which is taken synchronously. No batch may be in flight.
   * The snapshot thus has every earlier write, and writers add every later one to the index
   * themselves.
   */
  startLoad(): void {
    this.clear();
    this.#repairedAtStart = this.corruptKeys.repaired;
    const rebuildTrees = !this.trees.ready;
    if (rebuildTrees) this.trees.clear();
    // A load that was stopped still uses its snapshot briefly, so `stop` must wait for it too.
    this.#loading = Promise.all([
      this.#loading,
      this.#loadAllRecords(this.#generation, rebuildTrees),
    ]);
  }

  /** Stops loading, and resolves when the store is no longer in use. */
  async stop(): Promise<void> {
    this.clear();
    await this.#loading;
  }

  async #loadAllRecords(generation: number, rebuildTrees: boolean): Promise<void> {
    try {
      // Use a snapshot (`view`) with its own cursor. The store's plain cursor would skip an
      // unreadable block, return the older records that the block masked, and fail only at the end.
      // `VIEW_END` is an upper bound for the view's reads, above all records.
      const view = this.store.view(VIEW_END);
      try {
        const cursor = view.cursor(ALL_RECORDS);
        for (let position: Uint8Array = ALL_RECORDS.gte; ;) {
          await this.#checkFiles(generation, position);
          const entries = await cursor.next(RECORDS_PER_TURN);
          if (entries.length === 0 || this.#generation !== generation) break;
          for (const entry of entries) this.#addRecord(entry, rebuildTrees);
          [position] = entries.at(-1) as StoreEntry;
        }
        await cursor.close();
      } finally {
        await view.close();
      }
      await this.#checkFiles(generation);
      if (this.#generation !== generation) return;
      this.isComplete = true;
      if (rebuildTrees) this.trees.markReady();
    } catch (error) {
      if (this.#generation === generation) {
        this.loadFailed = true;
        this.log.warn(
          { event: 'disk.unreadable', err: error },
          `the scan of all records failed and will be retried. Until it succeeds, writes are slower, and anti-entropy may be off. If it keeps failing, and ${formatRebuildAdvice('NODE')}`,
        );
      }
    }
  }

  /**
   * Has the store verify the checksums of its unchecked files, one by one, up to the scan's
   * position `upTo`. Without `upTo`, it verifies all that remain. Rejects if a file is damaged.
   */
  async #checkFiles(generation: number, upTo?: Uint8Array): Promise<void> {
    while (this.#generation === generation) if (!(await this.store.checkNextFile?.(upTo))) return;
  }

  #addRecord([storeKey, record]: StoreEntry, rebuildTrees: boolean): void {
    const key = userKeyOf(storeKey);
    const keyHash = hashKey(key, this.keyGroups);
    if (!isIntact(keyHash, record)) {
      // The snapshot may show damage that has been repaired since. So report the key only if no
      // repair has happened. Otherwise just mark it as unindexed, so that its lookups go to the
      // disk: if the record is still corrupt, a read or the periodic scrub will notice.
      if (this.corruptKeys.repaired === this.#repairedAtStart) this.onCorrupt(key, keyHash);
      else this.index.markUnindexed(key);
      return;
    }
    // A write since the snapshot may have indexed a newer header, which must stay.
    this.index.setIfUnknown(key, record);
    if (!rebuildTrees) return;
    // Replacing no record (undefined) adds this one to the trees.
    this.trees.replace(keyHash, undefined, record);
    this.openRecords.addIfOpen(key, record);
  }
}
