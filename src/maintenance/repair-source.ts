// Reads one key's record and Paxos promise from another replica, so that a damaged local record can
// be replaced (record-repair.ts). The record may be in doubt there, in which case that replica
// refuses normal reads of the key.

import { toPartitionSet } from '../core/cluster/partition-set.js';
import { partitionOf } from '../core/cluster/placement.js';
import { isIntact, headerOf } from '../core/records/record.js';
import { compareKeys, keyAfter } from '../core/scans/key-range.js';
import type { RpcRequest } from '../io/messages/peer-rpcs.js';
import {
  isReplicaFailure,
  readFromPeer,
  type Peer,
  type ReadResponse,
  type ReplicaFailure,
} from '../io/messages/peer.js';
import { CORRUPT } from '../replica/failure.js';
import type { KeyHash } from '../core/cluster/key-groups.js';
import type { PickDeps } from './maintenance-deps.js';

const READ_TIMEOUT_MS = 2_000;

/** Another replica's state for a key. */
interface ReplicaKeyState {
  /** Distinguishes a successful result from a `ReplicaFailure`. */
  readonly kind: 'heard';
  readonly nodeId: string;
  /** The result of the read. It is never a failure, and any record in it is intact. */
  readonly response: ReadResponse;
  /** A ballot that the replica has promised, and for which it has not accepted a record yet. */
  readonly promised: Uint8Array | undefined;
}

/** Reads a key's promise and record from one replica, even if the record is in doubt. */
export async function fetchKeyState(
  peer: Peer,
  key: Uint8Array,
  keyHash: KeyHash,
  { clock, placement }: PickDeps<'clock' | 'placement'>,
): Promise<ReplicaKeyState | ReplicaFailure> {
  const deadlineMs = clock.monotonicMs() + READ_TIMEOUT_MS;
  // Read the promise before the record. In the opposite order, the replica could accept a new
  // record and release its promise between the two reads, and both would be missed.
  let promised = await fetchPromise(peer, key, keyHash, deadlineMs, placement().version);
  // Only a failure has a `code`.
  if (promised !== undefined && 'code' in promised) return promised;
  const placementVersion = placement().version;
  let response = await readFromPeer(peer, 'record', { key, keyHash, deadlineMs, placementVersion });
  if (isReplicaFailure(response) && response.promised !== undefined) {
    // A refusal that names a promised ballot means that the record is in doubt. Only a scan returns
    // it.
    promised = Uint8Array.from(response.promised);
    response = await readStoredRecord(peer, key, keyHash, placement().version, deadlineMs);
  }
  if (isUsableResponse(response, keyHash))
    return { kind: 'heard', nodeId: peer.nodeId, response, promised };
  return isReplicaFailure(response) ? response : CORRUPT;
}

/** Returns the ballot that the replica has promised for the key, or undefined if there is none. */
async function fetchPromise(
  peer: Peer,
  key: Uint8Array,
  keyHash: KeyHash,
  deadlineMs: number,
  placementVersion: number,
): Promise<Uint8Array | undefined | ReplicaFailure> {
  const partitions = toPartitionSet([partitionOf(keyHash)]);
  // The RPC lists only the promises strictly after a given key, a page at a time. So start just
  // before the key, at the key without its last byte, and page forward until the key is reached.
  let after: Uint8Array | undefined = key.subarray(0, -1);
  while (after !== undefined) {
    const request: RpcRequest<'promises'> = { partitions, after, placementVersion };
    const response = await peer.callRpc('promises', request, deadlineMs);
    if (isReplicaFailure(response)) return response;
    const index = response.keys.findIndex((one) => compareKeys(one, key) >= 0);
    if (index !== -1) {
      return compareKeys(response.keys[index] as Uint8Array, key) === 0
        ? response.ballots[index]
        : undefined;
    }
    after = response.more ? response.keys.at(-1) : undefined;
  }
  return undefined;
}

/** Whether the read succeeded, and any record that it returned is intact. */
export function isUsableResponse(response: ReadResponse, keyHash: KeyHash): boolean {
  if (isReplicaFailure(response)) return false;
  return (
    response.kind === 'absent' ||
    (response.record !== undefined && isIntact(keyHash, response.record))
  );
}

/**
 * Reads a record that may be in doubt (replica/paxos/promised-ballots.ts). It uses a single-key
 * scan, because a replica refuses normal reads of such a record.
 */
export async function readStoredRecord(
  peer: Peer,
  key: Uint8Array,
  keyHash: KeyHash,
  placementVersion: number,
  deadlineMs: number,
): Promise<ReadResponse> {
  const partitions = toPartitionSet([partitionOf(keyHash)]);
  // The range holds only the key. A scan returns its first entry even if it exceeds `maxBytes`.
  const range = { gte: key, lt: keyAfter(key), reverse: false, limit: 1, maxBytes: 1 };
  const page = await peer.scan(
    // `whole` selects the partitions for which full records are returned, including their values.
    { ...range, partitions, whole: partitions, asDigest: false, placementVersion },
    deadlineMs,
  );
  if (isReplicaFailure(page)) return page;
  const record = page.entries[0]?.record;
  if (record === undefined) return page.corrupt.length > 0 ? CORRUPT : { kind: 'absent' };
  return isIntact(keyHash, record) ? { kind: 'found', header: headerOf(record), record } : CORRUPT;
}
