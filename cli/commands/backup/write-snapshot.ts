// Writes the contents of one backup file: the differences between a snapshot of the cluster and the
// existing chain (a full backup and its increments). To save traffic, the snapshot scan returns
// values only for recently written keys, and just versions for the others. A line's `name` is its
// key as latin1 text.

import type { Snapshot } from '../../../src/client/snapshots/snapshot.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import type { Entry } from '../../../src/index.js';
import { bytesToJson, jsonToBytes } from '../../output/byte-text.js';
import { isoTime } from '../../output/entry-view.js';
import type { BackupFile } from './backup-file.js';
import { readChain, unlessDamaged, type Chain, type Origin } from './chain.js';
import {
  FileWriter,
  FORMAT,
  StateHash,
  type Header,
  type Line,
  type SavedAccess,
} from './file-format.js';
import type { Append } from './folder.js';
import { keyOf, mergeKeys, type Pair } from './key-merge.js';
import { latin1Of } from '../../../src/core/bytes.js';

export interface Writing {
  readonly origin: Origin;
  readonly snapshot: Snapshot;
  /** The files that the new file builds on. It is empty for a full backup. */
  readonly chain: Chain;
  /** The name of the last backup that was made in the folder. */
  readonly previous?: string | undefined;
  /** The partial file of an interrupted backup. Its values need not be fetched again. */
  readonly part?: BackupFile | undefined;
  /** Fetches the roles and revocations, if the backup is to include them. */
  readonly fetchAccess?: () => Promise<SavedAccess | undefined>;
  /** Overrides the amount of text between two checksum lines. */
  readonly pieceCharacters?: number;
  /**
   * Is called after each batch with the number of keys so far. It may pause to throttle the backup.
   */
  readonly onKeys: (keys: number) => Promise<void>;
}

export interface Counts {
  readonly keys: number;
  readonly changed: number;
  readonly deleted: number;
  readonly access: SavedAccess | undefined;
}

/**
 * The lines of one key in three sources: `left.left` is from the chain, `left.right` from the
 * partial file, and `right` from the snapshot, where the value may be omitted.
 */
type Compared = Pair<Pair<Line, Line>, Line>;

export function headerOf({ origin, snapshot, chain, previous }: Writing): Header {
  const after = chain.at(-1)?.name;
  const kind = after === undefined ? 'full' : 'changes';
  return {
    backup: FORMAT,
    kind,
    ...origin,
    at: isoTime(snapshot.momentMs),
    ...(after !== undefined && { after }),
    ...(previous !== undefined && previous !== after && { previous }),
  };
}

/**
 * Writes how the snapshot differs from the chain. The versions of all keys are compared, because a
 * write may arrive late with an old version, and the tombstone of a delete may have been collected.
 */
export async function writeSnapshot(writing: Writing, append: Append): Promise<Counts> {
  const file = new FileWriter(headerOf(writing), append, writing.pieceCharacters);
  const state = new StateHash();
  let deleted = 0;
  for await (const pairs of compare(writing)) {
    const lines = await withValues(writing.snapshot, pairs);
    const changes: Line[] = [];
    for (const [i, { name, left }] of pairs.entries()) {
      const line = lines[i];
      if (line?.version === left?.left?.version) continue;
      if (line === undefined) deleted++;
      changes.push(line ?? { name, value: undefined, version: '', expiresAt: undefined });
    }
    state.add(lines.filter((line) => line !== undefined));
    await file.add(changes);
    await writing.onKeys(state.keys);
  }
  // The roles and revocations are read last, to include what was revoked while the backup ran.
  const access = await writing.fetchAccess?.();
  if (access !== undefined) await file.addAccess(access);
  await file.end(state);
  return { keys: state.keys, changed: file.lines - deleted, deleted, access };
}

/** Joins the chain, the partial file and the snapshot by key. */
function compare({ origin, snapshot, chain, part }: Writing): AsyncIterable<Compared[]> {
  const chainMs = chain.at(-1)?.momentMs ?? 0;
  // The scan omits the values of versions up to this time, which the files probably contain.
  let valuesAfterMs = part?.momentMs ?? chainMs;
  async function* readPart(): AsyncGenerator<Line[]> {
    try {
      if (part !== undefined) yield* part.lines();
    } catch (error) {
      unlessDamaged(error);
    }
    // The partial file has no further keys, so only the chain can supply values from here on.
    valuesAfterMs = chainMs;
  }
  async function* scan(): AsyncGenerator<Line[]> {
    const prefix = jsonToBytes(origin.prefix) as Uint8Array;
    const pages = snapshot.scan(prefix, prefixEnd(prefix) ?? keyOf(''), () => valuesAfterMs);
    for await (const entries of pages) yield entries.map(lineOf);
  }
  return mergeKeys(mergeKeys(readChain(chain), readPart()), scan());
}

/**
 * Returns the snapshot's line for each pair, or undefined if the snapshot lacks the key. An omitted
 * value is taken from a file that has the same version, or else fetched with a second scan.
 */
async function withValues(
  snapshot: Snapshot,
  pairs: readonly Compared[],
): Promise<(Line | undefined)[]> {
  const lacking = new Map<string, number>();
  const lines = pairs.map(({ name, left: saved, right: line }, at) => {
    if (line === undefined || line.value !== undefined) return line;
    if (saved?.left?.version === line.version) return saved.left;
    if (saved?.right?.version === line.version) return saved.right;
    lacking.set(name, at);
    return undefined;
  });
  if (lacking.size === 0) return lines;
  const keys = [...lacking.keys()].map(keyOf);
  const pages = snapshot.scan(keys[0] as Uint8Array, keyAfter(keys.at(-1) as Uint8Array), () => 0);
  for await (const entries of pages) {
    for (const entry of entries) {
      const at = lacking.get(latin1Of(entry.key));
      if (at !== undefined) lines[at] = lineOf(entry);
    }
  }
  return lines;
}

function lineOf({ key, value, version, expiresAtMs }: Entry<Uint8Array | undefined>): Line {
  return {
    name: latin1Of(key),
    value: value && bytesToJson(value),
    version: formatVersion(version),
    expiresAt: expiresAtMs === undefined ? undefined : isoTime(expiresAtMs),
  };
}
