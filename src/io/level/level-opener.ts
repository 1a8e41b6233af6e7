import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { SMALL_MEMORY } from '../../core/memory-plan.js';
import { silentLog, type Log } from '../ports/log.js';
import { StoreError, type Store, type StoreOpener } from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { correctTable } from './bad-blocks.js';
import { freeBytes, makeRoom } from './disk-space.js';
import { sizeOf, tablesAmong } from './level-files.js';
import { lockFolder, type FolderLock } from './folder-lock.js';
import { keepLogs, releaseLogs, wereReplayed } from './kept-logs.js';
import { hasLostCurrent, removeUnfinished } from './level-damage.js';
import { LevelDB, type Database } from './level-database.js';
import { attempt } from './level-error.js';
import { inspectLogs } from './level-log.js';
import { finishRename, liveFilesOf, type LiveTable } from './level-manifest.js';
import { LevelStore, SMALL_BUFFER_BYTES } from './level-store.js';
import { salvageTable } from './level-table.js';
import {
  isMarkedDamaged,
  levelBytes,
  markDamaged,
  moveAside,
  moveBack,
  unmarkDamaged,
} from './set-aside.js';
import { checkBeforeOpening } from './table-check.js';
import { mendTables, writeReplacements } from './table-mending.js';
import { isMarkedOrdered, markOrdered, orderVersions, unmarkOrdered } from './version-order.js';

export interface LevelStoreOptions {
  /** The most bytes that LevelDB collects in memory before it writes a sorted file. */
  readonly writeBufferBytes?: number | undefined;
  /** The most bytes of decompressed blocks that LevelDB keeps. */
  readonly blockCacheBytes?: number | undefined;
  /** The size of a sorted file; at least 1 MiB. */
  readonly fileBytes?: number;
  /** Keys with an expected value are read by iterators while the store is larger than this. */
  readonly grownBytes?: number;
  readonly log?: Log;
  /** The caller's lock of the folder. Without it, the store locks the folder while it is open. */
  readonly lock?: FolderLock;
  /** A table of the open store is damaged. Only the next opening can deal with it. */
  readonly onDamage?: (reason: string) => void;
  /** The store has just stopped taking new data. */
  readonly onFull?: () => void;
}

/**
 * The size of a sorted file, as a share of the write buffer. LevelDB's default of 2 MiB gives a
 * large store very many files. Each is synced separately, and up to a thousand are open at once.
 */
const FILE_SHARE = 1 / 2;
/**
 * Beside gets, LevelDB rewrites the whole store for each write buffer (../README.md). Up to a
 * store of this many buffers, that is about twice what it writes anyway, and gets are cheaper.
 */
const GROWN_BUFFERS = 8;

/** Opens the store of `folder`, and can open it again after each close. */
export function levelStoreOpener(folder: string, options: LevelStoreOptions = {}): StoreOpener {
  return {
    verify: () =>
      attempt(`cannot verify the logs in ${folder}`, async () => {
        if ((await sizeOf(folder)) === undefined) return 'intact';
        await options.lock?.check();
        if (await isMarkedDamaged(folder)) return 'damaged';
        await removeUnfinished(folder);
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
        const [free, bytes] = await Promise.all([freeBytes(folder), levelBytes(folder)]);
        if (free < bytes) {
          const needed = `a new store beside the damaged one needs ${bytes} bytes`;
          throw new StoreError('full', `${needed}, but only ${free} are free at ${folder}`);
        }
        return moveAside(folder, reason);
      }),
    correct: (isPlausible) =>
      attempt(`cannot correct the tables in ${folder}`, async () => {
        await options.lock?.check();
        const corrected: string[] = [];
        for (const { name } of tablesAmong(await readdir(folder)))
          if (await correctTable(join(folder, name), isPlausible)) corrected.push(name);
        return corrected;
      }),
    mend: (replace) =>
      attempt(`cannot repair ${folder}`, async () => {
        await options.lock?.check();
        if (!(await hasStore(folder))) return false;
        const [tables, isOrdered] = [await liveTables(folder), await isMarkedOrdered(folder)];
        return mendTables(folder, tables, () => openDatabase(folder, options, isOrdered), replace);
      }),
    takeBack: () =>
      attempt(`cannot put back the damaged store in ${folder}`, () => moveBack(folder)),
    salvage: () =>
      attempt(`cannot repair ${folder}`, async () => {
        await unmarkOrdered(folder);
        for (const { name } of tablesAmong(await readdir(folder)))
          await salvageTable(join(folder, name));
        await LevelDB.repair(folder);
      }),
    open: () => openLevelStore(folder, options),
    hasRoom: () => makeRoom(folder, 'open').catch(() => false),
  };
}

/**
 * Opens the store in a folder, and creates both if they are missing. Rejects with a {@link
 * StoreError}.
 */
export async function openLevelStore(
  folder: string,
  options: LevelStoreOptions = {},
): Promise<Store> {
  const { log = silentLog, writeBufferBytes = SMALL_BUFFER_BYTES } = options;
  const { onDamage = () => {}, onFull = () => {} } = options;
  const sizes = {
    writeBufferBytes,
    grownBytes: options.grownBytes ?? GROWN_BUFFERS * writeBufferBytes,
  };
  const lock = options.lock ?? (await lockFolder(folder));
  const onClosed = async (): Promise<void> => (options.lock ? undefined : lock.release());
  return attempt(`cannot open ${folder}`, async () => {
    let database: Database | undefined;
    try {
      const { isOrdered, isChecked } = await prepare(folder, lock, log);
      database = await openDatabase(folder, options, isOrdered);
      await writeReplacements(folder, database);
      if (!isOrdered) {
        await orderVersions(folder, database, log);
        await markOrdered(folder);
      }
      const events = { onDamage, onFull, onClosed };
      const store = new LevelStore({ folder, database, log, ...sizes, ...events });
      await store.space.measure({ trim: true });
      if (!isChecked) await store.checkInBackground();
      return store;
    } catch (error) {
      await database?.close();
      await onClosed();
      throw error;
    }
  });
}

/** Finds the damage that LevelDB would miss, and mends what it would refuse without need. */
async function prepare(
  folder: string,
  lock: FolderLock,
  log: Log,
): Promise<{ isOrdered: boolean; isChecked: boolean }> {
  await lock.check();
  await removeUnfinished(folder);
  if (!(await hasStore(folder))) return { isOrdered: true, isChecked: true };
  const isChecked = await checkBeforeOpening(folder, await liveTables(folder), log);
  // The check of the tables may have taken long.
  await lock.check();
  // If there is no room after all, LevelDB says so.
  await makeRoom(folder, 'closed').catch(() => {});
  return { isOrdered: await isMarkedOrdered(folder), isChecked };
}

async function hasStore(folder: string): Promise<boolean> {
  const names = await readdir(folder);
  if (hasLostCurrent(names)) throw new StoreError('corrupt', 'CURRENT is missing');
  return names.includes('CURRENT');
}

async function liveTables(folder: string): Promise<LiveTable[]> {
  await finishRename(folder);
  const { tables } = await liveFilesOf(folder, { cut: true });
  return tablesAmong(await readdir(folder)).flatMap((table) => {
    const range = tables.get(table.number);
    return range ? [{ ...table, range }] : [];
  });
}

async function openDatabase(...parameters: Parameters<typeof replay>): Promise<Database> {
  // One failure may have been one of the moment.
  const database = (await replay(...parameters)) ?? (await replay(...parameters));
  if (database !== undefined) return database;
  const problem = 'LevelDB could not read its log, or not write its file LOG';
  throw new StoreError('failed', `cannot open ${parameters[0]}: ${problem}. Nothing is lost`);
}

/** Lets LevelDB open the store. Undefined if it may have skipped a log; the store is closed then. */
async function replay(
  folder: string,
  options: LevelStoreOptions,
  isOrdered: boolean,
): Promise<Database | undefined> {
  const isNew = (await sizeOf(join(folder, 'CURRENT'))) === undefined;
  const pending = isNew ? { logs: [], areKept: true } : await keepLogs(folder);
  const { writeBufferBytes = SMALL_BUFFER_BYTES } = options;
  // The encoding 'view' passes bytes through unchanged. 'buffer' would wrap every Uint8Array that
  // is not a Buffer.
  const database: Database = new LevelDB(folder, {
    keyEncoding: 'view',
    valueEncoding: 'view',
    writeBufferSize: writeBufferBytes,
    cacheSize: options.blockCacheBytes ?? SMALL_MEMORY.blockCacheBytes,
    maxFileSize: options.fileBytes ?? Math.floor(FILE_SHARE * writeBufferBytes),
  });
  await database.open();
  try {
    if (isOrdered) await markOrdered(folder);
    // LevelDB has renamed a file to CURRENT, and does not sync that.
    await syncFolder(folder);
    if (await wereReplayed(folder, pending)) {
      await releaseLogs(folder);
      return database;
    }
    if (!pending.areKept) {
      await markDamaged(folder);
      throw new StoreError('corrupt', 'LevelDB may have skipped a log');
    }
  } catch (error) {
    await database.close();
    throw error;
  }
  await database.close();
  // Put them back at once: the next opener may be an earlier release.
  await keepLogs(folder);
  await syncFolder(folder);
  return undefined;
}
