// Reads individual keys from all their replicas, and decides whether the replicas agree. `kvctl
// verify` uses this to confirm the differences that a hash tree comparison found.

import { isAtOrBelow, NO_HORIZON } from '../../core/records/horizon.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { compareRecords, isDroppableTombstone } from '../../core/records/record.js';
import { readFromPeer, type ReplicaCopy } from '../../io/messages/peer.js';
import type { PickDeps } from '../maintenance-deps.js';

const READ_BATCH_KEYS = 64;

const NOT_CONNECTED = {
  kind: 'unreachable',
  code: 'UNAVAILABLE',
  message: 'not connected',
} as const;

export interface KeyReadPorts extends PickDeps<'clock' | 'placement' | 'peerOf'> {
  readonly keyGroups: boolean;
}

/** A key, and what each of its replicas holds. */
export interface KeyCopies {
  readonly key: Uint8Array;
  readonly partition: number;
  /** The replicas' responses, in the order in which placement ranks the replicas. */
  readonly copies: readonly ReplicaCopy[];
}

export interface CopyReadLimits {
  readonly deadlineMs: number;
  /** The timeout of each individual read. */
  readonly timeoutMs: number;
  readonly signal: AbortSignal;
}

/** Reads the headers of the keys from all their replicas, in batches, until done or aborted. */
export async function* readCopies(
  ports: KeyReadPorts,
  keys: readonly Uint8Array[],
  { deadlineMs, timeoutMs, signal }: CopyReadLimits,
): AsyncGenerator<KeyCopies, void, undefined> {
  for (let offset = 0; offset < keys.length && !signal.aborted; offset += READ_BATCH_KEYS) {
    const batch = keys.slice(offset, offset + READ_BATCH_KEYS);
    const batchDeadlineMs = Math.min(deadlineMs, ports.clock.monotonicMs() + timeoutMs);
    yield* await Promise.all(batch.map((key) => readKey(ports, key, batchDeadlineMs)));
  }
}

async function readKey(
  { placement, peerOf, keyGroups }: KeyReadPorts,
  key: Uint8Array,
  deadlineMs: number,
): Promise<KeyCopies> {
  const keyHash = hashKey(key, keyGroups);
  const partition = partitionOf(keyHash);
  const { version: placementVersion, members, preference } = placement();
  const call = { key, keyHash, deadlineMs, placementVersion };
  const read = async (node: string): Promise<ReplicaCopy> => {
    const peer = peerOf(node);
    return { node, response: peer ? await readFromPeer(peer, 'header', call) : NOT_CONNECTED };
  };
  // `preference` lists each partition's replicas, as indexes into `members`.
  const nodes = (preference[partition] as readonly number[]).map((index) => members[index]?.id);
  return { key, partition, copies: await Promise.all(nodes.map((id) => read(id as string))) };
}

/**
 * Returns whether the replicas disagree about the key.
 *
 * - A replica with no record agrees with a tombstone at or below its horizon, because it has
 *   dropped the same tombstone.
 * - A corrupt record counts as a difference.
 * - A replica that did not respond is ignored.
 */
export function copiesDiffer({ copies }: KeyCopies): boolean {
  // The header of the newest record that any replica has.
  let newest: Uint8Array | undefined;
  for (const { response } of copies) {
    if (response.kind !== 'found') continue;
    if (newest === undefined || compareRecords(response.header, newest) > 0)
      newest = response.header;
  }
  return copies.some(({ response }) => {
    if (response.kind === 'found')
      return compareRecords(response.header, newest as Uint8Array) !== 0;
    // Any other kind of response is a failure.
    if (response.kind !== 'absent') return response.code === 'RECORD_CORRUPT';
    if (newest === undefined) return false;
    return !(isDroppableTombstone(newest) && isAtOrBelow(newest, response.horizon ?? NO_HORIZON));
  });
}
