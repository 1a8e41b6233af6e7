// Finds, reads and prunes the backup chains in a folder, for `kvctl backup` and `kvctl restore`.
// The header of each incremental backup names the file that it builds on, in its `after` field.

import { CommandFailure, refusalError } from '../../output/failure.js';
import { BackupFile } from './backup-file.js';
import {
  damagedBackupError,
  formatBackupFileName,
  isDamagedBackupError,
  StateHash,
  type BackupHeader,
  type BackupLine,
} from './file-format.js';
import type { BackupFolder } from './folder.js';
import { overlay, type SortedBatches } from './key-merge.js';

/** A full backup and the incremental backups that build on it, oldest first. */
export type BackupChain = readonly BackupFile[];

/**
 * The cluster and key prefixes that a backup was taken from. `cluster` is the cluster's name, and
 * `identity` its random id. All files in a folder have the same origin.
 */
export type BackupOrigin = Pick<BackupHeader, 'cluster' | 'identity' | 'prefix'>;

const FILE_NAME = /^(\d{4})(\d\d)(\d\dT\d\d)(\d\d)(\d\dZ)-(?:full|changes)\.jsonl\.gz$/;

/** Returns the names of the complete backup files, oldest first. */
export async function listBackupNames(folder: BackupFolder): Promise<string[]> {
  return (await folder.listNames()).filter((name) => FILE_NAME.test(name)).sort();
}

/**
 * Returns the time in a file name, in epoch milliseconds. It is the snapshot time rounded down to a
 * second.
 */
export function parseFileTime(name: string): number {
  return Date.parse(name.replace(FILE_NAME, '$1-$2-$3:$4:$5'));
}

/** Opens a file, and checks that its name matches its header. */
export async function openBackupFile(folder: BackupFolder, name: string): Promise<BackupFile> {
  const file = await BackupFile.open(name, () => folder.read(name));
  const expectedName = formatBackupFileName(file.header);
  if (expectedName !== name) throw damagedBackupError(name, `has the contents of ${expectedName}`);
  return file;
}

/** Opens the chain that ends with the file `last`. Only the headers are read. */
export async function openChain(folder: BackupFolder, last: string): Promise<BackupChain> {
  const names = await listBackupNames(folder);
  const chain: BackupFile[] = [];
  for (let name = last; ;) {
    const file = await openBackupFile(folder, name);
    chain.unshift(file);
    const { after } = file.header;
    if (after === undefined) return chain;
    // Names sort by time, and a file can build only on an earlier one.
    if (after >= name || !names.includes(after))
      throw damagedBackupError(after, `is missing, and ${name} builds on it`);
    name = after;
  }
}

/**
 * Yields the keys of a chain's last snapshot, in key order. Throws at the end unless they match the
 * count and hash in the last file's summary.
 */
export async function* readChain(chain: BackupChain): AsyncGenerator<BackupLine[]> {
  const last = chain.at(-1);
  if (last === undefined) return;
  const stateHash = new StateHash();
  // `overlay` merges two files, and the newer line of a key wins. The increments are merged first,
  // so that the many keys of the full backup pass through only one merge.
  const merged = chain
    .map((file): SortedBatches<BackupLine> => file.lines())
    .reduceRight((newer, older) => overlay(older, newer));
  for await (const lines of merged) {
    // A line without a value records a deletion.
    const present = lines.filter(({ value }) => value !== undefined);
    stateHash.add(present);
    yield present;
  }
  if (stateHash.keys !== last.summary?.keys || stateHash.end() !== last.summary.state) {
    throw damagedBackupError(
      last.name,
      'does not match its snapshot: a file was modified or belongs to another chain',
    );
  }
}

export function isSameOrigin(a: BackupOrigin, b: BackupOrigin): boolean {
  // A cluster's id is '' until its members have agreed on one, so '' matches any id.
  const idsMayMatch = a.identity === b.identity || a.identity === '' || b.identity === '';
  return (
    idsMayMatch && a.cluster === b.cluster && JSON.stringify(a.prefix) === JSON.stringify(b.prefix)
  );
}

/**
 * A `catch` handler that skips a damaged file. It ignores any `CommandFailure`, and rethrows other
 * errors.
 */
export function ignoreDamage(error: unknown): undefined {
  if (!(error instanceof CommandFailure)) throw error;
}

/**
 * Throws if the folder has backups of another origin. Otherwise a restore could pick the wrong
 * backup, and backups of a new, empty cluster could displace those that are needed to restore it.
 */
export async function checkOrigin(folder: BackupFolder, origin: BackupOrigin): Promise<void> {
  for (const name of await listBackupNames(folder)) {
    const file = await openBackupFile(folder, name).catch(ignoreDamage);
    if (file === undefined || isSameOrigin(file.header, origin)) continue;
    const message = `${name} is a backup of ${describeOrigin(file.header)}, not of ${describeOrigin(origin)}`;
    const advice = 'Use a separate folder for each cluster and each choice of prefixes.';
    throw refusalError('OTHER_BACKUPS', message, advice);
  }
}

function describeOrigin({ cluster, identity, prefix }: BackupOrigin): string {
  const keys =
    prefix === ''
      ? 'all keys'
      : `the prefix${Array.isArray(prefix) ? 'es' : ''} ${JSON.stringify(prefix)}`;
  return `${keys} of cluster ${cluster} (${identity.slice(0, 8)})`;
}

/**
 * Returns the first file of the oldest of the last `keep` intact chains, or undefined if there is
 * nothing older to remove.
 */
async function findFirstToKeep(
  folder: BackupFolder,
  keep: number,
  note?: (line: string) => void,
  onChecked?: (keys: number) => void,
): Promise<string | undefined> {
  const names = await listBackupNames(folder);
  // The index in `names` at which each chain starts. The oldest chain is left out, because nothing
  // before it could be removed.
  const chainStarts = names.flatMap((name, index) =>
    index > 0 && name.includes('-full.') ? index : [],
  );
  let checkedKeys = 0;
  // Examines the chains from newest to oldest, until enough intact ones are found or too few chains
  // are left.
  for (let chainsStillNeeded = keep; chainStarts.length >= chainsStillNeeded;) {
    // Cuts the newest remaining chain off `names`.
    const chainNames = names.splice(chainStarts.pop() as number);
    try {
      const lines = readChain(await openChain(folder, chainNames.at(-1) as string));
      // Reading the chain to its end verifies it.
      for await (const { length } of lines) {
        checkedKeys += length;
        onChecked?.(checkedKeys);
      }
      chainsStillNeeded--;
      if (chainsStillNeeded === 0) return chainNames[0];
    } catch (error) {
      if (!isDamagedBackupError(error)) throw error;
      note?.(`warning: ${error.message}; its chain does not count toward --keep`);
    }
  }
  return undefined;
}

/**
 * Removes the files that are older than the last `keep` intact chains, and returns their names. The
 * newest file is removed first, so that a crash leaves shorter chains rather than broken ones.
 */
export async function removeOldChains(
  folder: BackupFolder,
  keep: number,
  note?: (line: string) => void,
  onChecked?: (keys: number) => void,
): Promise<string[]> {
  const firstToKeep = await findFirstToKeep(folder, keep, note, onChecked);
  const names = await listBackupNames(folder);
  // The files that a kept file builds on. They are kept even if they precede `firstToKeep`.
  const neededBases = new Set<string | undefined>();
  const removed: string[] = [];
  for (const name of names.reverse()) {
    // If two backups ran at once, an increment may build on a file before the last full one.
    if (firstToKeep === undefined || name >= firstToKeep || neededBases.has(name)) {
      neededBases.add((await openBackupFile(folder, name).catch(ignoreDamage))?.header.after);
    } else {
      await folder.remove(name);
      removed.push(name);
    }
  }
  return removed;
}
