import { listBackupNames, openBackupFile, parseFileTime, ignoreDamage } from './chain.js';
import { damagedBackupError } from './file-format.js';
import type { BackupFolder } from './folder.js';

// Detects backup files that are missing from a folder.
//
// No file builds on the last file of a chain (a full backup and its increments). If that file were
// lost, a restore would silently use an older snapshot. Each backup therefore names its predecessor
// in its header, and an empty marker file names the newest backup. A folder without a marker is
// still valid.

const MARKER = /^latest-(\d{8}T\d{6}Z-(?:full|changes))$/;

/**
 * Returns the backup name in the newest marker. A copy of the folder may also contain older
 * markers.
 */
export async function readLatestMarker(folder: BackupFolder): Promise<string | undefined> {
  return (await listMarkers(folder)).at(-1)?.replace(MARKER, '$1.jsonl.gz');
}

/** Writes the marker for the backup `name`, and removes all other markers. */
export async function writeLatestMarker(folder: BackupFolder, name: string): Promise<void> {
  const marker = `latest-${name.replace('.jsonl.gz', '')}`;
  const markers = await listMarkers(folder);
  if (!markers.includes(marker)) await folder.write(marker, async () => {});
  for (const other of markers) if (other !== marker) await folder.remove(other);
}

/**
 * Throws if a backup that was made after the backup `name`, and no later than `atMs`, is known to
 * be missing.
 */
export async function checkNoneLostAfter(
  folder: BackupFolder,
  name: string,
  atMs: number,
): Promise<void> {
  const next = (await listBackupNames(folder)).find((other) => other > name);
  // The name of the backup that `next` follows or, if no file follows `name`, of the newest backup.
  // If no file is missing, this is `name` itself.
  const expectedName = await (next === undefined
    ? readLatestMarker(folder)
    : readPredecessorName(folder, next));
  if (expectedName !== undefined && expectedName > name && parseFileTime(expectedName) <= atMs) {
    throw damagedBackupError(
      expectedName,
      `is missing; to select the previous snapshot, use --at ${name.split('-')[0]}`,
    );
  }
}

/** Returns the name of the preceding backup, according to the header of the backup `name`. */
async function readPredecessorName(
  folder: BackupFolder,
  name: string,
): Promise<string | undefined> {
  const { header } = (await openBackupFile(folder, name).catch(ignoreDamage)) ?? {};
  return typeof header?.previous === 'string' ? header.previous : header?.after;
}

async function listMarkers(folder: BackupFolder): Promise<string[]> {
  return (await folder.listNames()).filter((name) => MARKER.test(name)).sort();
}
