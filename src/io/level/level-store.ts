import { mkdir, readdir, rm, statfs, writeFile } from 'node:fs/promises';
import { dirname, join, resolve } from 'node:path';
import { sumOfSizes, sizeOf } from './file-sizes.js';
import { LevelBatches } from './level-batch.js';
import { LevelCursor, LevelView } from './level-cursor.js';
import { findCutTable, hasLostCurrent } from './level-damage.js';
import { LevelDB, type Database } from './level-database.js';
import { storeErrorOf } from './level-error.js';
import { compactedBytes, FIRST_KEY, LAST_KEY, nextPart } from './level-parts.js';
import { inspectLogs, newestLog } from './level-log.js';
import { isMarkedDamaged, levelBytes, markDamaged, moveAside, unmarkDamaged } from './set-aside.js';
import { SnapshotGate } from './snapshot-gate.js';
import { isMarkedOrdered, markOrdered, orderVersions, unmarkOrdered } from './version-order.js';
import { silentLog, type Log } from '../ports/log.js';
import { sleep, systemTimers } from '../ports/timers.js';
import {
  StoreError,
  type Store,
  type StoreBatch,
  type StoreCursor,
  type StoreOpener,
  type StoreRange,
  type StoreView,
} from '../ports/store.js';

export interface LevelStoreOptions {
  /** The most bytes that LevelDB collects in memory before it writes a sorted file. */
  readonly writeBufferBytes?: number | undefined;
  /** The size of a sorted file; at least 1 MiB. */
  readonly fileBytes?: number;
  readonly log?: Log;
}

/**
 * The larger the write buffer, the less often a large store is rewritten by compactions. A small
 * store gains nothing by it. So a buffer is ended at this size, or at this share of the store.
 */
const SMALL_BUFFER_BYTES = 16 * 1024 * 1024;
const BUFFER_SHARE = 1 / 4;
/**
 * Large values would fill a small buffer within a few dozen writes, and keep even a small store
 * compacting. So entries count only up to this size, and large ones get the whole buffer.
 */
const COUNTED_ENTRY_BYTES = 4 * 1024;
const BLOCK_CACHE_BYTES = 8 * 1024 * 1024;
/**
 * The size of a sorted file, as a share of the write buffer. LevelDB's default of 2 MiB gives a
 * large store very many files. Each is synced separately, and up to a thousand are open at once.
 * After a hundred reads that searched a file in vain, LevelDB also merges it with the next level.
 */
const FILE_SHARE = 1 / 2;

/**
 * When LevelDB opens a store, it writes the log again as a sorted file. It needs space for that,
 * and some for its metadata.
 */
const ROOM_BEYOND_LOG_BYTES = 1024 * 1024;
const PROBE_NAME = 'write-probe';

/**
 * Opens the store in a folder, and creates both if they are missing. Rejects with a {@link
 * StoreError}.
 */
export async function openLevelStore(
  folder: string,
  options: LevelStoreOptions = {},
): Promise<Store> {
  // This must be done first: a Level begins to open as soon as it is created.
  const names = await attempt(`cannot create ${folder}`, async () => {
    await createFolder(resolve(folder));
    return readdir(folder);
  });
  const isLost = hasLostCurrent(names);
  const isOrdered = !names.includes('CURRENT') || (await isMarkedOrdered(folder));
  const { writeBufferBytes = SMALL_BUFFER_BYTES } = options;
  // The encoding 'view' passes bytes through unchanged. 'buffer' would wrap every Uint8Array that
  // is not a Buffer.
  const database: Database = new LevelDB(folder, {
    keyEncoding: 'view',
    valueEncoding: 'view',
    writeBufferSize: writeBufferBytes,
    cacheSize: BLOCK_CACHE_BYTES,
    maxFileSize: options.fileBytes ?? Math.floor(FILE_SHARE * writeBufferBytes),
    createIfMissing: !isLost,
  });
  try {
    await database.open();
  } catch (error) {
    const failure = storeErrorOf(error, `cannot open ${folder}`);
    if (!isLost || failure.reason === 'locked') throw failure;
    throw new StoreError('corrupt', 'CURRENT is missing', { cause: error });
  }
  try {
    const cut = await findCutTable(folder, database.getProperty('leveldb.sstables'));
    if (cut !== undefined) throw new StoreError('corrupt', cut);
    if (!isOrdered) await orderVersions(folder, database, options.log ?? silentLog);
    await markOrdered(folder);
    return new LevelStore(folder, database, writeBufferBytes);
  } catch (error) {
    await database.close();
    throw storeErrorOf(error, `cannot open ${folder}`);
  }
}

/** The error that opening would give, if another process has the store open. Changes no data. */
export async function lockedError(folder: string): Promise<StoreError | undefined> {
  if ((await sizeOf(join(folder, 'LOCK'))) === undefined) return undefined;
  // LevelDB takes its lock first. Then these options make it fail, with or without a store.
  const probe = new LevelDB(folder, { createIfMissing: false, errorIfExists: true });
  const error = storeErrorOf(
    await probe.open().catch((cause: unknown) => cause),
    `cannot open ${folder}`,
  );
  return error.reason === 'locked' ? error : undefined;
}

/**
 * Creates a folder and its parents, and tries each at most twice. The recursive mkdir of Node.js,
 * which LevelDB's binding uses, never returns if the file system reports a folder as missing but
 * refuses to create it. /proc does that.
 */
async function createFolder(folder: string): Promise<void> {
  try {
    await createOne(folder);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    // Another node that starts at the same time may create the parent too.
    await createFolder(dirname(folder));
    await createOne(folder);
  }
}

async function createOne(folder: string): Promise<void> {
  try {
    await mkdir(folder);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  }
}

/** Runs `work`. Its errors become StoreErrors whose message begins with `what`. */
async function attempt<T>(what: string, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    throw storeErrorOf(error, what);
  }
}

/** Opens the store of `folder`, and can open it again after each close. */
export function levelStoreOpener(folder: string, options: LevelStoreOptions = {}): StoreOpener {
  return {
    verify: () =>
      attempt(`cannot verify the logs in ${folder}`, async () => {
        if ((await sizeOf(folder)) === undefined) return 'intact';
        if (await isMarkedDamaged(folder)) return 'damaged';
        if ((await inspectLogs(folder)) === 'intact') return 'intact';
        // Opening the store would turn the readable part of the logs into tables, and delete the
        // logs. So note the damage before that.
        await markDamaged(folder);
        return 'damaged';
      }),
    acceptDamage: () =>
      attempt(`cannot remove the damage mark from ${folder}`, () => unmarkDamaged(folder)),
    setAside: (reason) =>
      attempt(`cannot set aside the damaged store in ${folder}`, async () => {
        const [disk, bytes] = await Promise.all([statfs(folder), levelBytes(folder)]);
        const free = disk.bavail * disk.bsize;
        if (free < bytes) {
          const needed = `a new store beside the damaged one needs ${bytes} bytes`;
          throw new StoreError('full', `${needed}, but only ${free} are free at ${folder}`);
        }
        return moveAside(folder, reason);
      }),
    salvage: () =>
      attempt(`cannot repair ${folder}`, async () => {
        await unmarkOrdered(folder);
        await LevelDB.repair(folder);
      }),
    open: () => openLevelStore(folder, options),
    async hasRoom() {
      try {
        // Quotas and read-only disks are noticed only by writing.
        await writeFile(join(folder, PROBE_NAME), PROBE_NAME, { flush: true });
        await rm(join(folder, PROBE_NAME));
        const disk = await statfs(folder);
        const logBytes = await sumOfSizes(folder, (name) => name.endsWith('.log'));
        return disk.bavail * disk.bsize >= logBytes + ROOM_BEYOND_LOG_BYTES;
      } catch {
        return false;
      }
    },
  };
}

/**
 * A store on LevelDB. LevelDB syncs its log before a batch becomes visible to readers
 * (DBImpl::Write). So if all commits sync, reads and cursors return only data that is on disk.
 */
class LevelStore implements Store {
  readonly #folder: string;
  readonly #database: Database;
  readonly #gate = new SnapshotGate();
  readonly #batches: LevelBatches;

  readonly #writeBufferBytes: number;
  /** How many bytes may be written until the write buffer is ended early. */
  #bufferLeft: number;

  constructor(folder: string, database: Database, writeBufferBytes: number) {
    this.#folder = folder;
    this.#database = database;
    this.#writeBufferBytes = writeBufferBytes;
    this.#bufferLeft = this.#bufferBytes();
    this.#batches = new LevelBatches(database, this.#gate, this.#wrote);
  }

  async get(key: Uint8Array): Promise<Uint8Array | undefined> {
    try {
      return await this.#gate.read(this.#database.get(key));
    } catch (error) {
      throw storeErrorOf(error, 'a read failed');
    }
  }

  async getMany(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    try {
      return await this.#gate.read(this.#database.getMany(keys as Uint8Array[]));
    } catch (error) {
      throw storeErrorOf(error, 'a read failed');
    }
  }

  batch(): StoreBatch {
    try {
      return this.#batches.begin();
    } catch (error) {
      throw storeErrorOf(error, 'cannot prepare a write');
    }
  }

  view(): StoreView {
    try {
      return new LevelView(this.#database);
    } catch (error) {
      throw storeErrorOf(error, 'cannot take a snapshot');
    }
  }

  cursor(range: StoreRange): StoreCursor {
    try {
      return new LevelCursor(this.#database, range);
    } catch (error) {
      throw storeErrorOf(error, 'a scan failed');
    }
  }

  sizeBytes(): Promise<number> {
    return attempt('cannot determine the size of the store', () =>
      sumOfSizes(this.#folder, () => true),
    );
  }

  compact(from = FIRST_KEY): Promise<Uint8Array | undefined> {
    return attempt('a compaction failed', async () => {
      const next = nextPart(this.#database.getProperty('leveldb.sstables'), from);
      const { done } = await this.#gate.write(() => this.#beginCompaction(from, next ?? LAST_KEY));
      await done;
      return next;
    });
  }

  /**
   * A compaction first begins a new memtable, so writes must wait for that step, but not for the
   * rest. Resolves after it. Its only sign is a new log file.
   */
  async #beginCompaction(first: Uint8Array, last: Uint8Array): Promise<{ done: Promise<void> }> {
    const log = await newestLog(this.#folder);
    const done = this.#database.compactRange(first, last);
    const ended = done.then(() => true);
    do {
      if (await Promise.race([ended, sleep(systemTimers, 1)])) break;
    } while ((await newestLog(this.#folder).catch(() => log)) <= log);
    return { done };
  }

  #bufferBytes(): number {
    const share = BUFFER_SHARE * compactedBytes(this.#database.getProperty('leveldb.sstables'));
    const bytes = Math.max(SMALL_BUFFER_BYTES, share);
    return bytes < this.#writeBufferBytes ? bytes : Infinity;
  }

  /** LevelDB cannot resize its buffer while it is open. A compaction of no keys begins a new one. */
  readonly #wrote = (bytes: number, entries: number): void => {
    this.#bufferLeft -= Math.min(bytes, entries * COUNTED_ENTRY_BYTES);
    if (this.#bufferLeft > 0) return;
    this.#bufferLeft = Infinity;
    const ending = async (): Promise<void> => {
      const { done } = await this.#gate.write(() => this.#beginCompaction(LAST_KEY, LAST_KEY));
      await done;
      this.#bufferLeft = this.#bufferBytes();
    };
    // If it fails, the store has been closed, or the next write reports the error.
    ending().catch(() => {});
  };

  close(): Promise<void> {
    return attempt('cannot close the store', () => this.#gate.write(() => this.#database.close()));
  }
}
