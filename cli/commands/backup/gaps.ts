import { listBackupNames, openBackupFile, parseFileTime, ignoreDamage } from './chain.js';
import { damagedBackupError } from './file-format.js';
import type { BackupFolder } from './folder.js';

// Detects backup files that are missing from a folder. Backup names start with a timestamp, so they
// sort by time.
//
// An incremental backup needs the files before it, so their loss is noticed. But nothing needs the
// last file of a chain (a full backup and its increments). If that file were lost, a restore would
// silently use an older snapshot. Each backup therefore names its predecessor in its header, and an
// empty marker file names the newest backup. A folder without a marker is still valid.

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
 * Checks that the backup `name` really is the newest one up to the time `atMs`. Throws if a newer
 * backup was made by then, and its file is missing.
 */
export async function checkNoneLostAfter(
  folder: BackupFolder,
  name: string,
  atMs: number,
): Promise<void> {
  const next = (await listBackupNames(folder)).find((other) => other > name);
  // For example, backups A, B and C were made, B is lost, and `name` is A. The next file is C,
  // whose header names B. If there is no next file, the marker names B instead.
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
  // `after` is the file that an increment builds on. `previous` is set only if the preceding backup
  // is a different file.
  return typeof header?.previous === 'string' ? header.previous : header?.after;
}

async function listMarkers(folder: BackupFolder): Promise<string[]> {
  return (await folder.listNames()).filter((name) => MARKER.test(name)).sort();
}
