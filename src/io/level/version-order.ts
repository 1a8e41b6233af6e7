import { readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { keyAfter } from '../../core/scans/key-range.js';
import type { Log } from '../ports/log.js';
import { LevelView } from './level-cursor.js';
import type { Database } from './level-database.js';
import { currentManifest, rangesOfTables } from './level-manifest.js';
import { FIRST_KEY, LAST_KEY, nextPart } from './level-parts.js';
import { levelBytes } from './set-aside.js';

// `get` is right only if newer versions of a key lie above older ones. That may not be so in a store
// that was used without snapshot-gate.ts, or salvaged: LevelDB's repair puts all tables into one
// level, whatever their age. Iterators go by sequence numbers, and are right in any case.

/**
 * A file of this name holds the name of the manifest of the last opening with all versions in
 * order. Any other program that opens the store begins a new manifest, and so voids it.
 */
const MARK_NAME = 'versions-ordered';
const PARTS_PER_LOG_LINE = 16;
/** A power failure can leave holes in a log that was not synced, and those count as damage. */
const SYNC = { sync: true };

/** The store must be closed. */
export async function isMarkedOrdered(folder: string): Promise<boolean> {
  try {
    return (await readFile(join(folder, MARK_NAME), 'latin1')) === (await currentManifest(folder));
  } catch {
    return false;
  }
}

/** The store must be open. Failing to mark it only costs time at the next opening. */
export async function markOrdered(folder: string): Promise<void> {
  const manifest = await currentManifest(folder);
  await writeFile(join(folder, MARK_NAME), manifest, { flush: true }).catch(() => {});
}

export function unmarkOrdered(folder: string): Promise<void> {
  return rm(join(folder, MARK_NAME), { force: true });
}

/**
 * Puts the versions of all keys in order, in a store that has just been opened and is not in use.
 * It may be interrupted at any point. The next run finds little to do in the parts that were done.
 */
export async function orderVersions(folder: string, database: Database, log: Log): Promise<void> {
  const tables = (): string => database.getProperty('leveldb.sstables');
  const bytes = await levelBytes(folder);
  log.info(
    { event: 'disk.compacting', bytes },
    'compacting the data folder once, because it was salvaged or last opened by another release or program; the node serves when that is done',
  );
  await rewriteSplitKeys(folder, database);
  // A compaction merges versions by sequence number, and so corrects their order. But LevelDB may
  // move a newer one further down meanwhile. When nothing is left to do, the part is in one level.
  let from: Uint8Array | undefined = FIRST_KEY;
  for (let part = 1; from !== undefined; part++) {
    const next: Uint8Array | undefined = nextPart(tables(), from);
    for (let before = ''; before !== tables();) {
      before = tables();
      await database.compactRange(from, next ?? LAST_KEY);
    }
    // A compaction reports no error. After one, the next write fails with it.
    await database.del(LAST_KEY, SYNC);
    from = next;
    if (part % PARTS_PER_LOG_LINE === 0) {
      const doneBytes = await database.approximateSize(FIRST_KEY, from ?? LAST_KEY);
      const percent = Math.min(99, Math.floor((100 * doneBytes) / bytes));
      log.info({ event: 'disk.compacting', percent }, `compacting the data folder: ${percent} %`);
    }
  }
}

/**
 * Compacting does not mend two cases. A key that ends one table and begins the next may stay split.
 * And a deletion that was split from its value may be dropped alone; that value begins a table.
 * Written again, such a key lies above all its versions.
 */
async function rewriteSplitKeys(folder: string, database: Database): Promise<void> {
  const view = new LevelView(database);
  try {
    const ranges = await rangesOfTables(folder);
    const lastKeys = new Set(ranges.map(([, last]) => last.toString('hex')));
    for (const [key] of ranges) {
      const [entry] = await view.cursor({ gte: key, lt: keyAfter(key) }).next(1);
      if (entry === undefined) await database.del(key, SYNC);
      else if (lastKeys.has(key.toString('hex'))) await database.put(key, entry[1], SYNC);
    }
  } finally {
    await view.close();
  }
}
