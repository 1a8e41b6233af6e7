import { KvError } from '../../../core/errors.js';
import { listCells } from '../../../core/cluster/cells.js';
import { hasKeyGroups } from '../../../core/cluster/cluster-id.js';
import { hashKey } from '../../../core/cluster/key-groups.js';
import { createPlacement, partitionOf, type Placement } from '../../../core/cluster/placement.js';
import { NO_ADDRESS } from '../../../core/members/addresses.js';
import type { Welcome } from '../../../io/messages/link.js';
import type { ClusterView, MemberView, RefusedEndpoint } from '../../api/types/options.js';
import { computeCoordinatorOrder } from './coordinator-order.js';
import { computeReplicaOrder } from './replica-order.js';
import type { NodeState } from '../nodes/node-state.js';
import { FAR_NODE_THRESHOLD } from '../tuning.js';

/** What the SDK knows about the cluster: its members, their links, and each key's replicas. */
export class ClusterMap {
  #nodes: NodeState[] = [];
  /** The `Welcome` with the newest member list. */
  #welcome: Welcome | undefined;
  /**
   * The cluster identity, or '' until a node reports it. From then on, nodes of other clusters are
   * rejected.
   */
  #identity = '';
  #keyGroups = false;
  #routesByGroup = false;
  #hasCells = false;
  #placement: Placement | undefined;
  /** For each partition, the order in which to try its replicas for LINEARIZABLE requests. */
  #coordinatorOrder: Placement['preference'] | undefined;
  /** For each partition, the order in which to try its replicas for plain requests. */
  #replicaOrder: Placement['preference'] | undefined;
  /** Each member's node, by its index in the placement. Undefined until its first handshake. */
  #byMember: (NodeState | undefined)[] = [];

  /** All nodes that this connection keeps a link to. */
  get nodes(): readonly NodeState[] {
    return this.#nodes;
  }

  get identity(): string {
    return this.#identity;
  }

  /** Undefined until the first handshake completes. */
  get welcome(): Welcome | undefined {
    return this.#welcome;
  }

  /**
   * Whether the cluster has key groups. False until the first handshake. Do not cache the result,
   * because the cluster may be replaced.
   */
  get keyGroups(): boolean {
    return this.#keyGroups;
  }

  /**
   * Whether requests are routed by their key group. If every member holds every key, they are
   * routed by their whole key instead, so that all members share the load of a busy group.
   */
  get routesByGroup(): boolean {
    return this.#routesByGroup;
  }

  get hasCells(): boolean {
    return this.#hasCells;
  }

  get placement(): Placement | undefined {
    return this.#placement;
  }

  get coordinatorOrder(): Placement['preference'] | undefined {
    return this.#coordinatorOrder;
  }

  get replicaOrder(): Placement['preference'] | undefined {
    return this.#replicaOrder;
  }

  get byMember(): readonly (NodeState | undefined)[] {
    return this.#byMember;
  }

  add(node: NodeState): void {
    this.#nodes.push(node);
  }

  remove(node: NodeState): void {
    this.#nodes = this.#nodes.filter((other) => other !== node);
    this.matchMembers();
  }

  /**
   * Takes the member list from the welcome of a node of this cluster. Returns false if the list is
   * no newer than the known one.
   */
  update(welcome: Welcome): boolean {
    if (this.#identity === '') this.#identity = welcome.clusterIdentity ?? '';
    if (this.#welcome !== undefined && !hasNewerList(welcome, this.#welcome)) return false;
    this.#welcome = welcome;
    this.#keyGroups = hasKeyGroups(welcome.clusterId);
    const { members, replicationFactor, placementVersion } = welcome;
    this.#placement = createPlacement(members, replicationFactor, placementVersion);
    this.#routesByGroup = this.#keyGroups && members.length > replicationFactor;
    this.#hasCells = listCells(members).length > 0;
    // A preference list is a partition's replicas in the order of their placement scores. All lists
    // of a cell start with the same member, so they already give the cell one coordinator.
    this.#coordinatorOrder = this.#hasCells
      ? this.#placement.preference
      : computeCoordinatorOrder(this.#placement);
    this.#replicaOrder = computeReplicaOrder(this.#placement);
    return true;
  }

  /** Makes the next {@link update} adopt its cluster. */
  forgetCluster(): void {
    this.#welcome = undefined;
    this.#identity = '';
  }

  /** The ids of a key's replicas, in the order of the preference list. */
  preferenceOf(key: Uint8Array): readonly string[] {
    const placement = this.#placement;
    const list = placement?.preference[partitionOf(hashKey(key, this.#keyGroups))] ?? [];
    return list.map((index) => placement?.members[index]?.id ?? '');
  }

  /** Builds the description of the cluster that the SDK shows to applications. */
  describe(
    refused: readonly RefusedEndpoint[],
    clockOffsetMs: number,
  ): Omit<ClusterView, 'hedgedRequests'> {
    const welcome = this.#welcome;
    if (welcome === undefined || this.#placement === undefined) {
      const advice = 'Await a call first, or use connect.';
      throw new KvError('UNAVAILABLE', 'No node has answered this client yet.', { advice });
    }
    return {
      name: welcome.clusterName,
      id: welcome.clusterId,
      identity: this.#identity,
      placementVersion: this.#placement.version,
      replicationFactor: welcome.replicationFactor,
      members: this.#placement.members.map((member, index): MemberView => {
        const node = this.#byMember[index];
        return {
          id: member.id,
          address: member.address,
          zone: member.zone,
          connected: node?.open === true,
          lagging: node?.health.isLagging === true,
          quarantined: node?.quarantined === true,
          ...(node?.roundTrips.lastMs === undefined ? {} : { roundTripMs: node.roundTrips.lastMs }),
        };
      }),
      refused,
      limits: { maxKeyBytes: welcome.maxKeyBytes, maxValueBytes: welcome.maxValueBytes },
      maxDriftMs: welcome.maxDriftMs,
      clockOffsetMs,
    };
  }

  get reachesAllMembers(): boolean {
    return this.#byMember.every((node) => node?.open === true);
  }

  isMemberAddress(endpoint: string): boolean {
    return this.#welcome?.members.some(({ address }) => address === endpoint) === true;
  }

  /** Rebuilds `#byMember`, preferring a connected link for each member. */
  matchMembers(): void {
    const members = this.#placement?.members ?? [];
    this.#byMember = members.map((member) => {
      const memberNodes = this.#nodes.filter((candidate) => candidate.nodeId === member.id);
      for (const node of memberNodes) node.zone = member.zone;
      return memberNodes.find(({ open }) => open) ?? memberNodes[0];
    });
  }

  /**
   * Marks the nodes whose round trips are much longer than the nearest node's, so that routing
   * prefers others.
   */
  markFarNodes(): void {
    const connected = this.#nodes.filter(({ open }) => open);
    const nearestMs = Math.min(...connected.map(({ roundTrips }) => roundTrips.minMs));
    const farMs = FAR_NODE_THRESHOLD.factor * nearestMs + FAR_NODE_THRESHOLD.marginMs;
    for (const node of this.#nodes) node.roundTrips.classify(farMs);
  }
}

/** Whether `welcome` has a newer member list, or the same list with a changed address. */
function hasNewerList(welcome: Welcome, current: Welcome): boolean {
  if (welcome.placementVersion !== current.placementVersion) {
    return welcome.placementVersion > current.placementVersion;
  }
  return welcome.members.some(
    ({ id, address }) =>
      address !== NO_ADDRESS &&
      current.members.every((member) => member.id !== id || member.address !== address),
  );
}
