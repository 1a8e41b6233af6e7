// Checks a LevelDB folder, before it is opened, for missing or leftover files that LevelDB would
// mishandle. CURRENT is the file that names the manifest, which lists the store's tables.

import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { sumFileSizes, filterLogs, filterTables } from './level-files.js';

const DATA_FILE = /^\d+\.(?:ldb|sst|log)$/;
const MANIFEST = /^MANIFEST-(\d+)$/;

/**
 * Whether CURRENT is missing although the store has been used. LevelDB would treat the folder as an
 * empty store and delete the data.
 */
export function hasLostCurrent(names: readonly string[]): boolean {
  return !names.includes('CURRENT') && hasBeenOpened(names);
}

/**
 * Whether no write-ahead log is left. Every store that was ever opened has one, but LevelDB
 * opens a store without it and reports no error.
 */
export function hasLostAllLogs(names: readonly string[]): boolean {
  return !names.some((name) => name.endsWith('.log')) && hasBeenOpened(names);
}

/**
 * Whether the folder has data files, or a manifest numbered above 1. LevelDB creates a store with
 * manifest 1, and replaces that with a higher one when it first opens the store.
 */
function hasBeenOpened(names: readonly string[]): boolean {
  return names.some((name) => DATA_FILE.test(name) || Number(MANIFEST.exec(name)?.[1] ?? 0) > 1);
}

/**
 * Removes the files of a new store whose first open was interrupted. LevelDB does not sync its
 * first manifest, and would report such a store as corrupt. No data is lost, because LevelDB
 * deletes that manifest before anything is stored.
 */
export async function removeUnfinishedStore(folder: string): Promise<void> {
  const names = await readdir(folder);
  if (!names.includes('MANIFEST-000001') || filterTables(names).length > 0) return;
  const logs = filterLogs(names);
  if ((await sumFileSizes(folder, logs)) > 0) return;
  const manifests = names.filter((name) => MANIFEST.test(name)).sort();
  for (const name of ['CURRENT', ...logs.map((log) => log.name), ...manifests.toReversed()])
    await rm(join(folder, name), { force: true });
}
