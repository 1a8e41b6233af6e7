// The production implementation of `Store`, which holds a node's data in LevelDB. level-opener.ts
// creates it. Besides reads and writes, it flushes the memtable, tracks disk space, and checks the
// tables (SSTables) for corruption.

import { hasPrefix } from '../../core/scans/key-range.js';
import type { Log } from '../ports/log.js';
import {
  type StoreError,
  type ExpectedPrefix,
  type ReadLimits,
  type Store,
  type StoreBatch,
  type StoreCursor,
  type StoreRange,
  type StoreView,
} from '../ports/store.js';
import { sleep, systemTimers, type CancelTimer } from '../ports/timers.js';
import { readMaxFiles } from '../resources.js';
import { DiskSpace } from './disk-space.js';
import { FileHolder } from './file-holder.js';
import { readByIterators } from './reads/iterator-reads.js';
import { LevelBatches } from './level-batch.js';
import { LevelCursor, LevelView, type RunRead } from './reads/level-cursor.js';
import type { Database } from './level-database.js';
import { withStoreErrors, toStoreError } from './level-error.js';
import { findNewestLog } from './files/level-files.js';
import { sumCompactedBytes, FIRST_KEY, LAST_KEY, parseTableSizes } from './files/table-listing.js';
import { WalMonitor } from './wal-monitor.js';
import { measureStoreBytes } from './recovery/set-aside.js';
import { SnapshotGate } from './reads/snapshot-gate.js';
import { ReadScheduler } from './reads/read-scheduler.js';
import { TableChecker } from './recovery/table-check.js';
import { TableMemory } from './table-memory.js';
import { TableMerger } from './table-merger.js';
import { WriteBuffers } from './write-buffers.js';
import { countStoreBytes } from './young-buffers.js';

/**
 * The write buffer (memtable) is flushed early, at this size or at `BUFFER_FRACTION` of the store,
 * whichever is larger. A large buffer saves compactions in a large store, but a small store gains
 * nothing from it.
 */
export const SMALL_BUFFER_BYTES = 16 * 1024 * 1024;
const BUFFER_FRACTION = 1 / 4;
/**
 * An entry counts toward the early flush only up to this size, so large values can use the whole
 * buffer. Otherwise they would trigger a flush every few dozen writes, and keep even a small store
 * compacting.
 */
const MAX_COUNTED_ENTRY_BYTES = 4 * 1024;
/** No table has this key, so compacting it does nothing but flush the memtable. */
const BEYOND_ALL_KEYS = Buffer.concat([LAST_KEY, LAST_KEY]);
/**
 * The keys per native `getMany` in a large store. They are few, because a commit may have to wait
 * for a running call (snapshot-gate.ts).
 */
const KEYS_PER_GET = 4;
const MEASURE_INTERVAL_MS = 1_000;

export interface LevelStoreDeps {
  readonly readLimits: ReadLimits;
  readonly folder: string;
  readonly database: Database;
  readonly writeBufferBytes: number;
  /** Above this store size, point reads use iterators instead of `get` where possible. */
  readonly grownBytes: number;
  readonly log: Log;
  /** Called when a check finds a damaged table. A repair requires reopening the store. */
  readonly onDamage: (reason: string) => void;
  readonly onFull: () => void;
  readonly onClosed: () => Promise<void>;
}

/**
 * An open LevelDB store. LevelDB syncs its log before a batch becomes visible to readers
 * (DBImpl::Write). If all commits sync, reads and cursors therefore return only data that is on
 * disk.
 */
export class LevelStore implements Store {
  /** Tracks free disk space. It keeps a *ballast* file, which can be shrunk to free space. */
  readonly space: DiskSpace;
  readonly checker: TableChecker;
  readonly tableMemory: TableMemory;
  readonly #database: Database;
  /** Limits how many threads reads use, so that a commit finds a free one. */
  readonly #scheduler: ReadScheduler;
  /**
   * Works around a stale-read bug in LevelDB: an action passed to `gate.write` waits for the
   * earlier point reads that were passed to `gate.read`.
   */
  readonly #gate = new SnapshotGate();
  readonly #batches: LevelBatches;
  readonly #wal: WalMonitor;
  /** Keeps the write buffers, including those that views retain, within their memory budget. */
  readonly #buffers: WriteBuffers;
  readonly #merger: TableMerger;
  /** Keeps the store's files open, so that deleting one does not block reads and writes. */
  readonly #holder: FileHolder;
  readonly #stopMeasuring: CancelTimer;
  #isFlushingEarly = false;
  /** The size of the tables in level 1 and deeper, as last measured. */
  #compactedBytes = 0;
  /** The point reads of a large store that are in flight, which `close` waits for. */
  readonly #largeStoreReads = new Set<Promise<unknown>>();
  /** How many more bytes may be written before the write buffer is flushed early. */
  #bytesUntilFlush: number;

  constructor(private readonly deps: LevelStoreDeps) {
    const { folder, database, writeBufferBytes } = deps;
    this.#database = database;
    this.#scheduler = new ReadScheduler(deps.readLimits.maxReads);
    this.#bytesUntilFlush = this.#computeFlushThreshold();
    this.checker = new TableChecker({
      folder,
      listing: () => this.listing(),
      createPause: () => this.#scheduler.createPause(),
      onDamage: deps.onDamage,
    });
    this.tableMemory = new TableMemory(folder, this.#scheduler);
    this.#wal = new WalMonitor(folder);
    this.#buffers = new WriteBuffers(writeBufferBytes);
    this.#batches = new LevelBatches(
      database,
      this.#gate,
      this.#wal,
      this.#onWritten,
      // LevelDB reports a failed compaction to the next write.
      (error) => this.#onFailed(error, 'a write failed'),
    );
    this.#merger = new TableMerger({
      listing: () => this.listing(),
      getMany: (keys) => this.#readByGets(keys),
    });
    const tables = () => parseTableSizes(this.listing());
    this.space = new DiskSpace({
      folder,
      writeBufferBytes,
      tables,
      onChange: this.#onSpaceChanged,
    });
    this.#measureSize();
    this.#holder = new FileHolder(folder);
    const handleLimit = readMaxFiles();
    this.#stopMeasuring = systemTimers.every(MEASURE_INTERVAL_MS, () => {
      this.#measureSize();
      void this.space.measure();
      void this.tableMemory.measure();
      // With a limit of 0, the holder keeps no files open, so deleted files are freed at once.
      void this.#holder.update(this.isLarge() && this.space.isAmple ? handleLimit : 0);
    });
  }

  /** Returns LevelDB's text listing of its tables. table-listing.ts parses it. */
  listing(): string {
    return this.#database.getProperty('leveldb.sstables');
  }

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    return (await this.getMany([key]))[0];
  }

  /**
   * Whether the store is so large that keys are read with iterators where possible. In a large
   * store, many `get` calls would make LevelDB compact constantly.
   */
  isLarge(): boolean {
    return this.#compactedBytes > this.deps.grownBytes;
  }

  getMany(
    keys: readonly Uint8Array[],
    expected?: ExpectedPrefix,
  ): Promise<(Uint8Array | undefined)[]> {
    // A small store needs no scheduler for these reads: each call takes only one thread, and there
    // are fewer callers than threads.
    if (expected === undefined || !this.isLarge()) return this.#readByGets(keys);
    const reading = this.#readFromLargeStore(keys, expected).finally(() =>
      this.#largeStoreReads.delete(reading),
    );
    this.#largeStoreReads.add(reading);
    return reading;
  }

  /**
   * Reads a key with an iterator if the caller knows the first bytes of its current value
   * (`expected`), because the result can then be verified. Reads all other keys with `get`.
   */
  async #readFromLargeStore(
    keys: readonly Uint8Array[],
    expected: ExpectedPrefix,
  ): Promise<(Uint8Array | undefined)[]> {
    const prefixes = keys.map((key) => expected(key));
    const knownKeys = keys.filter((_, index) => prefixes[index] !== undefined);
    if (knownKeys.length === 0) return this.#readByParallelGets(keys);
    const otherKeys = keys.filter((_, index) => prefixes[index] === undefined);
    const [knownValues, otherValues] = await Promise.all([
      this.#readVerified(
        knownKeys,
        prefixes.filter((prefix) => prefix !== undefined),
      ),
      otherKeys.length === 0 ? [] : this.#readByParallelGets(otherKeys),
    ]);
    let [knownIndex, otherIndex] = [0, 0];
    return prefixes.map((prefix) =>
      prefix === undefined ? otherValues[otherIndex++] : knownValues[knownIndex++],
    );
  }

  /**
   * Reads with iterators, which can return stale values if a block is damaged. Unless every value
   * has its expected prefix, this falls back to `get`, which reports errors reliably.
   */
  async #readVerified(
    keys: readonly Uint8Array[],
    prefixes: readonly Uint8Array[],
  ): Promise<(Uint8Array | undefined)[]> {
    try {
      const values = countValueBytes(await readByIterators(this.#database, this.#scheduler, keys));
      if (values.every((value, index) => value && hasPrefix(value, prefixes[index] as Uint8Array)))
        return values;
    } catch (error) {
      // An iterator also fails on damage near its key, so `get` may still succeed.
      this.#onFailed(error, 'a read failed');
    }
    return this.#readByParallelGets(keys);
  }

  /** Spreads the keys over the threads, because each may need the disk. */
  async #readByParallelGets(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    const parts = await this.#scheduler.runMany(Math.ceil(keys.length / KEYS_PER_GET), (index) =>
      this.#readByGets(keys.slice(index * KEYS_PER_GET, (index + 1) * KEYS_PER_GET)),
    );
    return parts.flat();
  }

  async #readByGets(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    try {
      const fillCache = this.deps.readLimits.fitsCache(keys);
      const reading = this.#database.getMany(keys as Uint8Array[], { fillCache });
      return countValueBytes(await this.#gate.read(reading));
    } catch (error) {
      throw this.#onFailed(error, 'a read failed');
    }
  }

  batch(): StoreBatch {
    try {
      return this.#batches.begin();
    } catch (error) {
      throw toStoreError(error, 'cannot prepare a write');
    }
  }

  /** Opens a point-in-time view of the keys below `end`, or of all keys. */
  view(end?: Uint8Array): StoreView {
    try {
      const view = new LevelView(this.#database, this.#runScanRead, end);
      // A view keeps the current write buffers in memory, so they count against the budget.
      const unpin = this.#buffers.pin();
      return { cursor: (range) => view.cursor(range), close: () => view.close().finally(unpin) };
    } catch (error) {
      throw toStoreError(error, 'cannot take a snapshot');
    }
  }

  cursor(range: StoreRange): StoreCursor {
    try {
      return new LevelCursor(this.#database, range, this.#runScanRead);
    } catch (error) {
      throw toStoreError(error, 'a scan failed');
    }
  }

  sizeBytes(): Promise<number> {
    return withStoreErrors('cannot determine the size of the store', () =>
      measureStoreBytes(this.deps.folder),
    );
  }

  /**
   * Runs one step of a full compaction. Omit `from` for the first step. Returns the `from` of the
   * next step, or undefined after the last.
   */
  compact(from?: Uint8Array): Promise<Uint8Array | undefined> {
    return withStoreErrors('a compaction failed', async () => {
      if (from === undefined) {
        await this.space.shrinkBallastIfNeeded();
        await this.#flush();
      }
      // Merges one table with the tables that it overlaps.
      const next = await this.#merger.step(from ?? FIRST_KEY);
      if (next === undefined) await this.space.measure({ trim: true });
      return next;
    });
  }

  /** Verifies the checksums of all tables, or of one of `sliceCount` subsets of them. */
  checkFiles(slice = 0, sliceCount = 1): Promise<void> {
    return this.checker.checkSlice(slice, sliceCount);
  }

  /**
   * Verifies the next table that was not checked at startup, unless it begins after the key `upTo`.
   * Returns whether there was such a table.
   */
  checkNextFile(upTo?: Uint8Array): Promise<boolean> {
    return this.checker.checkNext(upTo);
  }

  readonly #runScanRead: RunRead = (read) =>
    this.#scheduler.run(read).catch((error: unknown) => {
      throw this.#onFailed(error, 'a scan failed');
    });

  /** Starts a search for damage, and returns the error to give to the caller. */
  #onFailed(cause: unknown, context: string): StoreError {
    const error = toStoreError(cause, context, this.deps.folder);
    this.checker.investigate(error);
    return error;
  }

  /** Writes the memtable to a table, which lets LevelDB delete its write-ahead log. */
  async #flush(): Promise<void> {
    const { done } = await this.#gate.write(() => this.#beginFlush());
    await done;
  }

  /**
   * Starts a flush, and resolves once LevelDB has switched to a new memtable. Writes must wait for
   * the switch, but not for the rest of the flush. The promise for the rest, `done`, is wrapped in
   * an object so that `await` does not wait for it too.
   */
  async #beginFlush(): Promise<{ done: Promise<void> }> {
    const log = await findNewestLog(this.deps.folder);
    const done = this.#database.compactRange(BEYOND_ALL_KEYS, BEYOND_ALL_KEYS);
    const ended = done.then(() => true);
    // The only sign of the switch is a new log file. Poll every millisecond until there is one, or
    // the whole flush has ended.
    do {
      if (await Promise.race([ended, sleep(systemTimers, 1)])) break;
    } while ((await findNewestLog(this.deps.folder).catch(() => log)) <= log);
    this.#buffers.recordSwitch();
    return { done };
  }

  #measureSize(): void {
    this.#compactedBytes = sumCompactedBytes(this.listing());
  }

  /** Returns how many bytes to write before an early flush, or Infinity to use the whole buffer. */
  #computeFlushThreshold(): number {
    const bytes = Math.max(SMALL_BUFFER_BYTES, BUFFER_FRACTION * sumCompactedBytes(this.listing()));
    return bytes < this.deps.writeBufferBytes ? bytes : Infinity;
  }

  /**
   * Runs after each batch. LevelDB cannot resize its buffer while it is open, so this flushes the
   * buffer early: at the flush threshold, or when the buffers exceed their memory budget.
   */
  readonly #onWritten = (bytes: number, entries: number): void => {
    this.space.recordWritten();
    countStoreBytes(bytes);
    const isOverBudget = entries > 0 && this.#buffers.recordWritten(this.#wal.logPath, bytes);
    this.#bytesUntilFlush -= Math.min(bytes, entries * MAX_COUNTED_ENTRY_BYTES);
    if (this.#isFlushingEarly || (this.#bytesUntilFlush > 0 && !isOverBudget)) return;
    // A flush occupies a thread until the running compaction has ended, so only one may wait.
    this.#isFlushingEarly = true;
    this.#flush()
      .then(() => (this.#bytesUntilFlush = this.#computeFlushThreshold()))
      // The next write tries again. If the disk has failed, that write reports it.
      .catch(() => {})
      .finally(() => (this.#isFlushingEarly = false));
  };

  readonly #onSpaceChanged = (): void => {
    const { log } = this.deps;
    if (!this.space.isFull) {
      log.info({ event: 'disk.recovered' }, 'the disk has room for new data again');
      return;
    }
    log.warn(
      { event: 'disk.full', reservedBytes: this.space.reservedBytes },
      `the disk of ${this.deps.folder} is full, except for the space reserved for deletes and compactions: puts are refused, but reads and deletes still work. Delete keys, or free space`,
    );
    this.deps.onFull();
    // With an empty log, reopening the store needs very little free space.
    this.#flush().catch(() => {});
  };

  close(): Promise<void> {
    return withStoreErrors('cannot close the store', async () => {
      this.#stopMeasuring();
      await this.space.stop();
      await this.tableMemory.stop();
      await this.#holder.close();
      await Promise.allSettled(this.#largeStoreReads);
      await this.#scheduler.afterEarlierReads();
      await this.checker.stop();
      try {
        await this.#gate.write(() => this.#database.close());
      } finally {
        await this.deps.onClosed();
      }
    });
  }
}

/**
 * Reports the size of the values to `countStoreBytes`, which paces garbage collection, and returns
 * them.
 */
function countValueBytes(values: (Uint8Array | undefined)[]): (Uint8Array | undefined)[] {
  let bytes = 0;
  for (const value of values) bytes += value?.length ?? 0;
  countStoreBytes(bytes);
  return values;
}
