// Selects the keys that `kvctl restore` takes from a backup (`--prefix`, `--key`), and renames them
// (`--to`). Keys and prefixes are Latin-1 text here. A chain is a full backup plus its incremental
// backups.

import { toLatin1 } from '../../../src/core/bytes.js';
import { usageError, type CommandFailure } from '../../output/failure.js';
import { jsonToBytes } from '../../output/byte-text.js';
import type { BackupFile } from './backup-file.js';
import { listBackupNames, openChain, readChain, ignoreDamage, type BackupChain } from './chain.js';
import type { BackupLine } from './file-format.js';
import type { BackupFolder } from './folder.js';
import { quoteKey } from './key-merge.js';

/**
 * Selects the keys of a chain that start with the prefix `from`, and replaces that prefix with
 * `to`.
 */
export interface RestoreSelection {
  readonly chain: BackupChain;
  readonly from: string;
  readonly to: string;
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
 * Selects keys by prefix. The selection is never wider than the prefix that was backed up, because
 * `--replace` would then delete all other keys.
 *
 * For example, with a backup of `user/eu/`, `--prefix user/ --to old/` selects `user/eu/` and
 * restores it as `old/eu/`.
 */
export function selectPrefix(chain: BackupChain, prefix?: string, to?: string): RestoreSelection {
  const backedUpPrefix = savedPrefix(chain);
  const requested = prefix ?? backedUpPrefix;
  // Select by the longer prefix. It must extend the shorter one, or no key could match both.
  const from = requested.length > backedUpPrefix.length ? requested : backedUpPrefix;
  if (!from.startsWith(requested) || !from.startsWith(backedUpPrefix))
    throw outsideBackupError('--prefix', backedUpPrefix);
  return {
    chain,
    from,
    to: (to ?? requested) + from.slice(requested.length),
    isEntireBackup: prefix === undefined,
  };
}

/** Selects individual keys. `to` renames the key, and is allowed only if there is just one. */
export function selectKeys(
  chain: BackupChain,
  latin1Keys: readonly string[],
  to?: string,
): RestoreSelection {
  const backedUpPrefix = savedPrefix(chain);
  if (!latin1Keys.every((latin1Key) => latin1Key.startsWith(backedUpPrefix)))
    throw outsideBackupError('--key', backedUpPrefix);
  const keys = new Set(latin1Keys.toSorted());
  if (to === undefined) return { chain, from: '', to: '', keys, isEntireBackup: false };
  // A rename treats the whole key as the prefix to replace.
  if (keys.size > 1)
    throw usageError(
      '--to renames a single key, so it cannot be combined with more than one --key',
    );
  return { chain, from: latin1Keys[0] as string, to, keys, isEntireBackup: false };
}

/** Returns the key under which a selected key is restored. */
export function toTargetKey({ from, to }: RestoreSelection, latin1Key: string): string {
  return to + latin1Key.slice(from.length);
}

/**
 * Yields the selected keys with `to` in place of `from`. Throws at the end if nothing matched or a
 * `--key` was not found, because the intended keys are then in another snapshot or mistyped.
 */
export async function* readSelectedLines(
  selection: RestoreSelection,
): AsyncGenerator<BackupLine[]> {
  const { chain, from, to, keys, isEntireBackup, folder } = selection;
  const missingKeys = new Set(keys);
  let count = 0;
  for await (const allLines of readChain(chain)) {
    const lines = allLines.filter(
      ({ latin1Key }) => keys?.has(latin1Key) ?? latin1Key.startsWith(from),
    );
    count += lines.length;
    if (keys !== undefined) for (const { latin1Key } of lines) missingKeys.delete(latin1Key);
    yield from === to
      ? lines
      : lines.map((line) => ({ ...line, latin1Key: toTargetKey(selection, line.latin1Key) }));
  }
  // The first `--key` that was not found, if any.
  const [missingKey] = missingKeys;
  if (count > 0 && missingKey === undefined) return;
  const isWanted = ({ latin1Key }: BackupLine) =>
    missingKey === undefined ? latin1Key.startsWith(from) : latin1Key === missingKey;
  const otherSnapshotTime = folder && (await findNewestSnapshotWith(folder, isWanted))?.header.at;
  // The backup of an empty cluster is valid, unless another snapshot in the folder has keys.
  if (isEntireBackup && otherSnapshotTime === undefined) return;
  throw keysNotFoundError(selection, missingKey, otherSnapshotTime);
}

/**
 * `key` is the `--key` that is missing, if any. `otherSnapshotTime` identifies a snapshot that has
 * the requested data.
 */
function keysNotFoundError(
  { chain, from, folder }: RestoreSelection,
  key?: string,
  otherSnapshotTime?: string,
): CommandFailure {
  const { at } = (chain.at(-1) as BackupFile).header;
  const under = from === '' ? '' : ` under ${quoteKey(from)}`;
  const message = `the snapshot of ${at} has no key${key === undefined ? under : ` ${quoteKey(key)}`}`;
  const advice =
    otherSnapshotTime === undefined
      ? `Check the spelling, and that this is the right backup${folder ? ': no intact snapshot in the folder has such a key' : ''}.`
      : `The newest snapshot that has ${key === undefined ? 'matching keys' : 'it'} was taken at ${otherSnapshotTime}. To use it, pass --at ${otherSnapshotTime}`;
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

function savedPrefix(chain: BackupChain): string {
  return toLatin1(jsonToBytes(chain[0]?.header.prefix) as Uint8Array);
}

function outsideBackupError(option: string, saved: string): CommandFailure {
  return usageError(`${option}: the backup has only keys that begin with ${quoteKey(saved)}`);
}
