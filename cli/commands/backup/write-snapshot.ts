// Writes the contents of one backup file: the differences between a snapshot of the cluster and the
// existing chain (a full backup and its increments). To save traffic, the snapshot scan returns
// values only for keys written since the last backup, and just versions for the others.

import type { Snapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { formatVersion } from '../../../src/core/records/version.js';
import { keyAfter, prefixEnd } from '../../../src/core/scans/key-range.js';
import type { Entry } from '../../../src/index.js';
import { bytesToJson } from '../../output/byte-text.js';
import { formatIsoTime } from '../../output/entry-view.js';
import type { BackupFile } from './backup-file.js';
import { readChain, ignoreDamage, type BackupChain, type BackupOrigin } from './chain.js';
import {
  BackupFileWriter,
  formatVersionFor,
  listSavedPrefixes,
  StateHash,
  type BackupHeader,
  type BackupLine,
  type SavedAccess,
} from './file-format.js';
import type { AppendPiece } from './folder.js';
import { latin1ToKey, mergeKeys, type KeyedPair } from './key-merge.js';
import { toLatin1 } from '../../../src/core/bytes.js';

export interface BackupWriteTask {
  /** The cluster and the key prefixes to back up. */
  readonly origin: BackupOrigin;
  /** The cluster's state as of `snapshot.snapshotMs`, which the replicas keep readable. */
  readonly snapshot: Snapshot;
  /** The files that the new file builds on. It is empty for a full backup. */
  readonly chain: BackupChain;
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

export interface BackupCounts {
  /** The number of keys in the snapshot. `changed` and `deleted` are relative to the chain. */
  readonly keys: number;
  readonly changed: number;
  readonly deleted: number;
  /** The roles and revocations, if they were saved. */
  readonly access: SavedAccess | undefined;
}

/** One key's lines in the files: `left` is from the chain, and `right` from the partial file. */
type SavedLines = KeyedPair<BackupLine, BackupLine>;

/** One key's saved lines (`left`), and its snapshot line (`right`), which may omit the value. */
type KeySources = KeyedPair<SavedLines, BackupLine>;

export function buildBackupHeader({
  origin,
  snapshot,
  chain,
  previous,
}: BackupWriteTask): BackupHeader {
  const after = chain.at(-1)?.name;
  const kind = after === undefined ? 'full' : 'changes';
  return {
    backup: formatVersionFor(origin.prefix),
    kind,
    ...origin,
    at: formatIsoTime(snapshot.snapshotMs),
    ...(after !== undefined && { after }),
    ...(previous !== undefined && previous !== after && { previous }),
  };
}

/**
 * Writes how the snapshot differs from the chain. It compares the versions of all keys. Reading
 * only recent versions would miss a write that arrived late with an old version, and a delete whose
 * tombstone has been collected.
 */
export async function writeSnapshot(
  task: BackupWriteTask,
  append: AppendPiece,
): Promise<BackupCounts> {
  const file = new BackupFileWriter(buildBackupHeader(task), append, task.pieceCharacters);
  // Counts and hashes all keys of the snapshot, so that a restore can verify the merged chain.
  const stateHash = new StateHash();
  let deleted = 0;
  for await (const pairs of joinSources(task)) {
    const lines = await fillInValues(task.snapshot, pairs);
    const changes: BackupLine[] = [];
    for (const [i, { latin1Key, left: saved }] of pairs.entries()) {
      const line = lines[i];
      const chainLine = saved?.left;
      // Skip a key that has the same version in the chain, or is absent from both.
      if (line?.version === chainLine?.version) continue;
      if (line === undefined) deleted++;
      // A line without a value records a deletion.
      changes.push(line ?? { latin1Key, value: undefined, version: '', expiresAt: undefined });
    }
    stateHash.add(lines.filter((line) => line !== undefined));
    await file.add(changes);
    await task.onKeys(stateHash.keys);
  }
  // The roles and revocations are read last, to include what was revoked while the backup ran.
  const access = await task.fetchAccess?.();
  if (access !== undefined) await file.addAccess(access);
  await file.end(stateHash);
  return { keys: stateHash.keys, changed: file.lines - deleted, deleted, access };
}

/** Joins the chain, the partial file and the snapshot by key. */
function joinSources({
  origin,
  snapshot,
  chain,
  part,
}: BackupWriteTask): AsyncIterable<KeySources[]> {
  // Without a chain, the time 0 makes the scan return all values.
  const chainSnapshotMs = chain.at(-1)?.snapshotMs ?? 0;
  // The scan omits the values of versions up to this time, which the files probably contain. It
  // rereads this variable as it goes, because `readPartialFile` lowers it.
  let valuesAfterMs = part?.snapshotMs ?? chainSnapshotMs;
  async function* readPartialFile(): AsyncGenerator<BackupLine[]> {
    try {
      if (part !== undefined) yield* part.lines();
    } catch (error) {
      // A partial file is expected to be truncated. Other errors are rethrown.
      ignoreDamage(error);
    }
    // The partial file has no further keys, so only the chain can supply values from here on.
    valuesAfterMs = chainSnapshotMs;
  }
  async function* scan(): AsyncGenerator<BackupLine[]> {
    for (const prefix of listSavedPrefixes(origin).map(latin1ToKey)) {
      // An empty upper bound means that the range has no end.
      const pages = snapshot.scan(
        prefix,
        prefixEnd(prefix) ?? latin1ToKey(''),
        () => valuesAfterMs,
      );
      for await (const entries of pages) yield entries.map(toBackupLine);
    }
  }
  return mergeKeys(mergeKeys(readChain(chain), readPartialFile()), scan());
}

/**
 * Returns the snapshot's line for each pair, or undefined if the snapshot lacks the key. An omitted
 * value is taken from a file that has the same version, or else fetched with a second scan.
 */
async function fillInValues(
  snapshot: Snapshot,
  pairs: readonly KeySources[],
): Promise<(BackupLine | undefined)[]> {
  const indexesToFetch = new Map<string, number>();
  const lines = pairs.map(({ latin1Key, left: saved, right: line }, index) => {
    if (line === undefined || line.value !== undefined) return line;
    const chainLine = saved?.left;
    const partialFileLine = saved?.right;
    if (chainLine?.version === line.version) return chainLine;
    if (partialFileLine?.version === line.version) return partialFileLine;
    indexesToFetch.set(latin1Key, index);
    return undefined;
  });
  if (indexesToFetch.size === 0) return lines;
  const keys = [...indexesToFetch.keys()].map(latin1ToKey);
  // Scans from the first to the last key that lacks its value. They are from one page, and so under
  // one prefix. The time 0 requests all values.
  const pages = snapshot.scan(keys[0] as Uint8Array, keyAfter(keys.at(-1) as Uint8Array), () => 0);
  for await (const entries of pages) {
    for (const entry of entries) {
      const index = indexesToFetch.get(toLatin1(entry.key));
      if (index !== undefined) lines[index] = toBackupLine(entry);
    }
  }
  return lines;
}

function toBackupLine({
  key,
  value,
  version,
  expiresAtMs,
}: Entry<Uint8Array | undefined>): BackupLine {
  return {
    latin1Key: toLatin1(key),
    value: value && bytesToJson(value),
    version: formatVersion(version),
    expiresAt: expiresAtMs === undefined ? undefined : formatIsoTime(expiresAtMs),
  };
}
