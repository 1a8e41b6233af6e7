import { readFile, rename, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { hexOf, NO_BYTES } from '../../core/bytes.js';
import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import {
  StoreError,
  type Damage,
  type LostBlock,
  type Replace,
  type StoreRange,
} from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { readRuns } from './bad-blocks.js';
import { withoutSuffix } from './field-reader.js';
import type { Database } from './level-database.js';
import { storeErrorOf } from './level-error.js';
import { fileName, sizeOf } from './level-files.js';
import type { LiveTable } from './level-manifest.js';
import { sizesIn } from './level-parts.js';
import { badBlocksOf, replaceBadBlocks, visitBlocks } from './level-table.js';
import type { Block, Bounds } from './level-table.js';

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

const NOTE_NAME = 'replacements';
/** Limits the memory for existing values that are read in order to be rewritten with a prefix. */
const BATCH_BYTES = 4 * 1024 * 1024;

/**
 * The entries to write, with keys and values in hex. An entry without a value deletes its key, and
 * `prepend` adds the value in front of the existing one. The last entry for a key wins.
 */
type Note = [key: string, value?: string, mode?: 'prepend' | 'put'][];

/**
 * Repairs a closed store, and returns false if it has no bad blocks. See
 * `StoreOpener.repairBlocks`.
 */
export async function mendTables(
  folder: string,
  tables: readonly LiveTable[],
  open: () => Promise<Database>,
  replace: Replace,
): Promise<boolean> {
  const damaged: { path: string; bad: Block[] }[] = [];
  const blocks: LostBlock[] = [];
  for (const { name, range } of tables) {
    const path = join(folder, name);
    const bad = await badBlocksOf(path);
    const index = bad.find(({ kind }) => kind === 'index' || kind === 'footer');
    if (index !== undefined) throw new StoreError('corrupt', `table ${name}: ${index.problem}`);
    if (bad.length > 0) damaged.push({ path, bad });
    for (const block of bad)
      if (block.bounds)
        blocks.push({
          ...commonRange(block.bounds, range),
          runs: await readRuns(path, block),
        });
  }
  if (damaged.length === 0) return false;

  for (const { path, bad } of damaged) await replaceBadBlocks(path, bad, 'unreadable');
  const note: Note = [];
  const database = await open();
  try {
    for (const [key, value, mode] of await replace({ blocks, ...readerOf(folder, database) }))
      note.push(value ? [hexOf(key), hexOf(value), mode ?? 'put'] : [hexOf(key)]);
  } finally {
    await database.close();
  }
  const path = join(folder, NOTE_NAME);
  // The plan of an interrupted repair comes last and wins, because some of its blocks may already
  // have been emptied.
  const all = note.concat(await readNote(folder));
  await writeFile(`${path}.new`, JSON.stringify(all), { flush: true });
  await rename(`${path}.new`, path);
  await syncFolder(folder);
  // The damaged tables still exist, except that LevelDB may have compacted those with only a bad
  // filter.
  for (const { path: table, bad } of damaged)
    if ((await sizeOf(table)) !== undefined) await replaceBadBlocks(table, bad, 'empty');
  return true;
}

/**
 * Applies and deletes the saved repair plan, if there is one. Call this right after opening the
 * store.
 */
export async function writeReplacements(folder: string, database: Database): Promise<void> {
  const note = await readNote(folder);
  if (note.length === 0) return;
  let batch = database.batch();
  let bytes = 0;
  for (const [hexKey, hexValue, mode] of new Map(note.map((line) => [line[0], line])).values()) {
    const key = Buffer.from(hexKey, 'hex');
    const below = (mode === 'prepend' && (await database.get(key))) || NO_BYTES;
    if (hexValue === undefined) batch.del(key);
    else batch.put(key, Buffer.concat([Buffer.from(hexValue, 'hex'), below]));
    bytes += below.length;
    if (bytes < BATCH_BYTES) continue;
    await batch.write({ sync: true });
    [batch, bytes] = [database.batch(), 0];
  }
  await batch.write({ sync: true });
  // LevelDB may have started a new log, and does not sync the folder.
  await syncFolder(folder);
  await rm(join(folder, NOTE_NAME));
  await syncFolder(folder);
}

async function readNote(folder: string): Promise<Note> {
  try {
    return JSON.parse(await readFile(join(folder, NOTE_NAME), 'latin1')) as Note;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return [];
    throw error;
  }
}

/**
 * Creates the reader with which the replica inspects the damaged store. Opening a store turns its
 * logs into tables, so the tables contain all keys.
 */
function readerOf(folder: string, database: Database): Omit<Damage, 'blocks'> {
  let listing: string;
  do {
    listing = database.getProperty('leveldb.sstables');
    // Until the store is closed, this iterator keeps compactions from deleting the listed tables.
    database.keys();
  } while (listing !== database.getProperty('leveldb.sstables'));
  return {
    async visitKeys(range, visit) {
      for (const number of sizesIn(listing).keys())
        await visitBlocks(join(folder, fileName(number, 'ldb')), range, (keys) =>
          visit(keys.map(withoutSuffix)),
        );
    },
    get: (key) =>
      database.get(key).catch((error: unknown) => {
        if (storeErrorOf(error, 'a read failed').reason === 'corrupt') return 'lost';
        throw error;
      }),
  };
}

function commonRange(...both: Bounds[]): StoreRange {
  const firsts = both.map(([first]) => first).sort(compareKeys);
  const lasts = both.map(([, last]) => last).sort(compareKeys);
  return { gte: firsts.at(-1) as Uint8Array, lt: keyAfter(lasts[0] as Uint8Array) };
}
