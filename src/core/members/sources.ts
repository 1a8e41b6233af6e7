import type { Member } from '../cluster/placement.js';
import { invariant } from '../invariant.js';
import type { Layout } from './layout.js';
import { blockingCount, idsOf } from './member-list.js';
import type { PartitionState } from './partition-states.js';

/** How far a replica has come with the other replicas of one partition. */
export interface SourceProgress {
  readonly layout: Layout;
  readonly partition: number;
  readonly nodeId: string;
  /** Whether that node was read after it had recorded the list. */
  readonly hasRead: (nodeId: string) => boolean;
  /** The state of the partition on that node, by this list; undefined if it has not said. */
  readonly stateOf: (nodeId: string) => PartitionState | undefined;
}

/** The other nodes that may have records of the partition. */
export function sourcesOf(layout: Layout, partition: number, nodeId: string): string[] {
  const ids = idsOf([...layout.formerOf(partition), ...layout.replicasOf(partition)]);
  return [...new Set(ids)].filter((id) => id !== nodeId && layout.has(id));
}

/** Whether the replica has read all that it needs to answer for the partition. */
export function isFilled(progress: SourceProgress): boolean {
  const state = progress.stateOf(progress.nodeId);
  // In these two states the replica has never answered by the present list.
  return (
    coversFormer(progress) && (state === 'arriving' || state === 'left' || coversPresent(progress))
  );
}

/** Whether the replica has all that any former replica had, so that the change may end. */
export function isSynced(progress: SourceProgress): boolean {
  const { layout, partition, nodeId, hasRead } = progress;
  invariant(layout.isMoving(partition), 'a partition would count as synced with no former replica');
  const former = idsOf(layout.formerOf(partition));
  const has = (id: string): boolean => id === nodeId || hasRead(id);
  return (
    meetsMajorities(former, (id) => layout.has(id), has) &&
    former.every((id) => has(id) || !mustBeRead(progress, id))
  );
}

/**
 * What was acknowledged before the switch. QUORUM needs one of every majority, whoever was declared
 * dead. LOCAL_QUORUM needs the same within the zone, and ONE needs every replica that leaves.
 */
function coversFormer(progress: SourceProgress): boolean {
  const { layout, partition, nodeId, hasRead } = progress;
  const former = layout.formerOf(partition);
  const present = idsOf(layout.replicasOf(partition));
  const leaving = idsOf(former).filter((id) => id !== nodeId && !present.includes(id));
  return (
    covers(progress, former, hasRead) &&
    leaving.every((id) => hasRead(id) || !mustBeRead(progress, id))
  );
}

/**
 * What the replica may have acknowledged by the present list (../cluster/replica-groups.ts). A
 * replica that is arriving has nothing of that. If it were waited for, each could wait for the other.
 */
function coversPresent(progress: SourceProgress): boolean {
  const { layout, partition, hasRead, stateOf } = progress;
  return covers(
    progress,
    layout.replicasOf(partition),
    (id) => hasRead(id) || stateOf(id) === 'arriving',
  );
}

function covers(
  progress: SourceProgress,
  replicas: readonly Member[],
  counts: (id: string) => boolean,
): boolean {
  const { layout, nodeId } = progress;
  const own = layout.nodes.find(({ id }) => id === nodeId)?.zone;
  const near = idsOf(replicas.filter(({ zone }) => zone === own));
  return (
    meetsMajorities(idsOf(replicas), (id) => id !== nodeId && layout.has(id), counts) &&
    meetsMajorities(near, (id) => id !== nodeId && mustBeRead(progress, id), counts)
  );
}

/** Whether one of every majority counts, or else all that can be asked. */
function meetsMajorities(
  ids: readonly string[],
  canBeAsked: (id: string) => boolean,
  counts: (id: string) => boolean,
): boolean {
  return (
    ids.filter(counts).length >= blockingCount(ids.length) || ids.filter(canBeAsked).every(counts)
  );
}

/** A leaving replica that has lost its data says `none`. Waiting for it would gain nothing. */
function mustBeRead({ layout, stateOf }: SourceProgress, id: string): boolean {
  return layout.awaits(id) && stateOf(id) !== 'none';
}
