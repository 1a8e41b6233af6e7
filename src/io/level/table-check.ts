import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import type { Log } from '../ports/log.js';
import { StoreError } from '../ports/store.js';
import { sizeOf, bytesOf, type NumberedFile } from './level-files.js';
import { badBlocksOf } from './level-table.js';

// Every start checks all tables, because LevelDB takes damaged bytes for data, or dies of them. A
// large store would start late, so it is checked while it serves. If that check finds damage, or the
// process dies before it ends, the next start checks first.

/** Checking this much takes about half a second. */
const SMALL_STORE_BYTES = 256 * 1024 * 1024;
/** Marks a store whose check has found damage, or has not ended yet. */
const SUSPECT_NAME = 'check-tables';

/**
 * Checks the tables of a closed store, unless that can be left until it is open. Returns whether it
 * has. Rejects with a StoreError `corrupt` if one is damaged.
 */
export async function checkBeforeOpening(
  folder: string,
  tables: readonly NumberedFile[],
  log: Log,
): Promise<boolean> {
  const bytes = await bytesOf(folder, tables);
  if (bytes > SMALL_STORE_BYTES) {
    if ((await sizeOf(join(folder, SUSPECT_NAME))) === undefined) return false;
    log.info(
      { event: 'disk.checking', bytes },
      'checking all tables, because the last run found damage or may have died of it; the node serves when that is done',
    );
  }
  for (const { name } of tables) {
    const damage = await checkTable(folder, name);
    if (damage !== undefined) throw new StoreError('corrupt', damage);
  }
  await markSuspect(folder, false);
  return true;
}

/** What is wrong with this table, if anything. */
export async function checkTable(folder: string, name: string): Promise<string | undefined> {
  try {
    const [bad] = await badBlocksOf(join(folder, name));
    return bad && `table ${name}: ${bad.problem}`;
  } catch (error) {
    // A compaction has replaced it.
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}

/** Whether the next start must check all tables first. On a disk that takes no writes, nothing changes. */
export async function markSuspect(folder: string, isSuspect: boolean): Promise<void> {
  const path = join(folder, SUSPECT_NAME);
  await (isSuspect ? writeFile(path, '') : rm(path, { force: true })).catch(() => {});
}
