import { readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { keyAfter } from '../../../core/scans/key-range.js';
import type { Log } from '../../ports/log.js';
import { LevelView } from '../reads/level-cursor.js';
import type { Database } from '../level-database.js';
import { readCurrentManifestName, readTableRanges } from '../files/level-manifest.js';
import { FIRST_KEY, LAST_KEY, findCompactionStepEnd } from '../files/table-listing.js';
import { measureStoreBytes } from './set-aside.js';

// A one-time compaction that makes LevelDB's `get` reliable. It runs when a store is opened without
// a valid marker file.
//
// `get` stops at the first level that has the key. It is therefore correct only if the store is
// *ordered*: newer versions of a key are in shallower levels than older versions. (Iterators
// compare sequence numbers, so they are always correct.) Two things can break that order:
//
// - A LevelDB bug, if a program without our workaround (snapshot-gate.ts) has used the store.
// - A salvage of a damaged store. LevelDB's repair puts all tables into one level, regardless of
//   age.

/**
 * The marker file says that the store is ordered. It holds the name of LevelDB's current manifest
 * file. LevelDB starts a new manifest at every open, so the name no longer matches once another
 * program has opened the store.
 */
const MARKER_NAME = 'versions-ordered';
const STEPS_PER_LOG_LINE = 16;
/**
 * Writes are synced, because a power failure can leave holes in an unsynced log, which count as
 * damage.
 */
const SYNC = { sync: true };

/** Whether the store has a valid marker. The store must be closed. */
export async function isMarkedOrdered(folder: string): Promise<boolean> {
  try {
    return (
      (await readFile(join(folder, MARKER_NAME), 'latin1')) ===
      (await readCurrentManifestName(folder))
    );
  } catch {
    return false;
  }
}

/**
 * Marks an open store as ordered. Write errors are ignored, because they only slow down the next
 * open.
 */
export async function markOrdered(folder: string): Promise<void> {
  const manifest = await readCurrentManifestName(folder);
  await writeFile(join(folder, MARKER_NAME), manifest, { flush: true }).catch(() => {});
}

export function unmarkOrdered(folder: string): Promise<void> {
  return rm(join(folder, MARKER_NAME), { force: true });
}

/**
 * Orders the versions of all keys, in a store that has just been opened and is not yet in use. It
 * is safe to interrupt, and the next run passes quickly over the key ranges that were finished.
 */
export async function orderVersions(folder: string, database: Database, log: Log): Promise<void> {
  // The list of table files in each level. It changes whenever a compaction does any work.
  const readListing = (): string => database.getProperty('leveldb.sstables');
  const bytes = await measureStoreBytes(folder);
  log.info(
    { event: 'disk.compacting', bytes },
    'compacting the data folder once, because it was salvaged or last opened by another release or program; the node starts serving afterward',
  );
  await rewriteSplitKeys(folder, database);
  // A compaction merges versions by sequence number, which corrects their order. However, LevelDB
  // may move a newer version deeper meanwhile, so each key range is compacted until the tables stop
  // changing. The range is then in a single level.
  let from: Uint8Array | undefined = FIRST_KEY;
  for (let step = 1; from !== undefined; step++) {
    // The end of this step's key range, or undefined for the last step.
    const next: Uint8Array | undefined = findCompactionStepEnd(readListing(), from);
    let previousListing = '';
    while (previousListing !== readListing()) {
      previousListing = readListing();
      await database.compactRange(from, next ?? LAST_KEY);
    }
    // `compactRange` reports no errors, but the next write fails with them. So make a write.
    await database.del(LAST_KEY, SYNC);
    from = next;
    if (step % STEPS_PER_LOG_LINE === 0) {
      const doneBytes = await database.approximateSize(FIRST_KEY, from ?? LAST_KEY);
      const percent = Math.min(99, Math.floor((100 * doneBytes) / bytes));
      log.info({ event: 'disk.compacting', percent }, `compacting the data folder: ${percent} %`);
    }
  }
}

/**
 * Fixes two cases that compaction does not. Both arise when the versions of one key were split
 * across two tables, and both concern the first key of a table.
 *
 * - The key ends one table and begins the next. Its versions may stay split.
 * - The key's deletion marker was dropped, but its old value still begins a table.
 *
 * Writing or deleting such a key again puts its current state above all its older versions.
 */
async function rewriteSplitKeys(folder: string, database: Database): Promise<void> {
  const view = new LevelView(database);
  try {
    const ranges = await readTableRanges(folder);
    const lastKeys = new Set(ranges.map(([, last]) => last.toString('hex')));
    // `key` is the first key of a table. The view reads with an iterator, so it finds the key's
    // true state.
    for (const [key] of ranges) {
      const [entry] = await view.cursor({ gte: key, lt: keyAfter(key) }).next(1);
      if (entry === undefined) await database.del(key, SYNC);
      else if (lastKeys.has(key.toString('hex'))) await database.put(key, entry[1], SYNC);
    }
  } finally {
    await view.close();
  }
}
