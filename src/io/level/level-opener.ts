// Opens a node's LevelDB store, and implements the recovery steps that `StoreOpener` offers for a
// closed store. `openLevelStore` works in this order:
//
// 1. It locks the folder, and `prepareFolder` checks the manifest and the tables.
// 2. `openDatabase` lets LevelDB replay its write-ahead logs, and verifies that none was skipped.
// 3. `applyRepairPlan` completes a pending repair of bad blocks.
// 4. `orderVersions` compacts the store, unless it is marked as *ordered*.
//
// In an ordered store, newer versions of a key are in shallower levels than older versions, which
// LevelDB's `get` relies on. Marker files in the folder record that a store is ordered, or damaged.
// ../README.md lists the LevelDB behaviors that make these steps necessary.

import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { maxReads, SMALL_MEMORY } from '../../core/memory-plan.js';
import { silentLog, type Log } from '../ports/log.js';
import { StoreError, type Store, type ReadLimits, type StoreOpener } from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { correctTable } from './recovery/bad-blocks.js';
import { readFreeBytes, freeSpaceForOpen } from './disk-space.js';
import { readFileSize, filterTables } from './files/level-files.js';
import { lockFolder, type FolderLock } from './folder-lock.js';
import { linkOrRestoreLogs, removeLogLinks, wereReplayed } from './recovery/wal-links.js';
import { hasLostCurrent, removeUnfinishedStore } from './files/level-damage.js';
import { LevelDB, type Database } from './level-database.js';
import { withStoreErrors } from './level-error.js';
import { inspectLogs } from './recovery/wal-check.js';
import { finishManifestSwitch, readLiveFiles, type LiveTable } from './files/level-manifest.js';
import { LevelStore, SMALL_BUFFER_BYTES } from './level-store.js';
import { salvageTable } from './files/level-table.js';
import {
  isMarkedDamaged,
  measureStoreBytes,
  markDamaged,
  setStoreAside,
  restoreSetAsideStore,
  unmarkDamaged,
} from './recovery/set-aside.js';
import { checkBeforeOpening } from './recovery/table-check.js';
import { repairTables, applyRepairPlan } from './recovery/table-repair.js';
import {
  isMarkedOrdered,
  markOrdered,
  orderVersions,
  unmarkOrdered,
} from './recovery/version-order.js';

export interface LevelStoreOptions {
  /** The maximum number of bytes that LevelDB buffers in its memtable before it writes a table. */
  readonly writeBufferBytes?: number | undefined;
  /** The size of LevelDB's cache of decompressed blocks. */
  readonly blockCacheBytes?: number | undefined;
  /** The size of a table file, at least 1 MiB. */
  readonly fileBytes?: number;
  /** Above this store size, point reads use iterators instead of `get` where possible. */
  readonly grownBytes?: number;
  readonly readLimits?: ReadLimits | undefined;
  readonly log?: Log;
  /** The caller's lock on the folder. Without it, the store locks the folder while it is open. */
  readonly lock?: FolderLock;
  /**
   * Called when a table of the open store is found to be damaged. A repair requires reopening the
   * store.
   */
  readonly onDamage?: (reason: string) => void;
  /** Called when the store stops accepting new data because the disk is full. */
  readonly onFull?: () => void;
}

/**
 * The size of a table file, as a fraction of the write buffer. LevelDB's default of 2 MiB gives a
 * large store very many files. Each is synced separately, and up to a thousand are open at once.
 */
const FILE_SIZE_FRACTION = 1 / 2;
/**
 * The store size, in write buffers, above which point reads use iterators. `get` is cheaper than an
 * iterator, but it triggers compactions: under many `get` calls, LevelDB rewrites the whole store
 * each time a write buffer fills (../README.md). Up to this size, that only about doubles what
 * LevelDB writes.
 */
const LARGE_STORE_BUFFERS = 8;
const DEFAULT_READ_LIMITS: ReadLimits = {
  maxReads: () => maxReads(SMALL_MEMORY, 0),
  fitsCache: () => true,
};

/** Creates an opener for the store in `folder`. It can reopen the store after each close. */
export function createLevelStoreOpener(
  folder: string,
  options: LevelStoreOptions = {},
): StoreOpener {
  const inFolder = <T>(context: string, work: () => Promise<T>): Promise<T> =>
    withStoreErrors(context, work, folder);
  return {
    // Checks whether the write-ahead logs have lost an acknowledged write.
    verify: () =>
      inFolder(`cannot verify the logs in ${folder}`, async () => {
        if ((await readFileSize(folder)) === undefined) return 'intact';
        await options.lock?.check();
        if (await isMarkedDamaged(folder)) return 'damaged';
        await removeUnfinishedStore(folder);
        if ((await inspectLogs(folder)) === 'intact') return 'intact';
        // Opening the store would turn the readable part of the logs into tables and delete the
        // logs, so record the damage first.
        await markDamaged(folder);
        return 'damaged';
      }),
    // Removes the damage marker, once the cluster has recorded the data loss.
    acceptDamage: () =>
      inFolder(`cannot remove the damage mark from ${folder}`, () => unmarkDamaged(folder)),
    // Moves the damaged store out of the way, so that the next open creates an empty one.
    setAside: (reason) =>
      inFolder(`cannot set aside the damaged store in ${folder}`, async () => {
        const [free, bytes] = await Promise.all([readFreeBytes(folder), measureStoreBytes(folder)]);
        if (free < bytes) {
          const needed = `a new store beside the damaged one needs ${bytes} bytes`;
          throw new StoreError('full', `${needed}, but only ${free} are free at ${folder}`);
        }
        return setStoreAside(folder, reason);
      }),
    // Fixes the table blocks that have a single wrong byte.
    correctBlocks: (isPlausible) =>
      inFolder(`cannot correct the tables in ${folder}`, async () => {
        await options.lock?.check();
        const corrected: string[] = [];
        for (const { name } of filterTables(await readdir(folder)))
          if (await correctTable(join(folder, name), isPlausible)) corrected.push(name);
        return corrected;
      }),
    // Drops the bad table blocks, and writes the entries that `replace` returns in their place.
    repairBlocks: (replace) =>
      inFolder(`cannot repair ${folder}`, async () => {
        await options.lock?.check();
        if (!(await hasStore(folder))) return false;
        const [tables, isOrdered] = [await loadLiveTables(folder), await isMarkedOrdered(folder)];
        return repairTables(
          folder,
          tables,
          () => openDatabase(folder, options, isOrdered),
          replace,
        );
      }),
    // Undoes `setAside`, so that the damaged store can be salvaged.
    restoreSetAside: () =>
      inFolder(`cannot move back the damaged store in ${folder}`, () =>
        restoreSetAsideStore(folder),
      ),
    // Rebuilds the store from whatever is readable. The result may not be ordered.
    salvage: () =>
      inFolder(`cannot repair ${folder}`, async () => {
        await unmarkOrdered(folder);
        for (const { name } of filterTables(await readdir(folder)))
          await salvageTable(join(folder, name));
        await LevelDB.repair(folder);
      }),
    open: () => openLevelStore(folder, options),
    hasSpaceToOpen: () => freeSpaceForOpen(folder, /* storeState */ 'open').catch(() => false),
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
    readLimits: options.readLimits ?? DEFAULT_READ_LIMITS,
    writeBufferBytes,
    grownBytes: options.grownBytes ?? LARGE_STORE_BUFFERS * writeBufferBytes,
  };
  const lock = options.lock ?? (await lockFolder(folder));
  const onClosed = async (): Promise<void> => (options.lock ? undefined : lock.release());
  const open = async (): Promise<Store> => {
    let database: Database | undefined;
    try {
      const { isOrdered, isChecked } = await prepareFolder(folder, lock, log);
      database = await openDatabase(folder, options, isOrdered);
      // If a repair of bad blocks has saved replacements for the lost entries, write them now.
      await applyRepairPlan(folder, database);
      if (!isOrdered) {
        await orderVersions(folder, database, log);
        await markOrdered(folder);
      }
      const events = { onDamage, onFull, onClosed };
      const store = new LevelStore({ folder, database, log, ...sizes, ...events });
      // Measures the free space, and shrinks the ballast file (reserved disk space) to what is
      // needed.
      await store.space.measure({ trim: true });
      await store.tableMemory.measure();
      if (!isChecked) await store.checker.deferStartupCheck();
      return store;
    } catch (error) {
      await database?.close();
      await onClosed();
      throw error;
    }
  };
  return withStoreErrors(`cannot open ${folder}`, open, folder);
}

/**
 * Detects damage that LevelDB would miss, and repairs harmless problems that it would reject.
 * `isChecked` says whether the checksums of the tables have been verified. For a large store, that
 * is usually left to a background check.
 */
async function prepareFolder(
  folder: string,
  lock: FolderLock,
  log: Log,
): Promise<{ isOrdered: boolean; isChecked: boolean }> {
  // Rejects if another process has the store open.
  await lock.check();
  await removeUnfinishedStore(folder);
  if (!(await hasStore(folder))) return { isOrdered: true, isChecked: true };
  const isChecked = await checkBeforeOpening(folder, await loadLiveTables(folder), log);
  // Check the lock again, because checking the tables may have taken a long time.
  await lock.check();
  // If there is still not enough space, LevelDB reports the error.
  await freeSpaceForOpen(folder, /* storeState */ 'closed').catch(() => {});
  return { isOrdered: await isMarkedOrdered(folder), isChecked };
}

async function hasStore(folder: string): Promise<boolean> {
  const names = await readdir(folder);
  if (hasLostCurrent(names)) throw new StoreError('corrupt', 'CURRENT is missing');
  return names.includes('CURRENT');
}

/** Repairs the manifest of a closed store if necessary, and returns the tables that it lists. */
async function loadLiveTables(folder: string): Promise<LiveTable[]> {
  await finishManifestSwitch(folder);
  const { tables } = await readLiveFiles(folder, { truncate: true });
  return filterTables(await readdir(folder)).flatMap((table) => {
    const range = tables.get(table.number);
    return range ? [{ ...table, range }] : [];
  });
}

async function openDatabase(...parameters: Parameters<typeof tryOpenDatabase>): Promise<Database> {
  // Retry once, because the failure may be transient.
  const database = (await tryOpenDatabase(...parameters)) ?? (await tryOpenDatabase(...parameters));
  if (database !== undefined) return database;
  const problem = 'LevelDB could not read its log, or could not write its LOG file';
  throw new StoreError('failed', `cannot open ${parameters[0]}: ${problem}. Nothing is lost`);
}

/**
 * Opens the database, which replays its logs. If LevelDB may have skipped a log, this closes the
 * database again and returns undefined.
 */
async function tryOpenDatabase(
  folder: string,
  options: LevelStoreOptions,
  isOrdered: boolean,
): Promise<Database | undefined> {
  const isNew = (await readFileSize(join(folder, 'CURRENT'))) === undefined;
  // LevelDB deletes a log even if it could not read it. So keep a hard link to each log as a
  // backup, and restore any log that an earlier attempt lost.
  const pending = isNew ? { logs: [], areLinked: true } : await linkOrRestoreLogs(folder);
  const { writeBufferBytes = SMALL_BUFFER_BYTES } = options;
  // The encoding 'view' passes bytes through unchanged. 'buffer' would wrap every Uint8Array that
  // is not a Buffer.
  const database: Database = new LevelDB(folder, {
    keyEncoding: 'view',
    valueEncoding: 'view',
    writeBufferSize: writeBufferBytes,
    cacheSize: options.blockCacheBytes ?? SMALL_MEMORY.blockCacheBytes,
    maxFileSize: options.fileBytes ?? Math.floor(FILE_SIZE_FRACTION * writeBufferBytes),
  });
  await database.open();
  try {
    // The "ordered" marker is valid for one manifest, and every open starts a new manifest.
    if (isOrdered) await markOrdered(folder);
    // LevelDB has renamed a file to CURRENT, but does not sync the folder.
    await syncFolder(folder);
    if (await wereReplayed(folder, pending)) {
      await removeLogLinks(folder);
      return database;
    }
    // Without backup links, a skipped log cannot be restored.
    if (!pending.areLinked) {
      await markDamaged(folder);
      throw new StoreError('corrupt', 'LevelDB may have skipped a log');
    }
  } catch (error) {
    await database.close();
    throw error;
  }
  await database.close();
  // A log may have been skipped. Restore it from its link now, because an earlier release, which
  // knows nothing of the links, may be the next to open the store.
  await linkOrRestoreLogs(folder);
  await syncFolder(folder);
  return undefined;
}
