// Walks down the hash (Merkle) trees of two replicas to locate their differences, for
// comparison.ts. A partition's tree has two levels below its root: groups, and segments, which are
// the leaves.
//
// To save bandwidth, groups and segments can be compared by half-length digests. `wide` requests
// full digests instead.

import { NO_BYTES } from '../../core/bytes.js';
import {
  combineDigests,
  GROUPS,
  digestBytes,
  SEGMENTS_PER_GROUP,
  TREE_DIGEST_BYTES,
} from '../../core/hash-tree.js';
import { partitionsIn, type PartitionSet } from '../../core/cluster/partition-set.js';
import { compareBytesAt } from '../../core/records/version.js';
import type { RpcReply } from '../../io/messages/peer-rpcs.js';
import type { Dialogue } from './dialogue.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';

const NO_DIGEST = new Uint8Array(TREE_DIGEST_BYTES);

/**
 * Maps each differing partition to the XOR of its two root digests, which changes with any write.
 */
export type DifferingPartitions = ReadonlyMap<number, Uint8Array>;

/**
 * Returns the partitions whose root digests differ, or undefined if the session has ended. The peer
 * is sent one combined digest, and returns its per-partition digests only if that does not match.
 * `onPosition` receives the position of the peer's change buffer, which watches need.
 */
export async function differingPartitions(
  dialogue: Dialogue,
  partitions: PartitionSet,
  onPosition?: (theirs: BufferPosition) => void,
): Promise<DifferingPartitions | undefined> {
  const { from, takes } = dialogue;
  // An all-zero digest never matches, so the replica returns all its digests.
  const own = await dialogue.askSelf('digests', { from, partitions, combined: NO_DIGEST, takes });
  if (own === undefined || !isUsable(dialogue, dialogue.self.nodeId, own)) return undefined;
  const combined = combineDigests(partitions, own.digests);
  const request = { from, partitions, combined, takes, ...(onPosition && { watched: true }) };
  const theirs = await dialogue.askPeer('digests', request);
  if (theirs === undefined || !isUsable(dialogue, dialogue.peer.nodeId, theirs)) return undefined;
  if (theirs.changes !== undefined) onPosition?.(theirs.changes);
  const differing = new Map<number, Uint8Array>();
  if (theirs.equal) return differing;
  if (!dialogue.expectBytes(own.digests, theirs.digests, own.digests.length)) return undefined;
  for (const [i, partition] of partitionsIn(partitions).entries()) {
    const at = i * TREE_DIGEST_BYTES;
    if (compareBytesAt(own.digests, at, theirs.digests, at, TREE_DIGEST_BYTES) !== 0) {
      differing.set(partition, xorAt(own.digests, theirs.digests, at));
    }
  }
  return differing;
}

/** Returns whether the replica can take part in a comparison now. If not, ends the session. */
function isUsable(dialogue: Dialogue, nodeId: string, reply: RpcReply<'digests'>): boolean {
  if (!reply.ready)
    dialogue.finish({ end: 'not-ready', reason: `${nodeId}: its trees are being rebuilt` });
  else if (reply.busy)
    dialogue.finish({ end: 'busy', reason: `${nodeId}: is comparing with another node` });
  return reply.ready && !reply.busy;
}

/**
 * Returns the differing segments of a partition in order, or undefined if the session has ended. If
 * `exact` is false, half-length digests are compared first.
 */
export async function differingSegments(
  dialogue: Dialogue,
  partition: number,
  exact: boolean,
): Promise<readonly number[] | undefined> {
  const groups = await differingGroups(dialogue, partition, exact);
  if (groups === undefined || groups.length === 0) return groups;
  return segmentsOfGroups(dialogue, partition, groups, exact);
}

async function differingGroups(
  dialogue: Dialogue,
  partition: number,
  wide: boolean,
): Promise<readonly number[] | undefined> {
  const { from } = dialogue;
  // An empty `groups` list requests the digests of the groups themselves.
  const both = await dialogue.askBoth('segments', { from, partition, groups: NO_BYTES, wide });
  if (both === undefined) return undefined;
  const { own, theirs } = both;
  const width = digestBytes(wide);
  if (!dialogue.expectBytes(own.digests, theirs.digests, GROUPS * width)) return undefined;
  const groups = differingAt(own.digests, theirs.digests, width);
  // If the partition differs but none of its groups does, either the half-length digests collided
  // or the difference is gone. Full digests tell which.
  return groups.length > 0 || wide ? groups : differingGroups(dialogue, partition, true);
}

async function segmentsOfGroups(
  dialogue: Dialogue,
  partition: number,
  groups: readonly number[],
  wide: boolean,
): Promise<number[] | undefined> {
  const { from } = dialogue;
  const request = { from, partition, groups: Uint8Array.from(groups), wide };
  const both = await dialogue.askBoth('segments', request);
  if (both === undefined) return undefined;
  const width = digestBytes(wide);
  const length = groups.length * SEGMENTS_PER_GROUP * width;
  if (!dialogue.expectBytes(both.own.digests, both.theirs.digests, length)) return undefined;
  const segments: number[] = [];
  const silent = new Set(groups);
  for (const index of differingAt(both.own.digests, both.theirs.digests, width)) {
    const group = groups[Math.floor(index / SEGMENTS_PER_GROUP)] as number;
    silent.delete(group);
    segments.push(group * SEGMENTS_PER_GROUP + (index % SEGMENTS_PER_GROUP));
  }
  if (wide || silent.size === 0) return segments;
  // Some groups differ although none of their segments does. Either the half-length digests
  // collided or the difference is gone. Full digests tell which.
  const hidden = await segmentsOfGroups(dialogue, partition, [...silent], true);
  return hidden === undefined ? undefined : [...segments, ...hidden].sort((a, b) => a - b);
}

/** Returns the indexes at which two equally long arrays of `width`-byte digests differ. */
function differingAt(own: Uint8Array, theirs: Uint8Array, width: number): number[] {
  const differing: number[] = [];
  for (let at = 0; at < own.length; at += width) {
    if (compareBytesAt(own, at, theirs, at, width) !== 0) differing.push(at / width);
  }
  return differing;
}

function xorAt(own: Uint8Array, theirs: Uint8Array, at: number): Uint8Array {
  return NO_DIGEST.map((_, i) => (own[at + i] as number) ^ (theirs[at + i] as number));
}
