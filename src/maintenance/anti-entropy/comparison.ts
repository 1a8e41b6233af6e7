// Finds the keys on which two replicas differ, for anti-entropy and `kvctl verify`. It first
// compares the replicas' hash (Merkle) trees, whose levels are partitions, groups and segments (the
// leaves). It then lists the keys of the differing segments on both sides. It copies nothing
// itself.

import { hash32 } from '../../core/records/hash.js';
import { segmentOf } from '../../core/hash-tree.js';
import { compareKeys } from '../../core/scans/key-range.js';
import { partitionSetOf, type PartitionSet } from '../../core/cluster/partition-set.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import type { KeysReply } from '../../io/messages/peer-rpcs.js';
import type { Dialogue, UnreadableReplica } from './dialogue.js';
import { keyDifferences, type KeyDifferences, type ListedKeys } from './key-difference.js';
import { differingPartitions, differingSegments, type DifferingPartitions } from './tree-walk.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';
import { forEachAtOnce } from '../loop.js';
import { rebuildAdvice } from '../../core/rebuild-advice.js';

// The limits below apply to a nearby peer. They are multiplied by `pace.latencyScale`, which grows
// with the round-trip time (core/load/distance.ts).

/** The number of partitions whose hash trees are compared concurrently. Each takes little work. */
const LOOKS_AT_ONCE = 32;
/**
 * The number of partitions whose keys are compared concurrently. Each holds two lists of up to 256
 * KiB in memory.
 */
const PARTITIONS_AT_ONCE = 32;
/**
 * The limit while the node is serving requests. It is lower because listing keys reads both
 * replicas' disks.
 */
const BUSY_PARTITIONS_AT_ONCE = 1;
/**
 * The maximum number of segments in one request, so that other requests do not wait long behind it.
 */
const SEGMENTS_AT_ONCE = 128;

export interface ComparisonSettings {
  /**
   * Whether to compare only full digests. If false, half-length digests are sent where they are
   * likely to suffice. A difference that they hide is found by a later comparison.
   */
  readonly exact: boolean;
  /** Only differences that persist for this long are examined further. 0 means that all are. */
  readonly recheckMs: number;
  /** Called with the position of the peer's change buffer at the start, if the peer reports one. */
  readonly onPosition?: ((theirs: BufferPosition) => void) | undefined;
}

export interface ComparisonOptions extends ComparisonSettings {
  /** Called with the number of differing partitions, before their keys are compared. */
  readonly onPartitions?: (count: number) => void;
  /**
   * Called with the differences in a batch of segments. The next batch starts when this resolves.
   */
  readonly onDifferences: (partition: number, differences: KeyDifferences) => Promise<void>;
  /**
   * Called when part of a partition is skipped because a disk cannot be read. `reason` is
   * human-readable.
   */
  readonly onUnreadable: (partition: number, nodeId: string, reason: string) => void;
  /** Called when a partition has been compared as far as possible. */
  readonly onDone?: (partition: number) => void;
}

/**
 * Finds the keys on which two replicas differ. Starts with one digest of everything, and follows
 * differences down through partitions, groups and segments. Resolves when it has finished, or when
 * the session ends early.
 */
export async function compareReplicas(
  dialogue: Dialogue,
  partitions: PartitionSet,
  options: ComparisonOptions,
): Promise<void> {
  const first = await differingPartitions(dialogue, partitions, options.onPosition);
  if (first === undefined || first.size === 0) return;
  options.onPartitions?.(first.size);
  const segments = await segmentsOf(dialogue, [...first.keys()], options);
  if (segments.size > 0 && options.recheckMs > 0) await recheck(dialogue, first, segments, options);
  if (dialogue.over) return;
  options.onPartitions?.(segments.size);
  const atOnce = partitionsAtOnce(dialogue, segments);
  await forEachAtOnce([...segments], atOnce, async ([partition, differing]) => {
    await compareSegments(dialogue, partition, differing, options);
    if (!dialogue.over) options.onDone?.(partition);
  });
}

/** The segments that differ, by partition, in order. */
type DifferingSegments = Map<number, readonly number[]>;

/**
 * Returns how many partitions to compare concurrently. A longer round trip allows more, but only if
 * their key lists are short enough to fit in memory.
 */
function partitionsAtOnce({ pace }: Dialogue, segments: DifferingSegments): number {
  const longest = Math.max(...[...segments.values()].map(({ length }) => length));
  const fitting = PARTITIONS_AT_ONCE * Math.max(SEGMENTS_AT_ONCE / longest, 1);
  const wanted = (pace.busy ? BUSY_PARTITIONS_AT_ONCE : PARTITIONS_AT_ONCE) * pace.widening;
  return Math.min(wanted, fitting);
}

/** Returns the differing segments of each partition, omitting partitions that no longer differ. */
async function segmentsOf(
  dialogue: Dialogue,
  partitions: readonly number[],
  { exact }: ComparisonOptions,
): Promise<DifferingSegments> {
  const found: DifferingSegments = new Map();
  await forEachAtOnce(partitions, LOOKS_AT_ONCE * dialogue.pace.widening, async (partition) => {
    const segments = await differingSegments(dialogue, partition, exact);
    if (segments !== undefined && segments.length > 0) found.set(partition, segments);
  });
  return found;
}

/**
 * Waits, and then removes from `segments` whatever no longer differs, so that an in-flight write
 * costs only an in-memory tree comparison. If a partition differs in exactly the same way as
 * before, nothing was written to it, and its tree is not compared again.
 */
async function recheck(
  dialogue: Dialogue,
  first: DifferingPartitions,
  segments: DifferingSegments,
  options: ComparisonOptions,
): Promise<void> {
  await dialogue.wait(options.recheckMs);
  const second = await differingPartitions(dialogue, partitionSetOf([...segments.keys()]));
  if (second === undefined) return;
  const moving: number[] = [];
  for (const partition of segments.keys()) {
    const now = second.get(partition);
    if (now === undefined) segments.delete(partition);
    else if (compareKeys(now, first.get(partition) as Uint8Array) !== 0) moving.push(partition);
  }
  const again = await segmentsOf(dialogue, moving, options);
  for (const partition of moving) {
    const now = new Set(again.get(partition));
    const still = (segments.get(partition) ?? []).filter((segment) => now.has(segment));
    if (still.length > 0) segments.set(partition, still);
    else segments.delete(partition);
  }
}

/**
 * Lists the keys of the given segments on both replicas, in batches, and reports the differences.
 */
async function compareSegments(
  dialogue: Dialogue,
  partition: number,
  segments: readonly number[],
  { onDifferences, onUnreadable }: ComparisonOptions,
): Promise<void> {
  const { from, pace } = dialogue;
  for (let at = 0; at < segments.length;) {
    const asked = segments.slice(at, at + SEGMENTS_AT_ONCE * (pace.busy ? 1 : pace.widening));
    const both = await dialogue.listBoth({ from, partition, segments: asked });
    if (both === undefined) return;
    if ('nodeId' in both) {
      onUnreadable(partition, both.nodeId, describeUnreadable(partition, both));
      return;
    }
    const { own, theirs } = both;
    if (!isSound(own, asked.length) || !isSound(theirs, asked.length)) {
      const { nodeId } = isSound(own, asked.length) ? dialogue.peer : dialogue.self;
      const reason = `${nodeId}: sent a list of keys that is malformed`;
      dialogue.finish({ end: 'failed', reason });
      return;
    }
    // A replica may list only the first few of the requested segments.
    const listed = Math.min(own.listed, theirs.listed);
    at += listed;
    const compared = new Set(asked.slice(0, listed));
    await onDifferences(partition, keyDifferences(clip(own, compared), clip(theirs, compared)));
  }
}

function describeUnreadable(partition: number, { nodeId, message }: UnreadableReplica): string {
  return (
    `${nodeId}: its keys of partition ${partition} cannot be read (${message}); ` +
    `if this continues, and ${rebuildAdvice(nodeId)}`
  );
}

/** Removes the keys of segments that the other side has not listed yet. */
function clip(reply: KeysReply, segments: ReadonlySet<number>): ListedKeys {
  if (reply.listed === segments.size) return reply;
  const isCompared = (key: Uint8Array): boolean => segments.has(segmentOf(hash32(key)));
  return {
    keys: reply.keys.filter(isCompared),
    headers: reply.headers.filter((_, i) => isCompared(reply.keys[i] as Uint8Array)),
    corrupt: reply.corrupt.filter(isCompared),
    committed: reply.committed,
  };
}

function isSound(reply: KeysReply, asked: number): boolean {
  return (
    reply.listed >= 1 &&
    reply.listed <= asked &&
    reply.keys.length === reply.headers.length &&
    reply.headers.every((header) => header.length === HEADER_BYTES)
  );
}
