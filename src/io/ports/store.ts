/**
 * The storage engine beneath a replica: a map from bytes to bytes on one disk, sorted
 * lexicographically by key. level/level-store.ts implements it with LevelDB, and memory-store.ts in
 * memory.
 */
export interface Store {
  get(key: Uint8Array): Promise<Uint8Array | undefined>;
  /**
   * Returns the values as of the call, in the order of `keys`, with undefined for absent keys. A
   * store may use `expected` to choose a cheaper way to read. With it, each value may instead be as
   * of any later time before the call returns.
   */
  getMany(
    keys: readonly Uint8Array[],
    expected?: ExpectedPrefix,
  ): Promise<(Uint8Array | undefined)[]>;
  /** Creates an empty batch, to be filled and then committed atomically. */
  batch(): StoreBatch;
  /** Opens a cursor over the range as it is now. The caller must close it. */
  cursor(range: StoreRange): StoreCursor;
  /**
   * Opens a point-in-time view of the store. The caller must close it. Closing the store also ends
   * it.
   *
   * If `end` is given, the caller reads only below that key, which must not exist. To detect read
   * errors, each read seeks to `end` (default: the end of the store), and steps over all deleted
   * keys up to the next live key. So choose an `end` that a live key follows.
   */
  view(end?: Uint8Array): StoreView;
  /** Returns the approximate size on disk in bytes. */
  sizeBytes(): Promise<number>;
  /**
   * Performs one step of reclaiming the space of deleted and overwritten entries, starting at
   * `from` or at the first key. Returns the `from` for the next step, or undefined after the last.
   * Steps are small, so that other work does not wait long for the disk.
   */
  compact(from?: Uint8Array): Promise<Uint8Array | undefined>;
  /**
   * Verifies the checksums of the store's files. By default it checks all of them, and otherwise
   * one of `sliceCount` subsets. On damage, it notifies whoever opened the store, and rejects. A
   * store without files omits this method.
   */
  checkFiles?(slice?: number, sliceCount?: number): Promise<void>;
  /**
   * Checks the next unchecked file, in key order, because a large store opens before its files are
   * checked. Returns false if no file is left, or if the next file begins after the key `upTo`. On
   * damage, it fails like {@link checkFiles}, and the next call checks the same file again.
   *
   * A scan of the whole store should call this as it advances, with its position as `upTo`, so that
   * the scan and the check share their disk reads through the page cache.
   */
  checkNextFile?(upTo?: Uint8Array): Promise<boolean>;
  /** The disk space accounting. It is absent if space is unlimited. */
  readonly space?: StoreSpace | undefined;
  /** The memory that grows with the store's files. A store without files omits it. */
  readonly tableMemory?: { readonly bytes: number } | undefined;
  /** Waits for the operations in flight. No call may follow. */
  close(): Promise<void>;
}

/**
 * Returns the first bytes of the key's current value, which must distinguish it from all earlier
 * values of the key. A store can then use a faster kind of read that may return a stale value, and
 * verify the result. Returns undefined if the caller does not know those bytes, or if the key may
 * be absent.
 */
export type ExpectedPrefix = (key: Uint8Array) => Uint8Array | undefined;

/**
 * The free space on a store's disk. Part of it is reserved, so that a full store can still shrink.
 */
export interface StoreSpace {
  /** Whether only the reserve is left. */
  readonly isFull: boolean;
  /** The store is full when the disk has only about this many bytes free. */
  readonly reservedBytes: number;
  /**
   * Returns whether this many bytes may be written now, and if so counts them. Repairs may use part
   * of the reserve, and deletes are always admitted.
   */
  admit(bytes: number, kind: 'new' | 'repair' | 'delete'): boolean;
}

/**
 * Opens the store on one disk, and recovers it from damage. It can reopen the store after a close,
 * which is necessary after a failed sync.
 *
 * A start calls {@link verify}, {@link open} and, if writes were lost, {@link acceptDamage}. If the
 * store is corrupt, it tries {@link correctBlocks}, {@link repairBlocks} and {@link setAside}, in
 * that order, until the store opens. If the operator has declared the folder complete
 * (`--trust-folder`), the order is instead {@link restoreSetAside} (while the new store has no
 * record), {@link correctBlocks} and {@link salvage}.
 */
export interface StoreOpener {
  /**
   * Checks whether all synced data is still there, as far as the disk can show. The store must be
   * closed. Once the result is `damaged`, it stays so until {@link acceptDamage} is called, even if
   * the store is opened meanwhile. Rejects with a {@link StoreError}.
   */
  verify(): Promise<'intact' | 'damaged'>;
  /**
   * Call this once the rest of the cluster has durably recorded the data loss. From then on,
   * {@link verify} accepts the store as it is.
   */
  acceptDamage(): Promise<void>;
  /**
   * Corrects each block of a closed store that has a single wrong byte, provided that `isPlausible`
   * accepts all its corrected entries. Returns the names of the changed files. A store without
   * files omits this method.
   */
  correctBlocks?(isPlausible: EntryCheck): Promise<string[]>;
  /**
   * Drops the bad blocks of a closed store, and atomically writes what `replace` returns in their
   * place. Returns false if there are no bad blocks. Rejects with a {@link StoreError}, whose
   * reason is `corrupt` if the store has other damage. A store without files omits this method.
   */
  repairBlocks?(replace: ReplaceLostEntries): Promise<boolean>;
  /**
   * Moves a closed, damaged store to a location whose name gives the time and reason, and returns
   * that location. Nothing is deleted. Afterward, {@link open} creates a new store, and
   * {@link verify} returns `damaged`. Rejects with a {@link StoreError}, whose reason is `full` if
   * the disk has no space for two stores.
   */
  setAside(reason: string): Promise<string>;
  /**
   * Discards the closed store, and restores the one that was set aside last, so that it can be
   * salvaged. If there is none, it changes nothing and returns false. An opener that does not
   * retain such stores omits this method.
   */
  restoreSetAside?(): Promise<boolean>;
  /**
   * Rebuilds a closed, damaged store from whatever can still be read. Rejects with a StoreError.
   */
  salvage(): Promise<void>;
  /** Rejects with a {@link StoreError}. */
  open(): Promise<Store>;
  /** Whether the disk is writable and has enough space to open the store. */
  hasSpaceToOpen(): Promise<boolean>;
}

/**
 * Checks whether an entry of a corrected block looks valid. A deletion marker has an empty value.
 */
export type EntryCheck = (entry: StoreEntry) => boolean;

/**
 * Inspects a store that has bad blocks, and returns the writes that make up for their lost entries.
 */
export type ReplaceLostEntries = (damage: StoreDamage) => Promise<readonly Replacement[]>;
/**
 * One write of a repair. A key without a value is deleted. With `prepend`, the value is added in
 * front of the value that the key has once the bad blocks are gone. If a crash interrupts the
 * repair, the value may be prepended twice.
 */
export type Replacement = readonly [key: Uint8Array, value?: Uint8Array, mode?: 'prepend'];

/**
 * Read access to a store with bad blocks. After the repair, a key whose lost entry was not replaced
 * has an older value, or none.
 */
export interface StoreDamage {
  readonly blocks: readonly LostBlock[];
  /**
   * Returns `lost` if the key's entry may be in a bad block. About 1% of the other keys in a bad
   * block's range are also reported as lost, as Bloom filter false positives.
   */
  get(key: Uint8Array): Promise<Uint8Array | undefined | 'lost'>;
  /**
   * Visits every key in the range that still has any entry, including deleted keys. It may also
   * visit some keys just outside the range.
   */
  visitKeys(range: StoreRange, visit: (keys: Uint8Array[]) => Promise<unknown>): Promise<void>;
}

/**
 * The key range that contained all entries of a bad block, and what could still be parsed from it.
 */
export interface LostBlock extends StoreRange {
  readonly runs: readonly EntryRun[];
}

/** Adjacent entries as they were parsed from a bad block. Any of them may be garbage. */
export interface EntryRun {
  /** Whether the run begins at the start of the block. */
  readonly startsBlock: boolean;
  readonly entries: readonly StoreEntry[];
}

/** A read-only view of a store at one point in time. */
export interface StoreView {
  /** Reads keys and values in ascending order. */
  cursor(range: Pick<StoreRange, 'gte' | 'lt'>): StoreCursor;
  close(): Promise<void>;
}

export interface StoreBatch {
  /**
   * The caller must not change these bytes until the batch is committed. The value must not be
   * empty: LevelDB's binding never frees its copy of an empty one, 32 bytes each time.
   */
  put(key: Uint8Array, value: Uint8Array): this;
  del(key: Uint8Array): this;
  /** The number of puts and deletes in the batch. */
  readonly length: number;
  /**
   * Stores the whole batch atomically. With `sync` it is on disk before the promise resolves. If
   * the promise rejects, the batch may or may not be stored, and the store must be opened again
   * before further writes. A batch that is not committed must be discarded.
   */
  commit(options: { readonly sync: boolean }): Promise<void>;
  discard(): Promise<void>;
}

export interface StoreRange {
  /** The first key, inclusive. */
  readonly gte: Uint8Array;
  /** The end of the range, exclusive. */
  readonly lt: Uint8Array;
  readonly reverse?: boolean;
  /** If false, entries are returned with empty values. Default: true. */
  readonly values?: boolean;
  /** If false, the cursor may also see later commits, which makes it cheaper. Default: true. */
  readonly snapshot?: boolean;
}

export type StoreEntry = readonly [key: Uint8Array, value: Uint8Array];

export interface StoreCursor {
  /**
   * Returns the next entries in order, at most `count`. The result is empty at the end of the
   * range.
   */
  next(count: number): Promise<readonly StoreEntry[]>;
  /**
   * Rejects if unreadable entries were skipped, in which case the earlier results were incomplete.
   */
  close(): Promise<void>;
}

/**
 * The only error that opening or using a store may throw. Any other error is a bug. The reason
 * `handles` means that the process has run out of file handles.
 */
export class StoreError extends Error {
  override readonly name = 'StoreError';
  constructor(
    readonly reason: 'locked' | 'corrupt' | 'read-only' | 'full' | 'inodes' | 'handles' | 'failed',
    message: string,
    options?: { cause?: unknown },
  ) {
    super(message, options);
  }
}

/**
 * Yields the cursor's entries, at most `count` at a time. Closes the cursor however the loop ends.
 */
export async function* readCursorPages(cursor: StoreCursor, count: number) {
  try {
    for (;;) {
      const page = await cursor.next(count);
      if (page.length === 0) break;
      yield page;
    }
  } finally {
    await cursor.close();
  }
}

/** Reads at most `count` entries, and closes the cursor. */
export async function readFirstPage(
  cursor: StoreCursor,
  count: number,
): Promise<readonly StoreEntry[]> {
  for await (const page of readCursorPages(cursor, count)) return page;
  return [];
}

/**
 * Limits the threads and memory that reads use. LevelDB reads whole blocks, and a block is at least
 * as large as its largest value.
 */
export interface ReadLimits {
  /** How many reads may run at once. */
  readonly maxReads: () => number;
  /**
   * Whether the keys' values are expected to fit in a shard of the block cache, so that the read
   * should fill the cache. A shard keeps its last block however large that is, which is worth the
   * memory only if small values share the block. A value of unknown size is assumed to fit until
   * the store has seen a value that does not.
   */
  readonly fitsCache: (keys: readonly Uint8Array[]) => boolean;
}
