// Keeps a LevelDB store from filling its disk. It reserves space for compactions, deletes and
// repairs, and maintains a ballast file, which can be shrunk to free space in an emergency.

import { randomBytes } from 'node:crypto';
import { readdir, rm, statfs, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { StoreSpace } from '../ports/store.js';
import {
  readFileSize,
  sumFileSizes,
  filterLogs,
  filterTables,
  type NumberedFile,
} from './files/level-files.js';
import { readLiveFiles } from './files/level-manifest.js';
import { INODES_TO_OPEN, lacksInodes } from './inodes.js';

const MIB = 1024 * 1024;
/**
 * The size of the largest compaction, in write buffers (the size of LevelDB's memtable). That
 * compaction rewrites twelve level-0 tables, all of level 1, and two memtables.
 */
const MAX_COMPACTION_BUFFERS = 15;
/**
 * The headroom is the space reserved for deletes and repairs. It is this much, plus a quarter of
 * the write buffer or of the store, whichever is smaller.
 */
const MIN_HEADROOM_BYTES = 2 * MIB;
/**
 * Opening a store rewrites its write-ahead logs as tables, and needs this much more for other
 * files.
 */
const OPEN_OVERHEAD_BYTES = MIB / 4;
/** Before a compaction on a full disk, the ballast shrinks to this size. */
const SHRUNK_BALLAST_BYTES = 2 * OPEN_OVERHEAD_BYTES;
/** A table is larger than its log: it adds an index, a filter, and a sequence number per entry. */
const TABLE_TO_LOG_RATIO = 1.25;
/**
 * Other programs can fill the disk too, so this file occupies the space that opening the store and
 * some deletes need. It is shrunk when the store cannot be opened otherwise.
 */
const BALLAST_NAME = 'ballast';
/** A temporary file that tests whether the disk is writable. */
const PROBE_NAME = 'write-probe';

export interface DiskSpaceOptions {
  readonly folder: string;
  readonly writeBufferBytes: number;
  /** Returns the size in bytes of each live table, by file number. */
  readonly tables: () => ReadonlyMap<number, number>;
  /** Called when {@link StoreSpace.isFull} changes. */
  readonly onChange: () => void;
}

/**
 * Decides when the store must stop growing. LevelDB frees space only by rewriting its data, and a
 * delete is a write, so a store that has filled its disk can never shrink. The disk is therefore
 * divided into:
 *
 * - the store itself,
 * - a reserve for the output of one compaction,
 * - the ballast file,
 * - the *headroom*, which only deletes and repairs may use, and
 * - the *capacity* for new data, which is whatever remains.
 *
 * Measuring the disk is slow, so the capacity is estimated between measurements:
 *
 * 1. The replica calls `admit` before each write, which lowers the estimate.
 * 2. The store calls `recordWritten` after writing, which measures again if the estimate is stale.
 * 3. The store also calls `measure` periodically.
 */
export class DiskSpace implements StoreSpace {
  /** The reserve for one compaction plus the headroom, as last measured. */
  reservedBytes = 0;
  /**
   * The capacity for new data at the last measurement. It is negative if headroom is being used.
   */
  #capacityBytes = Infinity;
  #headroomBytes = MIN_HEADROOM_BYTES;
  #wasFull = false;
  /** The running total of the bytes that `admit` has allowed. */
  #admittedBytes = 0;
  /** How many of the admitted bytes have been written. */
  #writtenBytes = 0;
  /** How many had been written when the last measurement began. */
  #measuredBytes = 0;
  #measuring: Promise<void> | undefined;
  #isStopped = false;

  constructor(private readonly options: DiskSpaceOptions) {}

  get isFull(): boolean {
    return this.#remainingBytes <= 0;
  }

  /**
   * Whether the capacity is larger than the reserved space. The store may then postpone freeing the
   * space of the tables that a compaction has deleted.
   */
  get isAmple(): boolean {
    return this.#remainingBytes > this.reservedBytes;
  }

  /** Returns whether this many bytes may be written now, and if so counts them. */
  admit(bytes: number, kind: 'new' | 'repair' | 'delete'): boolean {
    if (kind === 'new' && this.isFull) return false;
    // Repairs may use the headroom, and deletes are always admitted.
    if (kind === 'repair' && this.#remainingBytes <= -this.#headroomBytes) return false;
    this.#admittedBytes += bytes;
    this.#notifyIfChanged();
    return true;
  }

  /**
   * Records that all admitted bytes have been written, and measures again if the estimate is stale.
   */
  recordWritten(): void {
    this.#writtenBytes = this.#admittedBytes;
    const unmeasured = this.#writtenBytes - this.#measuredBytes;
    // The estimate is stale once the unmeasured bytes exceed the headroom, or a quarter of the
    // distance to the point where the store becomes full or stops being full.
    if (unmeasured > Math.min(Math.abs(this.#capacityBytes) / 4, this.#headroomBytes))
      void this.measure();
  }

  /**
   * Measures the disk and resizes the ballast. With `trim`, the ballast shrinks to the size that is
   * needed now. Never rejects.
   */
  measure({ trim = false } = {}): Promise<void> {
    if (this.#isStopped) return Promise.resolve();
    // The running measurement may not trim, so wait for it and start another.
    if (trim && this.#measuring) return this.#measuring.then(() => this.measure({ trim }));
    this.#measuring ??= this.#measure(trim)
      // If the disk is failing, the next write reports the error.
      .catch(() => {})
      .finally(() => (this.#measuring = undefined));
    return this.#measuring;
  }

  /** Shrinks the ballast before a compaction, if another program has used up the reserve. */
  async shrinkBallastIfNeeded(): Promise<void> {
    // Leave the ballast alone as long as some of the headroom is left.
    if (this.#remainingBytes > -this.#headroomBytes) return;
    const path = join(this.options.folder, BALLAST_NAME);
    if (((await readFileSize(path)) ?? 0) > SHRUNK_BALLAST_BYTES)
      await truncate(path, SHRUNK_BALLAST_BYTES);
  }

  async stop(): Promise<void> {
    this.#isStopped = true;
    await this.#measuring;
  }

  /**
   * The estimated capacity for new data. Each byte admitted since the last measurement counts
   * twice, because a compaction may rewrite it.
   */
  get #remainingBytes(): number {
    return this.#capacityBytes - 2 * (this.#admittedBytes - this.#measuredBytes);
  }

  async #measure(trim: boolean): Promise<void> {
    const { folder, writeBufferBytes, tables } = this.options;
    const written = this.#writtenBytes;
    const names = await readdir(folder);
    const live = tables();
    const [logBytes, compactionOutputBytes, ballast = 0, free] = await Promise.all([
      sumFileSizes(folder, filterLogs(names)),
      sumFileSizes(folder, findNonLiveTables(live, names)),
      readFileSize(join(folder, BALLAST_NAME)),
      readFreeBytes(folder),
    ]);
    const store = [...live.values()].reduce((sum, bytes) => sum + bytes, logBytes);
    const { compaction, headroom } = computeReserve(store, writeBufferBytes);
    // The output that a compaction has already written is deducted from its reserve. The headroom
    // counts twice: once as free space, and once as the minimum ballast.
    const capacity =
      free + ballast - Math.max(compaction - compactionOutputBytes, 0) - 2 * headroom;
    this.#capacityBytes = capacity;
    this.#headroomBytes = headroom;
    this.#measuredBytes = written;
    this.reservedBytes = compaction + headroom;
    this.#notifyIfChanged();
    // The ballast should be the headroom plus the size of the write-ahead logs, because opening the
    // store rewrites those as tables. As capacity runs out, the ballast shrinks to just the
    // headroom.
    const maxBallast = headroom + Math.max(capacity, 0);
    const targetBallast = Math.min(headroom + logBytes, maxBallast);
    const isBallastTooLarge = ballast > (trim ? targetBallast : maxBallast);
    const hasHeadroomLeft = capacity > -headroom;
    if (isBallastTooLarge) await truncate(join(folder, BALLAST_NAME), targetBallast);
    else if (hasHeadroomLeft) await growFile(join(folder, BALLAST_NAME), targetBallast - ballast);
  }

  #notifyIfChanged(): void {
    if (this.isFull === this.#wasFull) return;
    this.#wasFull = this.isFull;
    this.options.onChange();
  }
}

/** Computes how many bytes must stay free for a store of the given size. */
export function computeReserve(
  storeBytes: number,
  writeBufferBytes: number,
): { compaction: number; headroom: number } {
  return {
    compaction: Math.min(storeBytes, MAX_COMPACTION_BUFFERS * writeBufferBytes),
    headroom: MIN_HEADROOM_BYTES + Math.floor(Math.min(storeBytes, writeBufferBytes) / 4),
  };
}

/**
 * Frees the space that opening the store needs, if necessary, and returns whether there is enough.
 * If the store is still open, the result includes what can be freed once it is closed.
 */
export async function freeSpaceForOpen(
  folder: string,
  storeState: 'open' | 'closed',
): Promise<boolean> {
  // Shrinking the ballast does not help if the disk has no inodes left. Some file systems report
  // fictitious inode counts, so confirm the shortage by creating files.
  if (lacksInodes(await statfs(folder)) && !(await canWrite(folder, INODES_TO_OPEN))) return false;
  const names = await readdir(folder);
  const logBytes = await sumFileSizes(folder, filterLogs(names));
  const needed = OPEN_OVERHEAD_BYTES + TABLE_TO_LOG_RATIO * logBytes;
  const fits = async () => (await readFreeBytes(folder)) >= needed && (await canWrite(folder));
  if (await fits()) return true;
  // Whatever filled the disk may also take the freed space, so keep as much ballast as possible.
  const ballast = join(folder, BALLAST_NAME);
  for (let bytes = (await readFileSize(ballast)) ?? 0; bytes > 0;) {
    bytes = bytes > OPEN_OVERHEAD_BYTES ? Math.floor(bytes / 2) : 0;
    await truncate(ballast, bytes);
    if (await fits()) return true;
  }
  // LevelDB keeps the output of a failed compaction until the store is reopened.
  const nonLiveTables = findNonLiveTables((await readLiveFiles(folder)).tables, names);
  if (storeState === 'open')
    return (
      nonLiveTables.length > 0 &&
      (await readFreeBytes(folder)) + (await sumFileSizes(folder, nonLiveTables)) >= needed
    );
  for (const { name } of nonLiveTables) await rm(join(folder, name));
  return fits();
}

/** Returns the free bytes on the folder's disk, or Infinity if the file system reports no size. */
export async function readFreeBytes(folder: string): Promise<number> {
  const { blocks, bavail, bsize } = await statfs(folder);
  return blocks === 0 ? Infinity : bavail * bsize;
}

/**
 * Returns the table files that are not part of the store: the output of a running or failed
 * compaction, or tables that await deletion.
 */
function findNonLiveTables(
  live: { has(number: number): boolean },
  names: string[],
): NumberedFile[] {
  return filterTables(names).filter(({ number }) => !live.has(number));
}

/** Writes probe files, because quotas and read-only disks can be detected only by writing. */
async function canWrite(folder: string, files = 1): Promise<boolean> {
  const paths = Array.from({ length: files }, (_, i) => join(folder, `${PROBE_NAME}${i || ''}`));
  try {
    for (const path of paths) await writeFile(path, PROBE_NAME, { flush: true });
    return true;
  } catch {
    return false;
  } finally {
    for (const path of paths) await rm(path).catch(() => {});
  }
}

/**
 * Appends up to `bytes` bytes to a file. They are random, because the file system may compress
 * data.
 */
async function growFile(path: string, bytes: number): Promise<void> {
  const pieceBytes = 256 * 1024;
  if (bytes < pieceBytes) return;
  const noise = randomBytes(pieceBytes);
  const pieces = Array.from({ length: Math.floor(bytes / pieceBytes) }, () => noise);
  await writeFile(path, pieces, { flag: 'a' });
}
