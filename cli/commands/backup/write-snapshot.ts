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
  /** What the file builds on. Empty for a full backup. */
  readonly chain: Chain;
  /** The name of the last backup that was made in the folder. */
  readonly previous?: string | undefined;
  /** What an interrupted backup has written. Its values need not be fetched again. */
  readonly part?: BackupFile | undefined;
  /** Fetches the roles and revocations, if the backup is to include them. */
  readonly fetchAccess?: () => Promise<SavedAccess | undefined>;
  readonly pieceCharacters?: number;
  /** Called after each batch with the number of keys so far. It may rest. */
  readonly onKeys: (keys: number) => Promise<void>;
}

export interface Counts {
  readonly keys: number;
  readonly changed: number;
  readonly deleted: number;
  readonly access: SavedAccess | undefined;
}

/**
 * One key in three places: `left.left` in the chain, `left.right` in the interrupted file, and
 * `right` in the snapshot, where it may lack its value.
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
 * write may arrive late under an old version, and the tombstone of a delete may be gone.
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
  // Read last, to include what was revoked while the backup ran.
  const access = await writing.fetchAccess?.();
  if (access !== undefined) await file.addAccess(access);
  await file.end(state);
  return { keys: state.keys, changed: file.lines - deleted, deleted, access };
}

function compare({ origin, snapshot, chain, part }: Writing): AsyncIterable<Compared[]> {
  const chainMs = chain.at(-1)?.momentMs ?? 0;
  let valuesAfterMs = part?.momentMs ?? chainMs;
  async function* readPart(): AsyncGenerator<Line[]> {
    try {
      if (part !== undefined) yield* part.lines();
    } catch (error) {
      unlessDamaged(error);
    }
    valuesAfterMs = chainMs;
  }
  async function* scan(): AsyncGenerator<Line[]> {
    const prefix = jsonToBytes(origin.prefix) as Uint8Array;
    const pages = snapshot.scan(prefix, prefixEnd(prefix) ?? keyOf(''), () => valuesAfterMs);
    for await (const entries of pages) yield entries.map(lineOf);
  }
  return mergeKeys(mergeKeys(readChain(chain), readPart()), scan());
}

/** For each pair the line of the snapshot, with its value from wherever it is at hand. */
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
