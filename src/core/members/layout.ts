import { createPlacement, type Member, type Placement } from '../cluster/placement.js';
import { isLocal, majority, type Consistency } from '../quorums/consistency.js';
import {
  blockingCount,
  computeFormerReplicas,
  idsOf,
  computeReplicas,
  type MemberList,
} from './member-list.js';

/**
 * The data placement and node roles that are derived from one member list, including during a
 * membership change.
 *
 * A change has three phases. It is *planned* (`list.next` is set), then *switched* (`list.before`
 * is set: requests go to the new replicas while they copy from the former ones), and then final. A
 * *rescue* is a forced change that gives up on permanently lost nodes.
 */
export class Layout {
  /**
   * The placement by which requests are routed. Its version is that of the last switch that moved a
   * partition.
   */
  readonly placement: Placement;
  /** All members, including those that are joining or leaving. */
  readonly nodes: readonly Member[];
  /** The ids of the members that vote on the next list. A majority of them chooses it. */
  readonly voters: readonly string[];
  readonly isChanging: boolean;
  readonly #activeIds: ReadonlySet<string>;
  readonly #currentReplicas: (readonly Member[])[];
  readonly #formerReplicas: (readonly Member[])[];
  readonly #plannedReplicas: (readonly Member[])[];

  /** `excludedId` is a node that must not take part under this list, even if the list names it. */
  constructor(
    readonly list: MemberList,
    excludedId?: string,
  ) {
    // `moved` has, for each partition, the version of the list that last changed its replicas.
    // `lost` has the ids of the nodes that a rescue gave up.
    const { members, replication, moved, next, before, lost } = list;
    this.placement = {
      ...createPlacement(members, replication, Math.max(...moved)),
      moved,
      isSwitching: before !== undefined,
      quorumOf: (partition) => this.#computeQuorum(partition),
      isJoining: (partition, nodeId) =>
        this.isMoving(partition) && !idsOf(this.formerReplicasOf(partition)).includes(nodeId),
    };
    const ids = idsOf(members);
    const nodes = [...members];
    // Add the joining or leaving members, and the stand-ins: earlier replicas that still hold a
    // partition whose former replicas were all lost.
    const otherRosterMembers = (next ?? before)?.members ?? [];
    const standIns = Object.values(before?.standIns ?? {}).flat();
    for (const node of [...otherRosterMembers, ...standIns]) {
      if (nodes.every(({ id }) => id !== node.id)) nodes.push(node);
    }
    this.nodes = nodes;
    this.voters = ids.filter((id) => !lost.includes(id)).sort();
    this.isChanging = (next ?? before) !== undefined;
    this.#activeIds = new Set(
      idsOf(this.nodes).filter((id) => !lost.includes(id) && id !== excludedId),
    );
    this.#currentReplicas = computeReplicas(list);
    this.#formerReplicas = computeFormerReplicas(list);
    this.#plannedReplicas = next === undefined ? [] : computeReplicas(next);
  }

  /** Whether the node takes part in the cluster. If not, it may only request the member list. */
  has(nodeId: string): boolean {
    return this.#activeIds.has(nodeId);
  }

  /**
   * Whether a membership change must wait for this node, which it does unless the operator has
   * declared the node dead (`list.absent`).
   */
  mustWaitFor(nodeId: string): boolean {
    return this.has(nodeId) && !this.list.absent.includes(nodeId);
  }

  replicasOf(partition: number): readonly Member[] {
    return this.#currentReplicas[partition] ?? [];
  }

  /**
   * Returns the replicas before the switch. The result is empty unless the partition
   * {@link isMoving}.
   */
  formerReplicasOf(partition: number): readonly Member[] {
    return this.isMoving(partition) ? (this.#formerReplicas[partition] ?? []) : [];
  }

  /**
   * Returns the replicas after the coming switch. The result is empty unless a change is in the
   * planned phase.
   */
  plannedReplicasOf(partition: number): readonly Member[] {
    return this.#plannedReplicas[partition] ?? [];
  }

  /** Whether the partition has been switched to other replicas, and that change is not over. */
  isMoving(partition: number): boolean {
    const { before, moved } = this.list;
    return before !== undefined && before.moved[partition] !== moved[partition];
  }

  /**
   * Returns the partition's quorum size, which is normally a majority.
   *
   * A rescue can remove several replicas at once. Example: three of six replicas are left, and an
   * acknowledged write (on four of the six) is on only one of them. A majority of two could miss
   * it. So while the partition is moving, the quorum overlaps every former majority, as far as
   * enough replicas survive.
   */
  #computeQuorum(partition: number): number {
    const replicas = this.replicasOf(partition);
    const majoritySize = majority(replicas.length);
    if (!this.isMoving(partition)) return majoritySize;
    const surviving = replicas.filter(({ id }) => !this.list.lost.includes(id)).length;
    const overlapsFormerMajorities = blockingCount(this.formerReplicasOf(partition).length);
    return Math.max(majoritySize, Math.min(overlapsFormerMajorities, surviving));
  }

  /**
   * Whether requests at this level must wait until the membership change ends.
   *
   * A write may exist only on a replica that is leaving. Normally a joining replica copies it
   * before serving the partition. Requests must wait in two cases where that does not happen:
   *
   * - At ALL, if the partition only loses replicas, so that none joins.
   * - At the LOCAL levels, if a replica stays but changes its zone. It counts toward the new zone
   *   without having joined.
   */
  mustWaitForChange(partition: number, level: Consistency): boolean {
    if ((level !== 'ALL' && !isLocal(level)) || !this.isMoving(partition)) return false;
    const former = this.formerReplicasOf(partition);
    const replicas = this.replicasOf(partition);
    return level === 'ALL'
      ? replicas.length < former.length && replicas.every(({ id }) => idsOf(former).includes(id))
      : replicas.some(({ id, zone }) => former.some((old) => old.id === id && old.zone !== zone));
  }
}
