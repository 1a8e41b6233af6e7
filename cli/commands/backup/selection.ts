// Selects the keys that `kvctl restore` takes from a backup (`--prefix`, `--key`), and renames them
// (`--to`). Keys and prefixes are Latin-1 text here. A chain is a full backup plus its incremental
// backups.

import { usageError, type CommandFailure } from '../../output/failure.js';
import type { BackupFile } from './backup-file.js';
import { listBackupNames, openChain, readChain, ignoreDamage, type BackupChain } from './chain.js';
import { listSavedPrefixes, type BackupLine } from './file-format.js';
import type { BackupFolder } from './folder.js';
import { quoteKey } from './key-merge.js';

/** Selects keys of a chain, and replaces their prefix `from` with `to`. */
export interface RestoreSelection {
  readonly chain: BackupChain;
  readonly from: string;
  readonly to: string;
  /** The prefixes that were asked for and backed up. They are sorted, and do not overlap. */
  readonly prefixes: readonly string[];
  /**
   * The prefixes that were asked for, each of which must have keys in the backup. They are sorted, and
   * do not overlap. Without `--prefix`, the only one is empty.
   */
  readonly requested: readonly string[];
  /** If set, only these keys are selected. They are sorted. */
  readonly keys?: ReadonlySet<string>;
  /**
   * Whether no option has narrowed the selection, so that it covers everything that was backed up.
   */
  readonly isEntireBackup: boolean;
  /**
   * The folder, which is searched for other snapshots if keys are not found. Undefined for a single
   * file.
   */
  readonly folder?: BackupFolder | undefined;
}

/**
 * Selects keys by prefixes, which must be sorted and not overlap. The selection is never wider than
 * the prefixes that were backed up, because `--replace` would then delete all other keys.
 *
 * For example, with a backup of `user/eu/`, `--prefix user/ --to old/` selects `user/eu/` and
 * restores it as `old/eu/`.
 */
export function selectPrefixes(
  chain: BackupChain,
  requested?: readonly string[],
  to?: string,
): RestoreSelection {
  const saved = savedPrefixes(chain);
  const prefixes = (requested ?? ['']).flatMap((prefix) => {
    if (findPrefixOf(prefix, saved) !== undefined) return prefix;
    const narrower = saved.filter((each) => each.startsWith(prefix));
    if (narrower.length === 0) throw outsideBackupError('--prefix', prefix, saved);
    return narrower;
  });
  const selection = { chain, prefixes, requested: requested ?? [''], isEntireBackup: !requested };
  if (to === undefined) return { ...selection, from: '', to: '' };
  const [from = '', other] = requested ?? saved;
  if (other !== undefined)
    throw usageError(
      `--to replaces a single prefix, but both ${quoteKey(from)} and ${quoteKey(other)} are selected`,
      'Nothing was changed. Run the command for each prefix, with one --prefix and its --to.',
    );
  return { ...selection, from, to };
}

/** Returns the prefix of a key among sorted prefixes that do not overlap, by binary search. */
export function findPrefixOf(latin1Key: string, prefixes: readonly string[]): string | undefined {
  let [low, high] = [0, prefixes.length];
  while (low < high) {
    const middle = (low + high) >>> 1;
    const prefix = prefixes[middle] as string;
    if (latin1Key.startsWith(prefix)) return prefix;
    if (prefix < latin1Key) low = middle + 1;
    else high = middle;
  }
  return undefined;
}

/** Selects individual keys. `to` renames the key, and is allowed only if there is just one. */
export function selectKeys(
  chain: BackupChain,
  latin1Keys: readonly string[],
  to?: string,
): RestoreSelection {
  const saved = savedPrefixes(chain);
  const outside = latin1Keys.find((latin1Key) => findPrefixOf(latin1Key, saved) === undefined);
  if (outside !== undefined) throw outsideBackupError('--key', outside, saved);
  const keys = new Set(latin1Keys.toSorted());
  const selection = { chain, prefixes: saved, requested: [''], keys, isEntireBackup: false };
  if (to === undefined) return { ...selection, from: '', to: '' };
  // A rename treats the whole key as the prefix to replace.
  if (keys.size > 1)
    throw usageError(
      '--to renames a single key, so it cannot be combined with more than one --key',
    );
  return { ...selection, from: latin1Keys[0] as string, to };
}

/** Returns the key under which a selected key is restored. */
export function toTargetKey({ from, to }: RestoreSelection, latin1Key: string): string {
  return to + latin1Key.slice(from.length);
}

/**
 * Yields the selected keys with `to` in place of `from`. Throws at the end if a `--prefix` or a
 * `--key` was not found, because the intended keys are then in another snapshot or mistyped.
 */
export async function* readSelectedLines(
  selection: RestoreSelection,
): AsyncGenerator<BackupLine[]> {
  const { chain, from, to, requested, keys, isEntireBackup, folder } = selection;
  // The keys or prefixes that have not been found yet.
  const missing = new Set(keys ?? requested);
  for await (const allLines of readChain(chain)) {
    const lines = allLines.filter(({ latin1Key }) => {
      if (keys?.has(latin1Key) === false) return false;
      const match = keys ? latin1Key : findPrefixOf(latin1Key, requested);
      if (match !== undefined) missing.delete(match);
      return match !== undefined;
    });
    yield from === to
      ? lines
      : lines.map((line) => ({ ...line, latin1Key: toTargetKey(selection, line.latin1Key) }));
  }
  const [wanted] = missing;
  if (wanted === undefined) return;
  const isWanted = ({ latin1Key }: BackupLine) =>
    keys ? latin1Key === wanted : latin1Key.startsWith(wanted);
  const otherSnapshotTime = folder && (await findNewestSnapshotWith(folder, isWanted))?.header.at;
  // The backup of an empty cluster is valid, unless another snapshot in the folder has keys.
  if (isEntireBackup && otherSnapshotTime === undefined) return;
  throw keysNotFoundError(selection, wanted, otherSnapshotTime);
}

/**
 * `wanted` is the key or prefix that is missing. `otherSnapshotTime` identifies a snapshot that has
 * the requested data.
 */
function keysNotFoundError(
  { chain, keys, folder }: RestoreSelection,
  wanted: string,
  otherSnapshotTime?: string,
): CommandFailure {
  const { at } = (chain.at(-1) as BackupFile).header;
  const under = wanted === '' ? '' : ` under ${quoteKey(wanted)}`;
  const message = `the snapshot of ${at} has no key${keys ? ` ${quoteKey(wanted)}` : under}`;
  const advice =
    otherSnapshotTime === undefined
      ? `Check the spelling, and that this is the right backup${folder ? ': no intact snapshot in the folder has such a key' : ''}.`
      : `The newest snapshot that has ${keys ? 'it' : 'matching keys'} was taken at ${otherSnapshotTime}. To use it, pass --at ${otherSnapshotTime}`;
  return usageError(message, `Nothing was changed. ${advice}`);
}

/** Returns the file of the newest intact snapshot in the folder that has a wanted key. */
async function findNewestSnapshotWith(
  folder: BackupFolder,
  isWanted: (line: BackupLine) => boolean,
): Promise<BackupFile | undefined> {
  const searched = new Set<string>();
  for (const name of (await listBackupNames(folder)).reverse()) {
    if (searched.has(name)) continue;
    try {
      const chain = await openChain(folder, name);
      if (await hasAny(readChain(chain), isWanted)) return chain.at(-1);
      // The chain's last snapshot has no wanted key. So the newest increment that mentions a wanted
      // key is the one that deleted it. The snapshot before that increment still has the key.
      for (let index = chain.length - 1; index > 0; index--)
        if (await hasAny((chain[index] as BackupFile).lines(), isWanted)) return chain[index - 1];
      for (const file of chain) searched.add(file.name);
    } catch (error) {
      // Skips a damaged chain, and rethrows other errors.
      ignoreDamage(error);
    }
  }
  return undefined;
}

/**
 * Whether any line is wanted. It reads to the end even after a match, because only then is a chain
 * known to be intact.
 */
async function hasAny(
  batches: AsyncIterable<BackupLine[]>,
  isWanted: (line: BackupLine) => boolean,
): Promise<boolean> {
  let isFound = false;
  for await (const lines of batches) isFound ||= lines.some(isWanted);
  return isFound;
}

function savedPrefixes(chain: BackupChain): string[] {
  return listSavedPrefixes((chain[0] as BackupFile).header);
}

function outsideBackupError(option: string, value: string, saved: string[]): CommandFailure {
  return usageError(
    `${option} ${quoteKey(value)}: the backup has only keys that begin with ${saved.map(quoteKey).join(' or ')}`,
  );
}
