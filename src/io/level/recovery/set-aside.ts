// Marks a LevelDB store as damaged, and sets a damaged store aside by moving its files to a
// `damaged-*` subfolder. The node can then start with an empty store and rebuild from the other
// replicas, while the old files remain available for inspection or salvage.

import { copyFile, link, mkdir, readdir, readFile, rename, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { systemClock } from '../../ports/clock.js';
import { sumSizesByName } from '../files/level-files.js';
import { syncFolder } from '../../sync-folder.js';

/**
 * Matches LevelDB's files, plus two kinds that we add: a pending repair plan (`replacements`), and
 * backup links to write-ahead logs (`.kept`). It excludes the diagnostic file LOG, which every open
 * recreates.
 */
const LEVELDB_FILE =
  /^(?:CURRENT|replacements|MANIFEST-\d+|\d+\.(?:ldb|sst|log|dbtmp)|\d+-\d+\.kept)$/;
const SET_ASIDE_FOLDER = /^damaged-(\d{4}-\d\d-\d\d)T(\d\d)-(\d\d)-(\d\d\.\d{3}Z)-/;
const REASON_NAME = 'reason.txt';
const MAX_NAME_LENGTH = 100;
/**
 * A file with this name marks the folder's store as damaged. If the store is being set aside, the
 * file contains the name of the target subfolder. LevelDB ignores files with unknown names.
 */
const MARKER_NAME = 'log-damaged';

export async function isMarkedDamaged(folder: string): Promise<boolean> {
  return (await readMarker(folder)) !== undefined;
}

/** Writes the damage marker, and syncs it to disk. */
export async function markDamaged(folder: string, movedTo = ''): Promise<void> {
  await writeFile(join(folder, MARKER_NAME), movedTo, { flush: true });
  await syncFolder(folder);
}

export async function unmarkDamaged(folder: string): Promise<void> {
  await rm(join(folder, MARKER_NAME), { force: true });
  await syncFolder(folder);
}

/** Returns the size in bytes of the folder's store, excluding stores that were set aside. */
export async function measureStoreBytes(folder: string): Promise<number> {
  return sumSizesByName(folder, await listStoreFiles(folder));
}

/**
 * Moves the files of a closed store into a subfolder, and returns its path. The subfolder's name
 * gives the time and the reason. It is inside the data folder, because that may be a mount point.
 *
 * The process may die partway through. The store is therefore marked as damaged before the first
 * file is moved, and the next call resumes an unfinished move.
 */
export async function setStoreAside(folder: string, failure: string): Promise<string> {
  // Keep only LevelDB's own message, which comes last.
  const reason = failure.replace(/^.*(?:Corruption|IO error): /s, '');
  const files = await listStoreFiles(folder);
  const previousTarget = (await readMarker(folder)) ?? '';
  // Resume if the marker names a subfolder that exists, and moving there would overwrite nothing.
  const isResumed =
    SET_ASIDE_FOLDER.test(previousTarget) &&
    (await lacksAllFiles(join(folder, previousTarget), files));
  const target = isResumed ? previousTarget : buildFolderName(reason);
  const path = join(folder, target);
  if (!isResumed) {
    await markDamaged(folder, target);
    await mkdir(path);
    await writeFile(join(path, REASON_NAME), `${reason}\n`, { flush: true });
  }
  // Move tables and logs last: their names begin with digits, so they come last in reverse order.
  // As long as one of them is left, the store is recognized as incomplete.
  for (const name of files.sort().reverse()) await rename(join(folder, name), join(path, name));
  await syncFolder(path);
  await syncFolder(folder);
  return path;
}

/**
 * Replaces the closed store with the one that was set aside last. Returns false if there is none.
 */
export async function restoreSetAsideStore(folder: string): Promise<boolean> {
  const last = (await listSetAside(folder)).at(-1)?.folder;
  if (last === undefined) return false;
  await markDamaged(folder);
  for (const name of await listStoreFiles(folder)) await rm(join(folder, name));
  // Link or copy the files instead of moving them, so that an interruption loses none.
  for (const name of await listStoreFiles(last))
    await link(join(last, name), join(folder, name)).catch(() =>
      copyFile(join(last, name), join(folder, name)),
    );
  await syncFolder(folder);
  await rm(last, { recursive: true });
  return true;
}

async function listStoreFiles(folder: string): Promise<string[]> {
  return (await readdir(folder)).filter((name) => LEVELDB_FILE.test(name));
}

/** Lists the damaged stores that were set aside in the folder, oldest first. */
export async function listSetAside(folder: string) {
  const names = (await readdir(folder)).filter((name) => SET_ASIDE_FOLDER.test(name)).sort();
  return Promise.all(
    names.map(async (name) => {
      const path = join(folder, name);
      const [, day, hour, minute, second] = SET_ASIDE_FOLDER.exec(name) ?? [];
      return {
        folder: path,
        atMs: Date.parse(`${day}T${hour}:${minute}:${second}`),
        reason: (await readFile(join(path, REASON_NAME), 'utf8').catch(() => '')).trim(),
        bytes: await sumSizesByName(path, await readdir(path)),
      };
    }),
  );
}

async function readMarker(folder: string): Promise<string | undefined> {
  return readFile(join(folder, MARKER_NAME), 'utf8').catch((error: NodeJS.ErrnoException) => {
    if (error.code === 'ENOENT') return undefined;
    throw error;
  });
}

/** Whether the folder exists and contains none of these files. */
async function lacksAllFiles(folder: string, files: readonly string[]): Promise<boolean> {
  const present = await readdir(folder).catch(() => undefined);
  return present !== undefined && !files.some((name) => present.includes(name));
}

function buildFolderName(reason: string): string {
  const time = new Date(systemClock.wallMs()).toISOString().replaceAll(':', '-');
  // LevelDB's messages contain full paths. Keep only the file names.
  const slug = reason
    .replaceAll(/\S*\//g, '')
    .toLowerCase()
    .replaceAll(/[^a-z0-9]+/g, '-');
  return `damaged-${time}-${slug}`.slice(0, MAX_NAME_LENGTH).replace(/-$/, '');
}
