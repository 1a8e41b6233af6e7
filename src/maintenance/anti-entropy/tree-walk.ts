// Walks down the hash (Merkle) trees of two replicas to locate their differences. Each partition
// has a tree of three levels: the root, groups, and segments (the leaves). comparison.ts calls:
//
// 1. `findDifferingPartitions`, which compares the roots.
// 2. `findDifferingSegments` for each such partition, which compares groups and then segments.
//
// A *session* sends the requests to the local replica and the peer. After a failure or timeout, the
// session ends, and these functions return undefined.
//
// To save bandwidth, groups and segments can be compared by half-length digests. The request field
// `wide` asks for full digests instead.

import { NO_BYTES } from '../../core/bytes.js';
import {
  combineDigests,
  GROUPS,
  digestBytes,
  SEGMENTS_PER_GROUP,
  TREE_DIGEST_BYTES,
} from '../../core/hash-tree.js';
import { listPartitions, type PartitionSet } from '../../core/cluster/partition-set.js';
import { compareBytesAt } from '../../core/records/version.js';
import type { RpcResponse } from '../../io/messages/peer-rpcs.js';
import type { ComparisonSession } from './comparison-session.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';

const ZERO_DIGEST = new Uint8Array(TREE_DIGEST_BYTES);

/**
 * Maps each differing partition to the XOR of its two root digests, which changes whenever the
 * difference between the replicas does.
 */
export type DifferingPartitions = ReadonlyMap<number, Uint8Array>;

/**
 * Returns the partitions whose root digests differ, or undefined if the session has ended. The peer
 * is sent one combined digest, and returns its per-partition digests only if that does not match.
 *
 * `onPosition` receives the peer's position in its change buffer, which a watch needs in order to
 * fail over to that peer.
 */
export async function findDifferingPartitions(
  session: ComparisonSession,
  partitions: PartitionSet,
  onPosition?: (theirs: BufferPosition) => void,
): Promise<DifferingPartitions | undefined> {
  // Every request names its sender (`from`). With `onlyPulls`, a replica responds even while it is
  // comparing with another node.
  const { from, onlyPulls } = session;
  // An all-zero digest never matches, so the replica returns all its digests.
  const own = await session.callSelf('digests', {
    from,
    partitions,
    combined: ZERO_DIGEST,
    onlyPulls,
  });
  if (own === undefined || !continueIfAvailable(session, session.self.nodeId, own))
    return undefined;
  const combined = combineDigests(partitions, own.digests);
  // `watched` asks the peer to include its buffer position, as `changes`.
  const request = { from, partitions, combined, onlyPulls, ...(onPosition && { watched: true }) };
  const theirs = await session.callPeer('digests', request);
  if (theirs === undefined || !continueIfAvailable(session, session.peer.nodeId, theirs))
    return undefined;
  if (theirs.changes !== undefined) onPosition?.(theirs.changes);
  const differing = new Map<number, Uint8Array>();
  if (theirs.equal) return differing;
  // `expectBytes` ends the session if either response has the wrong length.
  if (!session.expectBytes(own.digests, theirs.digests, own.digests.length)) return undefined;
  for (const [i, partition] of listPartitions(partitions).entries()) {
    const offset = i * TREE_DIGEST_BYTES;
    if (compareBytesAt(own.digests, offset, theirs.digests, offset, TREE_DIGEST_BYTES) !== 0) {
      differing.set(partition, xorDigestsAt(own.digests, theirs.digests, offset));
    }
  }
  return differing;
}

/** Returns whether the replica can take part in a comparison now. If not, ends the session. */
function continueIfAvailable(
  session: ComparisonSession,
  nodeId: string,
  response: RpcResponse<'digests'>,
): boolean {
  if (!response.ready)
    session.finish({ end: 'not-ready', reason: `${nodeId}: its trees are being rebuilt` });
  else if (response.busy)
    session.finish({ end: 'busy', reason: `${nodeId}: is comparing with another node` });
  return response.ready && !response.busy;
}

/**
 * Returns the differing segments of a partition in order, or undefined if the session has ended.
 * Unless `exact` is set, half-length digests are compared first.
 */
export async function findDifferingSegments(
  session: ComparisonSession,
  partition: number,
  exact: boolean,
): Promise<readonly number[] | undefined> {
  const groups = await findDifferingGroups(session, partition, exact);
  if (groups === undefined || groups.length === 0) return groups;
  return findSegmentsInGroups(session, partition, groups, exact);
}

async function findDifferingGroups(
  session: ComparisonSession,
  partition: number,
  wide: boolean,
): Promise<readonly number[] | undefined> {
  const { from } = session;
  // An empty `groups` list requests the digests of the groups themselves.
  const both = await session.callBoth('segments', { from, partition, groups: NO_BYTES, wide });
  if (both === undefined) return undefined;
  const { own, theirs } = both;
  const width = digestBytes(wide);
  if (!session.expectBytes(own.digests, theirs.digests, GROUPS * width)) return undefined;
  const groups = findDifferingIndexes(own.digests, theirs.digests, width);
  // If the partition differs but none of its groups does, either the half-length digests collided
  // or the difference is gone. Full digests tell which.
  return groups.length > 0 || wide
    ? groups
    : findDifferingGroups(session, partition, /* wide */ true);
}

async function findSegmentsInGroups(
  session: ComparisonSession,
  partition: number,
  groups: readonly number[],
  wide: boolean,
): Promise<number[] | undefined> {
  const { from } = session;
  const request = { from, partition, groups: Uint8Array.from(groups), wide };
  const both = await session.callBoth('segments', request);
  if (both === undefined) return undefined;
  const width = digestBytes(wide);
  const length = groups.length * SEGMENTS_PER_GROUP * width;
  if (!session.expectBytes(both.own.digests, both.theirs.digests, length)) return undefined;
  const segments: number[] = [];
  const unexplainedGroups = new Set(groups);
  // The digests are those of all segments of `groups[0]`, then of `groups[1]`, and so on.
  for (const index of findDifferingIndexes(both.own.digests, both.theirs.digests, width)) {
    const group = groups[Math.floor(index / SEGMENTS_PER_GROUP)] as number;
    unexplainedGroups.delete(group);
    segments.push(group * SEGMENTS_PER_GROUP + (index % SEGMENTS_PER_GROUP));
  }
  if (wide || unexplainedGroups.size === 0) return segments;
  // Some groups differ although none of their segments does. Either the half-length digests
  // collided or the difference is gone. Full digests tell which.
  const missedSegments = await findSegmentsInGroups(
    session,
    partition,
    [...unexplainedGroups],
    /* wide */ true,
  );
  return missedSegments === undefined
    ? undefined
    : [...segments, ...missedSegments].sort((a, b) => a - b);
}

/** Returns the indexes at which two equally long arrays of `width`-byte digests differ. */
function findDifferingIndexes(own: Uint8Array, theirs: Uint8Array, width: number): number[] {
  const differing: number[] = [];
  for (let offset = 0; offset < own.length; offset += width) {
    if (compareBytesAt(own, offset, theirs, offset, width) !== 0) differing.push(offset / width);
  }
  return differing;
}

function xorDigestsAt(own: Uint8Array, theirs: Uint8Array, offset: number): Uint8Array {
  return ZERO_DIGEST.map((_, i) => (own[offset + i] as number) ^ (theirs[offset + i] as number));
}
