import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { Log } from '../ports/log.js';
import { StoreError } from '../ports/store.js';
import { readFileSize, sumFileSizes, type NumberedFile } from './level-files.js';
import { findBadBlocks } from './level-table.js';

// Verifies the checksums of LevelDB's tables at every start, because LevelDB would return damaged
// bytes as data, or crash on them.
//
// A small store is checked before it is opened. That would delay a large store too long, so it is
// checked in the background while the node serves. If the background check finds damage, or the
// process dies before it finishes, the next start checks the store before opening it.

/**
 * The largest store that is always checked before opening. Checking it takes about half a second.
 */
const SMALL_STORE_BYTES = 256 * 1024 * 1024;
/** A file with this name marks a store whose check has found damage or has not finished. */
const SUSPECT_MARKER_NAME = 'check-tables';

/**
 * Checks the tables of a closed store and returns true, or returns false if the check can be left
 * to run in the background. Rejects with a `corrupt` StoreError if a table is damaged.
 */
export async function checkBeforeOpening(
  folder: string,
  tables: readonly NumberedFile[],
  log: Log,
): Promise<boolean> {
  const bytes = await sumFileSizes(folder, tables);
  if (bytes > SMALL_STORE_BYTES) {
    if ((await readFileSize(join(folder, SUSPECT_MARKER_NAME))) === undefined) return false;
    log.info(
      { event: 'disk.checking', bytes },
      'checking all tables, because the last run found damage or may have crashed because of it; the node starts serving afterward',
    );
  }
  for (const { name } of tables) {
    const damage = await checkTable(folder, name);
    if (damage !== undefined) throw new StoreError('corrupt', damage);
  }
  await markSuspect(folder, false);
  return true;
}

/**
 * Returns a description of the table's damage, or undefined if it is intact or no longer exists.
 */
export async function checkTable(folder: string, name: string): Promise<string | undefined> {
  try {
    const [bad] = await findBadBlocks(join(folder, name));
    return bad && `table ${name}: ${bad.problem}`;
  } catch (error) {
    // A compaction has replaced the table.
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}

/** Sets whether the next start must check all tables before opening. Write errors are ignored. */
export async function markSuspect(folder: string, isSuspect: boolean): Promise<void> {
  const path = join(folder, SUSPECT_MARKER_NAME);
  await (isSuspect ? writeFile(path, '') : rm(path, { force: true })).catch(() => {});
}
