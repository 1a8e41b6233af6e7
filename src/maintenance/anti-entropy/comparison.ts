// Finds the keys on which two replicas differ, for anti-entropy and `kvctl verify`. It copies
// nothing itself. Each replica has a hash (Merkle) tree, whose levels are partitions, groups and
// segments (the leaves). `compareReplicas` takes four steps:
//
// 1. `findDifferingPartitions` compares the partitions' root digests.
// 2. `findSegmentsByPartition` descends to the segments that differ.
// 3. `dropConvergedSegments` waits and compares again, to ignore writes that were in flight.
// 4. `compareSegments` lists the remaining segments' keys on both sides, and reports differences.

import { hash32 } from '../../core/records/hash.js';
import { segmentOf } from '../../core/hash-tree.js';
import { compareKeys } from '../../core/scans/key-range.js';
import { toPartitionSet, type PartitionSet } from '../../core/cluster/partition-set.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import type { KeysResponse } from '../../io/messages/peer-rpcs.js';
import type { ComparisonSession, UnreadableReplica } from './comparison-session.js';
import { findKeyDifferences, type KeyDifferences, type ListedKeys } from './key-difference.js';
import {
  findDifferingPartitions,
  findDifferingSegments,
  type DifferingPartitions,
} from './tree-walk.js';
import type { BufferPosition } from '../../core/watch/resume-token.js';
import { forEachConcurrently } from '../loop.js';
import { formatRebuildAdvice } from '../../core/rebuild-advice.js';

// The limits below apply to a nearby peer. They are multiplied by `pace.latencyScale`, which grows
// with the round-trip time (core/load/round-trip-scale.ts).

/** The number of partitions whose hash trees are compared concurrently. Each takes little work. */
const MAX_CONCURRENT_TREES = 32;
/**
 * The number of partitions whose keys are compared concurrently. Each holds two lists of up to 256
 * KiB in memory.
 */
const MAX_CONCURRENT_PARTITIONS = 32;
/**
 * The limit while the node is serving requests. It is lower because listing keys reads both
 * replicas' disks.
 */
const BUSY_CONCURRENT_PARTITIONS = 1;
/**
 * The maximum number of segments in one request, so that other requests do not wait long behind it.
 */
const MAX_SEGMENTS_PER_REQUEST = 128;

export interface ComparisonSettings {
  /**
   * Whether to compare only full digests. If false, half-length digests are sent where they are
   * likely to suffice. A difference that they hide is found by a later comparison.
   */
  readonly exact: boolean;
  /**
   * The delay after which the trees are compared a second time. Only segments that differ both
   * times have their keys listed. 0 skips the second comparison.
   */
  readonly recheckMs: number;
  /**
   * Called at the start with the peer's position in its change buffer, if it reports one. Watches
   * need that position to fail over to the peer.
   */
  readonly onPeerBufferPosition?: ((theirs: BufferPosition) => void) | undefined;
}

export interface ComparisonOptions extends ComparisonSettings {
  /**
   * Called with the number of differing partitions before their keys are compared, and again once
   * their trees have narrowed that number down.
   */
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
 * Runs one comparison. `session` calls both replicas, and its `pace` tells the current load and
 * latency. Resolves when the comparison has finished, or when the session ends early.
 */
export async function compareReplicas(
  session: ComparisonSession,
  partitions: PartitionSet,
  options: ComparisonOptions,
): Promise<void> {
  const rootDifferences = await findDifferingPartitions(
    session,
    partitions,
    options.onPeerBufferPosition,
  );
  if (rootDifferences === undefined || rootDifferences.size === 0) return;
  options.onPartitions?.(rootDifferences.size);
  const segments = await findSegmentsByPartition(session, [...rootDifferences.keys()], options);
  if (segments.size > 0 && options.recheckMs > 0)
    await dropConvergedSegments(session, rootDifferences, segments, options);
  if (session.hasEnded) return;
  options.onPartitions?.(segments.size);
  const concurrency = computePartitionConcurrency(session, segments);
  await forEachConcurrently([...segments], concurrency, async ([partition, differing]) => {
    await compareSegments(session, partition, differing, options);
    if (!session.hasEnded) options.onDone?.(partition);
  });
}

/** The segments that differ, by partition, in order. */
type DifferingSegments = Map<number, readonly number[]>;

/**
 * Returns how many partitions to compare concurrently. A longer round trip allows more, but only if
 * their key lists are short enough to fit in memory.
 */
function computePartitionConcurrency(
  { pace }: ComparisonSession,
  segments: DifferingSegments,
): number {
  const maxSegments = Math.max(...[...segments.values()].map(({ length }) => length));
  // The memory budget is `MAX_CONCURRENT_PARTITIONS` full requests. If no partition needs more than
  // a quarter of a request, for example, four times as many fit.
  const memoryLimit =
    MAX_CONCURRENT_PARTITIONS * Math.max(MAX_SEGMENTS_PER_REQUEST / maxSegments, 1);
  const wanted =
    (pace.busy ? BUSY_CONCURRENT_PARTITIONS : MAX_CONCURRENT_PARTITIONS) * pace.latencyScale;
  return Math.min(wanted, memoryLimit);
}

/** Returns the differing segments of each partition, omitting partitions that no longer differ. */
async function findSegmentsByPartition(
  session: ComparisonSession,
  partitions: readonly number[],
  { exact }: ComparisonOptions,
): Promise<DifferingSegments> {
  const found: DifferingSegments = new Map();
  await forEachConcurrently(
    partitions,
    MAX_CONCURRENT_TREES * session.pace.latencyScale,
    async (partition) => {
      const segments = await findDifferingSegments(session, partition, exact);
      if (segments !== undefined && segments.length > 0) found.set(partition, segments);
    },
  );
  return found;
}

/**
 * Waits, and then removes from `segments` those that no longer differ. A write that had reached
 * only one replica then causes no listing of keys.
 *
 * `digestsBefore` maps each partition to the XOR of its two root digests before the wait. If the
 * XOR is unchanged, the replicas still differ in the same way, so the trees are not compared again.
 */
async function dropConvergedSegments(
  session: ComparisonSession,
  digestsBefore: DifferingPartitions,
  segments: DifferingSegments,
  options: ComparisonOptions,
): Promise<void> {
  await session.wait(options.recheckMs);
  const digestsAfter = await findDifferingPartitions(session, toPartitionSet([...segments.keys()]));
  if (digestsAfter === undefined) return;
  const changedPartitions: number[] = [];
  for (const partition of segments.keys()) {
    const digest = digestsAfter.get(partition);
    if (digest === undefined) segments.delete(partition);
    else if (compareKeys(digest, digestsBefore.get(partition) as Uint8Array) !== 0)
      changedPartitions.push(partition);
  }
  const rechecked = await findSegmentsByPartition(session, changedPartitions, options);
  for (const partition of changedPartitions) {
    const differingNow = new Set(rechecked.get(partition));
    const stillDiffering = (segments.get(partition) ?? []).filter((segment) =>
      differingNow.has(segment),
    );
    if (stillDiffering.length > 0) segments.set(partition, stillDiffering);
    else segments.delete(partition);
  }
}

/**
 * Lists the keys of the given segments on both replicas, in batches, and reports the differences.
 */
async function compareSegments(
  session: ComparisonSession,
  partition: number,
  segments: readonly number[],
  { onDifferences, onUnreadable }: ComparisonOptions,
): Promise<void> {
  const { from, pace } = session;
  for (let offset = 0; offset < segments.length;) {
    const requested = segments.slice(
      offset,
      offset + MAX_SEGMENTS_PER_REQUEST * (pace.busy ? 1 : pace.latencyScale),
    );
    const both = await session.listBoth({ from, partition, segments: requested });
    if (both === undefined) return;
    // Only an `UnreadableReplica` has a `nodeId`.
    if ('nodeId' in both) {
      onUnreadable(partition, both.nodeId, describeUnreadable(partition, both));
      return;
    }
    const { own, theirs } = both;
    if (!isWellFormed(own, requested.length) || !isWellFormed(theirs, requested.length)) {
      const { nodeId } = isWellFormed(own, requested.length) ? session.peer : session.self;
      const reason = `${nodeId}: sent a malformed list of keys`;
      session.finish({ end: 'failed', reason });
      return;
    }
    // A replica may list only the first few of the requested segments. Its `listed` says how many.
    const listed = Math.min(own.listed, theirs.listed);
    offset += listed;
    const compared = new Set(requested.slice(0, listed));
    await onDifferences(
      partition,
      findKeyDifferences(
        restrictToSegments(own, compared),
        restrictToSegments(theirs, compared),
        session.options.keyGroups,
      ),
    );
  }
}

function describeUnreadable(partition: number, { nodeId, message }: UnreadableReplica): string {
  return (
    `${nodeId}: its keys of partition ${partition} cannot be read (${message}); ` +
    `if this continues, and ${formatRebuildAdvice(nodeId)}`
  );
}

/** Keeps only the keys of `segments`, which are those that both replicas have listed. */
function restrictToSegments(response: KeysResponse, segments: ReadonlySet<number>): ListedKeys {
  if (response.listed === segments.size) return response;
  const isCompared = (key: Uint8Array): boolean => segments.has(segmentOf(hash32(key)));
  return {
    keys: response.keys.filter(isCompared),
    headers: response.headers.filter((_, i) => isCompared(response.keys[i] as Uint8Array)),
    corrupt: response.corrupt.filter(isCompared),
    committed: response.committed,
  };
}

function isWellFormed(response: KeysResponse, requested: number): boolean {
  return (
    response.listed >= 1 &&
    response.listed <= requested &&
    response.keys.length === response.headers.length &&
    response.headers.every((header) => header.length === HEADER_BYTES)
  );
}
