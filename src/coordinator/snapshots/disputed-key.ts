import { NO_BYTES } from '../../core/bytes.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { toPartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { KvError } from '../../core/errors.js';
import { isIntact } from '../../core/records/record.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { isChangedAfter } from '../../core/scans/snapshot-time.js';
import {
  countSnapshotVotes,
  isBareVote,
  type SnapshotVote,
} from '../../core/scans/snapshot-vote.js';
import type { PeerState } from '../peers/peer-state.js';
import { routeOf } from '../peers/routes.js';
import { readKey } from '../reads/read-operation.js';
import type { SnapshotPageCall } from './snapshot-page-call.js';

const LINEARIZABLE = { level: 'LINEARIZABLE', zone: '', traceparent: NO_BYTES } as const;

/**
 * Returns the snapshot's record of a key on which a majority of the replicas differs, or undefined
 * if it has no value. Rejects with STALE if only a new snapshot can tell.
 */
export async function readDisputedKey(
  call: SnapshotPageCall,
  key: Uint8Array,
): Promise<Uint8Array | undefined> {
  const result = await pollReplicas(call, key);
  if (result !== 'undecided') return result;
  // The current value will do if it has not changed since the snapshot time.
  const { code, message, record } = await readKey(
    call.context,
    LINEARIZABLE,
    call.deadlineMs,
    key,
    NO_BYTES,
  );
  if (code !== undefined) throw new KvError(code, message);
  if (record !== undefined && !isChangedAfter(record, call.request.snapshotMs)) return record;
  throw new KvError('STALE', 'too few replicas agree on a key that changed at the snapshot time');
}

/** Asks all responsive replicas for their votes, and resolves as soon as those decide. */
function pollReplicas(
  call: SnapshotPageCall,
  key: Uint8Array,
): Promise<ReturnType<typeof countSnapshotVotes>> {
  const { keyGroups, clock } = call.context;
  const keyHash = hashKey(key, keyGroups);
  const { peers, quorum } = routeOf(call.table, keyHash);
  const nowMs = clock.monotonicMs();
  const responsive = peers.filter(
    (peer) => peer.unavailableReason(nowMs) === undefined && !peer.isSilentOrSuspected(nowMs),
  );
  const votes: SnapshotVote[] = [];
  return new Promise((resolve, reject) => {
    const polls = responsive.map(async (peer) => {
      votes.push(...(await requestVote(call, peer, key, keyHash)));
      const result = countSnapshotVotes(votes, quorum);
      if (result !== 'undecided') resolve(result);
    });
    Promise.all(polls).then(() => resolve('undecided'), reject);
  });
}

/** Returns the replica's vote, or none if it has failed or its record is damaged. */
async function requestVote(
  { context, table, request, deadlineMs }: SnapshotPageCall,
  state: PeerState,
  key: Uint8Array,
  keyHash: KeyHash,
): Promise<SnapshotVote[]> {
  const partitions = toPartitionSet([partitionOf(keyHash)]);
  // A page has its first entry even if that exceeds `maxBytes`.
  const range = { gte: key, lt: keyAfter(key), reverse: false, limit: 1, maxBytes: 1 };
  const source = { placementVersion: table.placement.version, snapshotMs: request.snapshotMs };
  const sentAtMs = context.clock.monotonicMs();
  state.recordCallSent(state.scans, sentAtMs, /* bytes */ 0);
  const page = await state.peer.scan(
    { ...range, ...source, partitions, whole: partitions, asDigest: false },
    deadlineMs,
  );
  state.recordResponse(state.scans, page, /* bytes */ 0, sentAtMs);
  if (page.kind !== 'page') return [];
  const record = page.entries[0]?.record;
  if (record !== undefined && !isIntact(keyHash, record)) return [];
  return page.corrupt.length === 0 || (record && isBareVote(record)) ? [record] : [];
}
