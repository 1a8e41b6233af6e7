// Decides when a replica has copied a partition from enough other nodes (its sources) to be sure of
// having every acknowledged write. A replica copies when a membership change assigns it a
// partition, or after it has lost its data. "Former" replicas are those from before the change.
//
// - `isFilled` decides when the replica may serve the partition.
// - `isSynced` decides when the membership change may end.

import type { Member } from '../cluster/placement.js';
import { invariant } from '../invariant.js';
import type { Layout } from './layout.js';
import { blockingCount, idsOf } from './member-list.js';
import type { PartitionState } from './partition-states.js';

/** A replica's progress in copying one partition from the other replicas. */
export interface SourceProgress {
  /** The current member list, and the replicas that it assigns to each partition. */
  readonly layout: Layout;
  readonly partition: number;
  /** The replica that is copying. */
  readonly nodeId: string;
  /**
   * Whether this replica has copied the given node's data, after that node had stored the current
   * member list.
   */
  readonly hasCopiedFrom: (nodeId: string) => boolean;
  /**
   * Returns the partition's state on the given node under this list, or undefined if it has not
   * reported one. The states that matter here are `arriving` (a new replica that is still copying),
   * `left` (a former replica) and `none` (a node without the partition).
   */
  readonly stateOf: (nodeId: string) => PartitionState | undefined;
}

/**
 * Lists the other nodes that may have records of the partition. `layout.has` excludes nodes that no
 * longer take part in the cluster.
 */
export function listSources(layout: Layout, partition: number, nodeId: string): string[] {
  const ids = idsOf([...layout.formerReplicasOf(partition), ...layout.replicasOf(partition)]);
  return [...new Set(ids)].filter((id) => id !== nodeId && layout.has(id));
}

/** Whether the replica has copied everything that it needs to serve the partition. */
export function isFilled(progress: SourceProgress): boolean {
  const state = progress.stateOf(progress.nodeId);
  if (!hasWritesFromBeforeChange(progress)) return false;
  // In these two states, the replica has never served the partition under the current list, so it
  // has acknowledged no writes under that list.
  if (state === 'arriving' || state === 'left') return true;
  return hasWritesUnderCurrentList(progress);
}

/** Whether the replica has everything that any former replica had, so that the change may end. */
export function isSynced(progress: SourceProgress): boolean {
  const { layout, partition, nodeId, hasCopiedFrom } = progress;
  invariant(layout.isMoving(partition), 'a partition would count as synced with no former replica');
  const former = idsOf(layout.formerReplicasOf(partition));
  const hasDataOf = (id: string): boolean => id === nodeId || hasCopiedFrom(id);
  return (
    overlapsMajorities(former, (id) => layout.has(id), hasDataOf) &&
    former.every((id) => hasDataOf(id) || !mustCopyFrom(progress, id))
  );
}

/**
 * Whether the replica has all writes that were acknowledged before the change. What it must have
 * copied depends on the level at which they were written:
 *
 * - QUORUM: at least one node of every majority, regardless of which nodes were declared dead.
 * - LOCAL_QUORUM: the same, within its zone.
 * - ONE: every replica that is leaving, because each may hold the only copy.
 */
function hasWritesFromBeforeChange(progress: SourceProgress): boolean {
  const { layout, partition, nodeId, hasCopiedFrom } = progress;
  const former = layout.formerReplicasOf(partition);
  const current = idsOf(layout.replicasOf(partition));
  const leaving = idsOf(former).filter((id) => id !== nodeId && !current.includes(id));
  return (
    hasCopiedEnoughReplicas(progress, former, hasCopiedFrom) &&
    leaving.every((id) => hasCopiedFrom(id) || !mustCopyFrom(progress, id))
  );
}

/**
 * Whether a replica that lost its data has regained all writes that it may have acknowledged under
 * the current list.
 */
function hasWritesUnderCurrentList(progress: SourceProgress): boolean {
  const { layout, partition, hasCopiedFrom, stateOf } = progress;
  return hasCopiedEnoughReplicas(
    progress,
    layout.replicasOf(partition),
    // An `arriving` replica has never served the partition, so it has no such writes and counts as
    // copied. Otherwise, two replicas could wait for each other.
    (id) => hasCopiedFrom(id) || stateOf(id) === 'arriving',
  );
}

/**
 * Whether the copied nodes overlap every majority of `replicas`, both overall and in this node's
 * zone.
 */
function hasCopiedEnoughReplicas(
  progress: SourceProgress,
  replicas: readonly Member[],
  isCopied: (id: string) => boolean,
): boolean {
  const { layout, nodeId } = progress;
  const ownZone = layout.nodes.find(({ id }) => id === nodeId)?.zone;
  const sameZoneIds = idsOf(replicas.filter(({ zone }) => zone === ownZone));
  return (
    overlapsMajorities(idsOf(replicas), (id) => id !== nodeId && layout.has(id), isCopied) &&
    overlapsMajorities(sameZoneIds, (id) => id !== nodeId && mustCopyFrom(progress, id), isCopied)
  );
}

/**
 * Whether the copied nodes overlap every majority of `ids`, which takes 2 of 3, or 3 of 5. If too
 * few nodes are available for that, copying all the available nodes is enough.
 */
function overlapsMajorities(
  ids: readonly string[],
  isAvailable: (id: string) => boolean,
  isCopied: (id: string) => boolean,
): boolean {
  return (
    ids.filter(isCopied).length >= blockingCount(ids.length) ||
    ids.filter(isAvailable).every(isCopied)
  );
}

/**
 * Whether the replica must wait until it has copied from this source. Two kinds of sources are
 * exempt: a node that was declared dead, and a node that reports `none`. A leaving replica reports
 * `none` after it has lost its data.
 */
function mustCopyFrom({ layout, stateOf }: SourceProgress, id: string): boolean {
  return layout.mustWaitFor(id) && stateOf(id) !== 'none';
}
