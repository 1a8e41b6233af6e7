import { backupNames, openFile, secondOf, unlessDamaged } from './chain.js';
import { damaged } from './file-format.js';
import type { Folder } from './folder.js';

// Nothing builds on the last file of a chain. If it were lost, a restore would silently take an
// older snapshot. So each backup names the one before it, and an empty file names the newest.
// A folder without that marker is still whole.

const MARKER = /^latest-(\d{8}T\d{6}Z-(?:full|changes))$/;

/** The name of the last backup that was made. A copy of the folder may keep older markers too. */
export async function markedLatest(folder: Folder): Promise<string | undefined> {
  return (await markersOf(folder)).at(-1)?.replace(MARKER, '$1.jsonl.gz');
}

export async function markLatest(folder: Folder, name: string): Promise<void> {
  const marker = `latest-${name.replace('.jsonl.gz', '')}`;
  const markers = await markersOf(folder);
  if (!markers.includes(marker)) await folder.write(marker, async () => {});
  for (const other of markers) if (other !== marker) await folder.remove(other);
}

/** Throws if a backup that was made after this one, and up to `atMs`, is known to be missing. */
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

async function nameBefore(folder: Folder, name: string): Promise<string | undefined> {
  const { header } = (await openFile(folder, name).catch(unlessDamaged)) ?? {};
  return typeof header?.previous === 'string' ? header.previous : header?.after;
}

async function markersOf(folder: Folder): Promise<string[]> {
  return (await folder.names()).filter((name) => MARKER.test(name)).sort();
}
