import { backupNames, openFile, secondOf, unlessDamaged } from './chain.js';
import { damaged } from './file-format.js';
import type { Folder } from './folder.js';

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
export async function markedLatest(folder: Folder): Promise<string | undefined> {
  return (await markersOf(folder)).at(-1)?.replace(MARKER, '$1.jsonl.gz');
}

/** Writes the marker for the backup `name`, and removes all other markers. */
export async function markLatest(folder: Folder, name: string): Promise<void> {
  const marker = `latest-${name.replace('.jsonl.gz', '')}`;
  const markers = await markersOf(folder);
  if (!markers.includes(marker)) await folder.write(marker, async () => {});
  for (const other of markers) if (other !== marker) await folder.remove(other);
}

/**
 * Throws if a backup that was made after the backup `name`, and no later than `atMs`, is known to
 * be missing.
 */
export async function checkNoneLostAfter(
  folder: Folder,
  name: string,
  atMs: number,
): Promise<void> {
  const next = (await backupNames(folder)).find((other) => other > name);
  const lost = await (next === undefined ? markedLatest(folder) : nameBefore(folder, next));
  if (lost !== undefined && lost > name && secondOf(lost) <= atMs) {
    throw damaged(lost, `is missing; the snapshot before it is --at ${name.split('-')[0]}`);
  }
}

/** Returns the name of the preceding backup, according to the header of the backup `name`. */
async function nameBefore(folder: Folder, name: string): Promise<string | undefined> {
  const { header } = (await openFile(folder, name).catch(unlessDamaged)) ?? {};
  return typeof header?.previous === 'string' ? header.previous : header?.after;
}

async function markersOf(folder: Folder): Promise<string[]> {
  return (await folder.names()).filter((name) => MARKER.test(name)).sort();
}
