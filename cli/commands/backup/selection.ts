// Selects the keys that `kvctl restore` takes from a backup (`--prefix`, `--key`), and renames them
// (`--to`). Keys and prefixes are latin1 text here, and a key in that form is called a `name`. A
// chain is a full backup plus its incremental backups.

import { latin1Of } from '../../../src/core/bytes.js';
import { usageError, type CommandFailure } from '../../output/failure.js';
import { jsonToBytes } from '../../output/byte-text.js';
import type { BackupFile } from './backup-file.js';
import { backupNames, openChain, readChain, unlessDamaged, type Chain } from './chain.js';
import type { Line } from './file-format.js';
import type { Folder } from './folder.js';
import { shown } from './key-merge.js';

/**
 * Selects the keys of a chain that start with the prefix `from`, and replaces that prefix with
 * `to`.
 */
export interface Selection {
  readonly chain: Chain;
  readonly from: string;
  readonly to: string;
  /** If set, only these keys are selected. They are sorted. */
  readonly keys?: ReadonlySet<string>;
  /**
   * Whether no option has narrowed the selection, so that it covers everything that was backed up.
   */
  readonly isWhole: boolean;
  /**
   * The folder, which is searched for other snapshots if keys are not found. Undefined for a single
   * file.
   */
  readonly folder?: Folder | undefined;
}

/**
 * Selects keys by prefix. The selection is never wider than the prefix that was backed up, because
 * `--replace` would then delete all other keys.
 */
export function select(chain: Chain, prefix?: string, to?: string): Selection {
  const saved = savedPrefix(chain);
  const asked = prefix ?? saved;
  const from = asked.length > saved.length ? asked : saved;
  if (!from.startsWith(asked) || !from.startsWith(saved)) throw notSaved('--prefix', saved);
  return {
    chain,
    from,
    to: (to ?? asked) + from.slice(asked.length),
    isWhole: prefix === undefined,
  };
}

/** Selects individual keys. `to` renames the key, and is allowed only if there is just one. */
export function selectKeys(chain: Chain, names: readonly string[], to?: string): Selection {
  const saved = savedPrefix(chain);
  if (!names.every((name) => name.startsWith(saved))) throw notSaved('--key', saved);
  const keys = new Set(names.toSorted());
  if (to === undefined) return { chain, from: '', to: '', keys, isWhole: false };
  if (keys.size > 1) throw usageError('--to is the new name of one key, so it takes one --key');
  return { chain, from: names[0] as string, to, keys, isWhole: false };
}

/** Returns the name that a selected key gets in the cluster. */
export function targetOf({ from, to }: Selection, name: string): string {
  return to + name.slice(from.length);
}

/**
 * Yields the selected keys under their target names. Throws at the end if nothing matched or a
 * `--key` was not found, because the intended keys are then in another snapshot or mistyped. An
 * empty result is allowed only for a whole backup, and only if no other snapshot has keys.
 */
export async function* selectedLines(selection: Selection): AsyncGenerator<Line[]> {
  const { chain, from, to, keys, isWhole, folder } = selection;
  const lacking = new Set(keys);
  let count = 0;
  for await (const all of readChain(chain)) {
    const lines = all.filter(({ name }) => keys?.has(name) ?? name.startsWith(from));
    count += lines.length;
    if (keys !== undefined) for (const { name } of lines) lacking.delete(name);
    yield from === to
      ? lines
      : lines.map((line) => ({ ...line, name: targetOf(selection, line.name) }));
  }
  const [key] = lacking;
  if (count > 0 && key === undefined) return;
  const isWanted = ({ name }: Line) => (key === undefined ? name.startsWith(from) : name === key);
  const other = folder && (await newestWith(folder, isWanted))?.header.at;
  if (!isWhole || other !== undefined) throw notFound(selection, key, other);
}

/**
 * `key` is the `--key` that is missing, if any. `otherSnapshotTime` identifies a snapshot that has
 * the requested data.
 */
function notFound(
  { chain, from, folder }: Selection,
  key?: string,
  other?: string,
): CommandFailure {
  const { at } = (chain.at(-1) as BackupFile).header;
  const under = from === '' ? '' : ` under ${shown(from)}`;
  const message = `the snapshot of ${at} has no key${key === undefined ? under : ` ${shown(key)}`}`;
  const advice =
    other === undefined
      ? `Check the spelling, and that this is the right backup${folder ? ': no intact snapshot of the folder has such a key' : ''}.`
      : `The newest snapshot that has ${key === undefined ? 'some' : 'it'} is of ${other}. To use it, give --at ${other}`;
  return usageError(message, `Nothing was changed. ${advice}`);
}

/** Returns the file of the newest intact snapshot in the folder that has a wanted key. */
async function newestWith(
  folder: Folder,
  isWanted: (line: Line) => boolean,
): Promise<BackupFile | undefined> {
  const searched = new Set<string>();
  for (const name of (await backupNames(folder)).reverse()) {
    if (searched.has(name)) continue;
    try {
      const chain = await openChain(folder, name);
      if (await hasAny(readChain(chain), isWanted)) return chain.at(-1);
      // The chain's last snapshot has no wanted key. The last increment that mentions one must
      // therefore have deleted it, and the snapshot before that increment has it.
      for (let at = chain.length - 1; at > 0; at--)
        if (await hasAny((chain[at] as BackupFile).lines(), isWanted)) return chain[at - 1];
      for (const file of chain) searched.add(file.name);
    } catch (error) {
      unlessDamaged(error);
    }
  }
  return undefined;
}

/** Always reads to the end, because only then is a chain known to be intact. */
async function hasAny(
  batches: AsyncIterable<Line[]>,
  isWanted: (line: Line) => boolean,
): Promise<boolean> {
  let isFound = false;
  for await (const lines of batches) isFound ||= lines.some(isWanted);
  return isFound;
}

function savedPrefix(chain: Chain): string {
  return latin1Of(jsonToBytes(chain[0]?.header.prefix) as Uint8Array);
}

function notSaved(option: string, saved: string): CommandFailure {
  return usageError(`${option}: the backup has only keys that begin with ${shown(saved)}`);
}
