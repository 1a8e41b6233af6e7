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

/** The partitions that differ, each with the XOR of both digests, which any write changes. */
export type DifferingPartitions = ReadonlyMap<number, Uint8Array>;

/** Undefined if the dialogue has ended. */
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

function isUsable(dialogue: Dialogue, nodeId: string, reply: RpcReply<'digests'>): boolean {
  if (!reply.ready)
    dialogue.finish({ end: 'not-ready', reason: `${nodeId}: its trees are being rebuilt` });
  else if (reply.busy)
    dialogue.finish({ end: 'busy', reason: `${nodeId}: is comparing with another node` });
  return reply.ready && !reply.busy;
}

/**
 * The segments of a partition whose hash trees differ, in order. Undefined if the dialogue has
 * ended. `exact` compares whole digests; otherwise halves are compared first.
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
  const both = await dialogue.askBoth('segments', { from, partition, groups: NO_BYTES, wide });
  if (both === undefined) return undefined;
  const { own, theirs } = both;
  const width = digestBytes(wide);
  if (!dialogue.expectBytes(own.digests, theirs.digests, GROUPS * width)) return undefined;
  const groups = differingAt(own.digests, theirs.digests, width);
  // The partition differs, but none of its groups seems to. Either the halves are equal by chance,
  // or the difference is gone.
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
  // The group differs, but none of its segments seems to. Either the halves are equal by chance,
  // or the difference is gone.
  const hidden = await segmentsOfGroups(dialogue, partition, [...silent], true);
  return hidden === undefined ? undefined : [...segments, ...hidden].sort((a, b) => a - b);
}

/** The positions at which two equally long lists of digests differ. */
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
