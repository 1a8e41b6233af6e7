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

// A bad block cannot stay: LevelDB would take its bytes for data, or stop compacting. But without
// it, the older entries below it would show. So a store is mended in three steps:
//
// 1. The bad blocks are made unreadable. A read then fails exactly if it needs one of them: no newer
//    table has the key, and the block's Bloom filter does not deny it.
// 2. The owner of the store finds out what is lost, and says what to write in its place. That is noted
//    in a file, because LevelDB may take no writes in this state.
// 3. The blocks are emptied. The next opening writes what was noted, before anything is read.
//
// After a crash, the next start finds the bad blocks again, or the note, or both.

const NOTE_NAME = 'replacements';
/** Bounds the memory for values that are read to be written again. */
const BATCH_BYTES = 4 * 1024 * 1024;

/** Replacements, with keys and values in hex. The last one of a key counts. */
type Note = [key: string, value?: string, mode?: 'prepend' | 'put'][];

/** Mends a closed store, as `StoreOpener.mend` describes. */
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
  // What an interrupted mending has noted comes last, and wins: some of its blocks may be empty by now.
  const all = note.concat(await readNote(folder));
  await writeFile(`${path}.new`, JSON.stringify(all), { flush: true });
  await rename(`${path}.new`, path);
  await syncFolder(folder);
  // LevelDB has kept the damaged tables, unless only their filters were bad.
  for (const { path: table, bad } of damaged)
    if ((await sizeOf(table)) !== undefined) await replaceBadBlocks(table, bad, 'empty');
  return true;
}

/** Ends a mending, in a store that has just been opened. */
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
  // LevelDB may have begun a new log, and does not sync its name.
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

/** An opening turns the logs into tables, so the tables have all keys. */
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
