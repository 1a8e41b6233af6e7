import { latin1Of } from '../../../src/core/bytes.js';
import { usageError, type CommandFailure } from '../../output/failure.js';
import { jsonToBytes } from '../../output/byte-text.js';
import type { BackupFile } from './backup-file.js';
import { backupNames, openChain, readChain, unlessDamaged, type Chain } from './chain.js';
import type { Line } from './file-format.js';
import type { Folder } from './folder.js';
import { shown } from './key-merge.js';

/** The keys of a chain that begin with `from`, with `to` in its place. */
export interface Selection {
  readonly chain: Chain;
  readonly from: string;
  readonly to: string;
  /** Only these keys, in their order. Undefined: all that begin with `from`. */
  readonly keys?: ReadonlySet<string>;
  /** No option has narrowed the selection, so it is all that was backed up. */
  readonly isWhole: boolean;
  /** Where other snapshots lie. Undefined for a single file. */
  readonly folder?: Folder | undefined;
}

/** Never selects more than was backed up, or `--replace` would delete all other keys. */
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

/** Selects single keys. `to` is another name for one key. */
export function selectKeys(chain: Chain, names: readonly string[], to?: string): Selection {
  const saved = savedPrefix(chain);
  if (!names.every((name) => name.startsWith(saved))) throw notSaved('--key', saved);
  const keys = new Set(names.toSorted());
  if (to === undefined) return { chain, from: '', to: '', keys, isWhole: false };
  if (keys.size > 1) throw usageError('--to is the new name of one key, so it takes one --key');
  return { chain, from: names[0] as string, to, keys, isWhole: false };
}

/** The name that a selected key gets in the cluster. */
export function targetOf({ from, to }: Selection, name: string): string {
  return to + name.slice(from.length);
}

/**
 * The selected keys, under their names in the cluster. Throws at the end if there was none, or if a
 * named key is lacking: the keys that were meant are then in another snapshot, or mistyped. The whole
 * backup may be empty, unless another snapshot has keys.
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

/** The newest intact snapshot of the folder that has a wanted key. */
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
      // The last snapshot has none. So the last increment that names one has deleted it, and the
      // snapshot before that increment has it.
      for (let at = chain.length - 1; at > 0; at--)
        if (await hasAny((chain[at] as BackupFile).lines(), isWanted)) return chain[at - 1];
      for (const file of chain) searched.add(file.name);
    } catch (error) {
      unlessDamaged(error);
    }
  }
  return undefined;
}

/** Reads to the end, because only there a chain shows that it is intact. */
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
