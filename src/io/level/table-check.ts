import { statSync, writeFileSync } from 'node:fs';
import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { systemClock } from '../ports/clock.js';
import type { Log } from '../ports/log.js';
import { StoreError } from '../ports/store.js';
import { sizeOf } from './file-sizes.js';
import { bytesOf, type NumberedFile } from './level-files.js';
import { checkTable, correctTable } from './level-table.js';

// Every start checks all tables, because LevelDB takes damaged bytes for data, or dies of them. A
// large store would start late, so it is checked while it serves. If that check finds damage, or the
// process dies before it ends, the next start checks first.

/** Checking so much takes about half a second. */
const SMALL_STORE_BYTES = 256 * 1024 * 1024;
/** This file exists until a check of the open store has found nothing, and after one has. */
const SUSPECT_NAME = 'check-tables';
/** This file tells of the last SIGBUS. It is not empty if another one came shortly before. */
const BUS_ERROR_NAME = 'bus-error';
const SHORTLY_MS = 10 * 60_000;

/**
 * Checks the tables of a closed store, unless that can be left until it is open. Returns whether it
 * has. Corrects single flipped bits, and rejects with a StoreError `corrupt` for other damage.
 */
export async function checkBeforeOpening(
  folder: string,
  tables: readonly NumberedFile[],
  log: Log,
): Promise<boolean> {
  const busErrors = recentBusErrors(folder);
  const bytes = await bytesOf(folder, tables);
  if (bytes > SMALL_STORE_BYTES) {
    if (busErrors === 0 && (await sizeOf(join(folder, SUSPECT_NAME))) === undefined) return false;
    log.info(
      { event: 'disk.checking', bytes },
      'checking all tables, because the last run found damage or may have died of it; the node serves when that is done',
    );
  }
  for (const { name } of tables) {
    const found = await checkTable(join(folder, name));
    if (found === undefined) continue;
    const left = await correctTable(join(folder, name));
    if (left !== undefined) throw new StoreError('corrupt', `table ${name}: ${left}`);
    log.warn(
      { event: 'disk.corrected', table: name },
      `table ${name}: ${found}. The flipped bit has been corrected, and nothing is lost; check the health of the disk and the memory`,
    );
  }
  if (busErrors > 1) throw new StoreError('corrupt', 'its tables have twice caused a SIGBUS');
  await markSuspect(folder, false);
  return true;
}

/** What is wrong with this table of an open store, if anything. */
export async function checkWhileOpen(folder: string, name: string): Promise<string | undefined> {
  try {
    const problem = await checkTable(join(folder, name));
    return problem && `table ${name}: ${problem}`;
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

/** For a process that is about to die of SIGBUS. It does not wait for the event loop. */
export function noteBusError(folder: string): void {
  writeFileSync(join(folder, BUS_ERROR_NAME), recentBusErrors(folder) > 0 ? 'again' : '');
}

/** Call this when the tables have been replaced. */
export function forgetBusErrors(folder: string): Promise<void> {
  return rm(join(folder, BUS_ERROR_NAME), { force: true });
}

function recentBusErrors(folder: string): 0 | 1 | 2 {
  const path = join(folder, BUS_ERROR_NAME);
  const mark = statSync(path, { throwIfNoEntry: false });
  if (mark === undefined || Math.abs(systemClock.wallMs() - mark.mtimeMs) > SHORTLY_MS) return 0;
  return mark.size > 0 ? 2 : 1;
}
