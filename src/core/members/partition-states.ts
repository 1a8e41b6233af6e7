// The state machine that tracks whether a node has a partition's data, as membership changes move
// partitions between nodes. The "switch" is the step of a change at which requests start to go to
// the new replicas.

import type { Member } from '../cluster/placement.js';
import type { Layout } from './layout.js';
import { EVERY_PARTITION, idsOf, type MemberList } from './member-list.js';

/**
 * The state of one partition on one node. These strings are stored on disk and sent between nodes.
 *
 * - `none`: the node is not a replica. Any records that it still has are deleted.
 * - `ahead`: it becomes a replica at the switch, and is copying data in advance.
 * - `arriving`: it became a replica at the switch, and is still copying. It has never served the
 *   partition.
 * - `lacking`: it is a replica, but has lost its data or missed a membership change.
 * - `held`: it has the data, and serves the partition.
 * - `left`: it stopped being a replica at the switch. Others copy from it until the change ends.
 */
export type PartitionState = (typeof PARTITION_STATES)[number];
export const PARTITION_STATES = ['none', 'ahead', 'arriving', 'lacking', 'held', 'left'] as const;

/** Returns `state` for each partition that the node replicates, and `none` for the others. */
export function buildPartitionStates(
  layout: Layout,
  nodeId: string,
  state: PartitionState,
): PartitionState[] {
  return EVERY_PARTITION.map((partition) =>
    idsOf(layout.replicasOf(partition)).includes(nodeId) ? state : 'none',
  );
}

/**
 * Computes a node's partition states when it moves from one member list to a later one, however
 * many lists it has missed.
 */
export function advancePartitionStates(
  states: readonly PartitionState[],
  from: MemberList,
  to: Layout,
  nodeId: string,
): PartitionState[] {
  const includesNode = (members: readonly Member[]): boolean => idsOf(members).includes(nodeId);
  return states.map((state, partition) => {
    // `moved[partition]` is the version of the list that last switched the partition's replicas.
    const lastSwitchVersion = from.moved[partition];
    // A partition is moving from its switch until the end of that membership change.
    const isMoving = to.isMoving(partition);
    const wasSwitched = lastSwitchVersion !== to.list.moved[partition];
    if (!wasSwitched) {
      if (state === 'ahead') return includesNode(to.plannedReplicasOf(partition)) ? state : 'none';
      if (state === 'left' && !isMoving) return 'none';
      // The change has ended before this node finished copying, so the node has missed it.
      return state === 'arriving' && !isMoving ? 'lacking' : state;
    }
    // The partition has been switched. Until that change ends, `to.list.before` describes the time
    // before the switch. If its last switch is not the one that this node knows, the node has
    // missed one, and with it some writes.
    const missedNoSwitch = lastSwitchVersion === to.list.before?.moved[partition];
    // A *stand-in* is a former replica that is still listed as a source to copy from, because all
    // the replicas that succeeded it were lost.
    const isStandIn = state === 'left' && includesNode(to.formerReplicasOf(partition));
    const hasData = (state === 'held' || isStandIn) && missedNoSwitch;
    if (!includesNode(to.replicasOf(partition))) return hasData ? 'left' : 'none';
    if (hasData) return 'held';
    const isNewReplica = isMoving && !includesNode(to.formerReplicasOf(partition));
    return isNewReplica ? 'arriving' : 'lacking';
  });
}

/** Whether the node is a replica that must copy data before it can serve the partition. */
export function isUnfilled(state: PartitionState | undefined): boolean {
  return state === 'arriving' || state === 'lacking';
}

/** Whether other nodes can copy the partition from a node in this state. */
export function isSource(state: PartitionState | undefined): boolean {
  return state === 'held' || state === 'left';
}
