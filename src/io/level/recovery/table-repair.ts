import { readFile, rename, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { toHex, NO_BYTES } from '../../../core/bytes.js';
import { compareKeys, keyAfter } from '../../../core/scans/key-range.js';
import {
  StoreError,
  type StoreDamage,
  type LostBlock,
  type ReplaceLostEntries,
  type StoreRange,
} from '../../ports/store.js';
import { syncFolder } from '../../sync-folder.js';
import { readEntryRuns } from './bad-blocks.js';
import { stripKeySuffix } from '../files/field-reader.js';
import type { Database } from '../level-database.js';
import { toStoreError } from '../level-error.js';
import { formatFileName, readFileSize } from '../files/level-files.js';
import type { LiveTable } from '../files/level-manifest.js';
import { parseTableSizes } from '../files/table-listing.js';
import { findBadBlocks, replaceBadBlocks, visitBlocks } from '../files/level-table.js';
import type { TableBlock, KeyBounds } from '../files/level-table.js';

// Repairs a closed LevelDB store whose tables have blocks that fail their checksums and cannot be
// corrected. A bad block cannot stay, because LevelDB would return its bytes as data or stop
// compacting. Simply dropping it would expose older versions of its keys. A repair therefore has
// three steps:
//
// 1. The bad blocks are made unreadable. A read then fails exactly when it needs one of them: no
//    newer table has the key, and the block's Bloom filter does not rule it out.
// 2. The replica works out which entries are lost, and returns what to write in their place. This
//    repair plan is saved to a file, because LevelDB may reject writes in this state.
// 3. The blocks are emptied. The next open applies the plan before anything is read.
//
// After a crash, the next start finds the bad blocks again, or the plan, or both.

const PLAN_FILE_NAME = 'replacements';
/** Limits the memory for existing values that are read in order to be rewritten with a prefix. */
const BATCH_BYTES = 4 * 1024 * 1024;

/**
 * The entries to write, with keys and values in hex. An entry without a value deletes its key, and
 * `prepend` adds the value in front of the existing one. The last entry for a key wins.
 */
type RepairPlan = [key: string, value?: string, mode?: 'prepend' | 'put'][];

/**
 * Repairs a closed store, and returns false if it has no bad blocks. `planReplacements` is the
 * replica's part, step 2 above. Rejects with a `corrupt` StoreError if a table's index or footer is
 * damaged.
 */
export async function repairTables(
  folder: string,
  tables: readonly LiveTable[],
  open: () => Promise<Database>,
  planReplacements: ReplaceLostEntries,
): Promise<boolean> {
  const damaged: { path: string; bad: TableBlock[] }[] = [];
  const lostBlocks: LostBlock[] = [];
  for (const { name, range } of tables) {
    const path = join(folder, name);
    const bad = await findBadBlocks(path);
    const badIndex = bad.find(({ kind }) => kind === 'index' || kind === 'footer');
    if (badIndex !== undefined)
      throw new StoreError('corrupt', `table ${name}: ${badIndex.problem}`);
    if (bad.length > 0) damaged.push({ path, bad });
    // Only data blocks have key bounds. A bad Bloom filter loses no entries.
    for (const block of bad)
      if (block.bounds)
        lostBlocks.push({
          ...intersectRanges(block.bounds, range),
          // Whatever can still be parsed from the block. Any of these entries may be garbage.
          runs: await readEntryRuns(path, block),
        });
  }
  if (damaged.length === 0) return false;

  // Step 1.
  for (const { path, bad } of damaged) await replaceBadBlocks(path, bad, 'unreadable');
  // Step 2.
  const plan: RepairPlan = [];
  const database = await open();
  try {
    const damage = { blocks: lostBlocks, ...createDamageReader(folder, database) };
    for (const [key, value, mode] of await planReplacements(damage))
      plan.push(value ? [toHex(key), toHex(value), mode ?? 'put'] : [toHex(key)]);
  } finally {
    await database.close();
  }
  const path = join(folder, PLAN_FILE_NAME);
  // An interrupted repair may have left a plan, and emptied some of its blocks already. The new
  // plan cannot see an emptied block, so the old plan comes last and wins.
  const combinedPlan = plan.concat(await readPlan(folder));
  await writeFile(`${path}.new`, JSON.stringify(combinedPlan), { flush: true });
  await rename(`${path}.new`, path);
  await syncFolder(folder);
  // Step 3. While the store was open, LevelDB may have compacted away a table whose only bad block
  // was a Bloom filter. All other damaged tables still exist.
  for (const { path: table, bad } of damaged)
    if ((await readFileSize(table)) !== undefined) await replaceBadBlocks(table, bad, 'empty');
  return true;
}

/**
 * Applies and deletes the saved repair plan, if there is one. Call this right after opening the
 * store.
 */
export async function applyRepairPlan(folder: string, database: Database): Promise<void> {
  const plan = await readPlan(folder);
  if (plan.length === 0) return;
  let batch = database.batch();
  let bytes = 0;
  const lastEntryByKey = new Map(plan.map((entry) => [entry[0], entry]));
  for (const [hexKey, hexValue, mode] of lastEntryByKey.values()) {
    const key = Buffer.from(hexKey, 'hex');
    const existing = mode === 'prepend' ? ((await database.get(key)) ?? NO_BYTES) : NO_BYTES;
    if (hexValue === undefined) batch.del(key);
    else batch.put(key, Buffer.concat([Buffer.from(hexValue, 'hex'), existing]));
    bytes += existing.length;
    if (bytes < BATCH_BYTES) continue;
    await batch.write({ sync: true });
    batch = database.batch();
    bytes = 0;
  }
  await batch.write({ sync: true });
  // LevelDB may have started a new log, and does not sync the folder.
  await syncFolder(folder);
  await rm(join(folder, PLAN_FILE_NAME));
  await syncFolder(folder);
}

async function readPlan(folder: string): Promise<RepairPlan> {
  try {
    return JSON.parse(await readFile(join(folder, PLAN_FILE_NAME), 'latin1')) as RepairPlan;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  }
}

/**
 * Creates the reader with which the replica inspects the damaged store. Opening a store turns its
 * logs into tables, so the tables contain all keys. The reader's `get` returns 'lost' if the key's
 * entry may be in a bad block.
 */
function createDamageReader(folder: string, database: Database): Omit<StoreDamage, 'blocks'> {
  // Repeat until no compaction has changed the tables between listing them and pinning them.
  let listing: string;
  do {
    listing = database.getProperty('leveldb.sstables');
    // Until the store is closed, this iterator keeps compactions from deleting the listed tables.
    database.keys();
  } while (listing !== database.getProperty('leveldb.sstables'));
  return {
    async visitKeys(range, visit) {
      for (const number of parseTableSizes(listing).keys())
        await visitBlocks(join(folder, formatFileName(number, 'ldb')), range, (keys) =>
          visit(keys.map(stripKeySuffix)),
        );
    },
    get: (key) =>
      database.get(key).catch((error: unknown) => {
        if (toStoreError(error, 'a read failed').reason === 'corrupt') return 'lost';
        throw error;
      }),
  };
}

/** Intersects ranges that are given as `[first key, last key]`, both inclusive. */
function intersectRanges(...ranges: KeyBounds[]): StoreRange {
  const firsts = ranges.map(([first]) => first).sort(compareKeys);
  const lasts = ranges.map(([, last]) => last).sort(compareKeys);
  return { gte: firsts.at(-1) as Uint8Array, lt: keyAfter(lasts[0] as Uint8Array) };
}
