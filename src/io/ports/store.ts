/** A sorted map from bytes to bytes on one disk. Keys are in lexicographic order. */
export interface Store {
  get(key: Uint8Array): Promise<Uint8Array | undefined>;
  /**
   * The values at the moment of the call, in the order of `keys`; undefined for absent ones.
   * A store may use `expected` to choose a cheaper way to read. If a value is not as expected, it may
   * read again, and return values from that later moment.
   */
  getMany(
    keys: readonly Uint8Array[],
    expected?: ExpectedPrefix,
  ): Promise<(Uint8Array | undefined)[]>;
  /** An empty batch, to be filled and then committed. All of it is stored, or nothing. */
  batch(): StoreBatch;
  /** A cursor over the range as it is at this call. The caller must close it. */
  cursor(range: StoreRange): StoreCursor;
  /** The store as it is now. The caller must close the view. It ends with the store. */
  view(): StoreView;
  /** The approximate size on disk in bytes. */
  sizeBytes(): Promise<number>;
  /**
   * Does one step of freeing the space of deleted and replaced entries, at `from` or at the first
   * key. Returns the `from` of the next step; undefined after the last. Steps are small, so that
   * other work does not wait long for the disk.
   */
  compact(from?: Uint8Array): Promise<Uint8Array | undefined>;
  /**
   * Checks the files of the store against their own checksums: one of this many parts, or all of them.
   * Damage is reported to whoever opened the store, and rejects. Absent if there are no files.
   */
  checkFiles?(part?: number, parts?: number): Promise<void>;
  /** Absent if the disk has no bound. */
  readonly space?: Space | undefined;
  /** Waits for the operations in flight. No call may follow. */
  close(): Promise<void>;
}

/**
 * The first bytes of the key's current value, which must tell it from all earlier values of the key.
 * Undefined if the caller does not know them, or the key may be absent.
 */
export type ExpectedPrefix = (key: Uint8Array) => Uint8Array | undefined;

/** The room on a disk. Part of it is reserved, so that a store which is full can still shrink. */
export interface Space {
  /** Whether only the reserve is left. */
  readonly isFull: boolean;
  /** The store is full when the disk has only about this many bytes free. */
  readonly reservedBytes: number;
  /** Whether this many bytes may be written now. If so, they are counted. Repairs may use some of the reserve. */
  admit(bytes: number, kind: 'new' | 'repair' | 'delete'): boolean;
}

/** Opens the store of one disk. It can do so again after a close, which a failed sync requires. */
export interface StoreOpener {
  /**
   * Checks whether all synced data is still there, as far as the disk can tell. The store must be
   * closed. Once the answer was `damaged`, it stays so until {@link acceptDamage}, even if the
   * store is opened meanwhile. Rejects with a {@link StoreError}.
   */
  verify(): Promise<'intact' | 'damaged'>;
  /**
   * Call this when the rest of the cluster has recorded the damage on disk. From then on {@link
   * verify} accepts the store as it is.
   */
  acceptDamage(): Promise<void>;
  /**
   * Corrects the blocks of a closed store that have a single wrong byte, if `isPlausible` accepts all
   * their entries afterwards. Returns the names of the changed files. Absent if there are no files.
   */
  correct?(isPlausible: EntryCheck): Promise<string[]>;
  /**
   * Gives up the bad blocks of a closed store, and writes what `replace` returns in their place, both or
   * neither. False if there are none. Rejects with a {@link StoreError}, which is `corrupt` if the store
   * has other damage. Absent if there are no files.
   */
  mend?(replace: Replace): Promise<boolean>;
  /**
   * Moves a closed, damaged store to another place, whose name says when and why. Nothing is
   * deleted. Afterwards {@link open} creates a new store, and {@link verify} answers `damaged`.
   * Returns the new place. Rejects with a {@link StoreError}, whose reason is `full` if the disk
   * has no room for two stores.
   */
  setAside(reason: string): Promise<string>;
  /**
   * Discards the closed store, and puts back the one that was set aside last, to be salvaged. Returns
   * false, and changes nothing, if there is none. Absent if stores that are set aside are not kept.
   */
  takeBack?(): Promise<boolean>;
  /** Makes a closed, damaged store hold what can still be read. Rejects with a StoreError. */
  salvage(): Promise<void>;
  /** Rejects with a {@link StoreError}. */
  open(): Promise<Store>;
  /** Whether the disk is writable and has enough space to open the store. */
  hasRoom(): Promise<boolean>;
}

/** A deletion is shown with an empty value. */
export type EntryCheck = (entry: StoreEntry) => boolean;

export type Replace = (damage: Damage) => Promise<readonly Replacement[]>;
/**
 * A key without a value is deleted. With `prepend`, the value is put in front of the one that the key
 * has without the bad blocks. After a crash that may be done twice.
 */
export type Replacement = readonly [key: Uint8Array, value?: Uint8Array, mode?: 'prepend'];

/** A store with bad blocks. Unless it is replaced, a lost entry has an older value afterwards, or none. */
export interface Damage {
  readonly blocks: readonly LostBlock[];
  /** Of the keys in the range of a block, about one in a hundred is called lost although it is not. */
  get(key: Uint8Array): Promise<Uint8Array | undefined | 'lost'>;
  /** Shows every key of the range of which anything is left, also deleted ones, and some beside it. */
  visitKeys(range: StoreRange, visit: (keys: Uint8Array[]) => Promise<unknown>): Promise<void>;
}

/** The range in which all entries of a bad block lay. */
export interface LostBlock extends StoreRange {
  readonly runs: readonly EntryRun[];
}

/** Adjacent entries as they were parsed from a bad block. Any of them may be garbage. */
export interface EntryRun {
  readonly startsBlock: boolean;
  readonly entries: readonly StoreEntry[];
}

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
  /** False: entries have empty values. Default: true. */
  readonly values?: boolean;
  /** False: the cursor may also show later commits, which makes it cheaper. Default: true. */
  readonly snapshot?: boolean;
}

export type StoreEntry = readonly [key: Uint8Array, value: Uint8Array];

export interface StoreCursor {
  /** The next entries in order, at most `count`. Empty at the end. */
  next(count: number): Promise<readonly StoreEntry[]>;
  /** Rejects if unreadable entries were skipped, so that those returned so far are incomplete. */
  close(): Promise<void>;
}

/** The only error that opening or using a store may throw. Any other is a defect. */
export class StoreError extends Error {
  override readonly name = 'StoreError';
  constructor(
    readonly reason: 'locked' | 'corrupt' | 'read-only' | 'full' | 'handles' | 'failed',
    message: string,
    options?: { cause?: unknown },
  ) {
    super(message, options);
  }
}

/** What the cursor finds, at most `count` entries at a time. Closes it however the loop ends. */
export async function* pagesOf(cursor: StoreCursor, count: number) {
  try {
    for (let page; (page = await cursor.next(count)).length > 0;) yield page;
  } finally {
    await cursor.close();
  }
}

export async function firstPageOf(
  cursor: StoreCursor,
  count: number,
): Promise<readonly StoreEntry[]> {
  for await (const page of pagesOf(cursor, count)) return page;
  return [];
}
