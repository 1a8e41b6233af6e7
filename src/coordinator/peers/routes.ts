// Maps keys to replicas for the coordinator. A key hashes to a partition, and the placement assigns
// each partition to members. A route combines a partition's replicas with their current health.

import type { KeyHash } from '../../core/cluster/key-groups.js';
import { invalidArgument } from '../../core/errors.js';
import { invariant } from '../../core/invariant.js';
import { mapShared, partitionOf, type Placement } from '../../core/cluster/placement.js';
import {
  isLocal,
  majority,
  neededReplicas,
  type Consistency,
} from '../../core/quorums/consistency.js';
import {
  countSlots,
  firstSlots,
  MAX_SLOTS,
  NO_SLOTS,
  slotBit,
  type Slots,
} from '../../core/quorums/slots.js';
import { QUEUE_INTERVAL_MS } from '../../core/load/tuning.js';
import { orderPeers, PeerState, type PeerStateOptions } from './peer-state.js';

/**
 * The replicas of one partition. A replica's index in `peers` is called its slot, and `Slots` is a
 * bit set of them.
 */
export class Route {
  /** The slots of all replicas. */
  readonly all: Slots;
  #cachedOrder: readonly number[] = [];
  #orderedAtMs = -Infinity;

  constructor(
    readonly peers: readonly PeerState[],
    readonly placementVersion: number,
    /** How many replicas QUORUM and LINEARIZABLE need. */
    readonly quorum: number = majority(peers.length),
  ) {
    if (peers.length > MAX_SLOTS) {
      throw invalidArgument('replicationFactor', `${peers.length}, the limit is ${MAX_SLOTS}`);
    }
    invariant(2 * quorum > peers.length, 'two quorums of a key would not overlap');
    this.all = firstSlots(peers.length);
  }

  /**
   * Returns the slots in the order in which reads and Paxos prepares call them. The order by
   * response time is cached briefly, but silent and suspected replicas are moved to the end on
   * every call.
   */
  readOrder(nowMs: number): readonly number[] {
    if (nowMs - this.#orderedAtMs >= QUEUE_INTERVAL_MS) {
      this.#cachedOrder = orderPeers(this.peers);
      this.#orderedAtMs = nowMs;
    }
    // Allocate a new array only if some replica is silent or suspected. The sort is stable, so it
    // only moves those replicas to the end.
    for (const slot of this.#cachedOrder) {
      if (!this.#isSilentOrSuspected(slot, nowMs)) continue;
      const rank = (candidate: number): number =>
        Number(this.#isSilentOrSuspected(candidate, nowMs));
      return this.#cachedOrder.toSorted((a, b) => rank(a) - rank(b));
    }
    return this.#cachedOrder;
  }

  #isSilentOrSuspected(slot: number, nowMs: number): boolean {
    return (this.peers[slot] as PeerState).isSilentOrSuspected(nowMs);
  }

  /**
   * Returns how many replicas must respond at a consistency level, if `counted` replicas count
   * toward it.
   */
  requiredResponses(level: Consistency, counted: number): number {
    return level === 'QUORUM' || level === 'LINEARIZABLE'
      ? this.quorum
      : neededReplicas(level, counted);
  }

  /** Whether both routes have the same replicas (in any order), quorum and placement version. */
  isEquivalentTo(other: Route): boolean {
    return other.placementVersion === this.placementVersion && this.hasSameReplicas(other);
  }

  /** Like {@link isEquivalentTo}, but ignores the placement version. */
  hasSameReplicas({ peers, quorum }: Route): boolean {
    return (
      quorum === this.quorum &&
      peers.length === this.peers.length &&
      peers.every((peer) => this.peers.includes(peer))
    );
  }

  /** Whether a read at this level needs less than a majority. */
  isBelowMajority(level: Consistency, zone: string): boolean {
    const counted = isLocal(level) ? this.slotsInZone(zone) : this.all;
    return this.requiredResponses(level, countSlots(counted)) < this.quorum;
  }

  slotsInZone(zone: string): Slots {
    let slots = NO_SLOTS;
    for (let slot = 0; slot < this.peers.length; slot++) {
      if (this.peers[slot]?.zone === zone) slots |= slotBit(slot);
    }
    return slots;
  }
}

export interface RouteTable {
  readonly placement: Placement;
  /** In the order of `placement.members`. */
  readonly members: readonly PeerState[];
  /** Indexed by partition. */
  readonly routes: readonly Route[];
}

function createRouteTable(placement: Placement, members: readonly PeerState[]): RouteTable {
  // `preference` lists each partition's replicas as indexes into `members`. `mapShared` converts a
  // list only once if several partitions share it.
  const replicas = mapShared(placement.preference, (list) => {
    const peers = list.flatMap((member) => members[member] ?? []);
    // If a node were listed twice, its two responses could pass for a majority.
    invariant(
      peers.length === list.length && new Set(peers).size === peers.length,
      'the replicas of a key are not different members of the cluster',
    );
    return peers;
  });
  const routes = replicas.map(
    (peers, partition) =>
      new Route(
        peers,
        // Use the version of the last member list that moved this partition.
        placement.moved?.[partition] ?? placement.version,
        placement.quorumOf?.(partition),
      ),
  );
  return { placement, members, routes };
}

export function routeOf(table: RouteTable, keyHash: KeyHash): Route {
  return table.routes[partitionOf(keyHash)] as Route;
}

/**
 * Holds the state of each member and the route table, and rebuilds both whenever the placement
 * changes.
 */
export class Router {
  readonly #peers = new Map<string, PeerState>();
  #table: RouteTable | undefined;

  constructor(
    private readonly options: PeerStateOptions & { readonly placement: () => Placement },
  ) {}

  routes(): RouteTable {
    const placement = this.options.placement();
    if (this.#table?.placement !== placement) {
      const members = placement.members.map((member) => {
        const state = new PeerState(member, this.options);
        state.gossipStatus = this.#peers.get(member.id)?.gossipStatus ?? 'alive';
        this.#peers.set(member.id, state);
        return state;
      });
      this.#table = createRouteTable(placement, members);
    }
    return this.#table;
  }

  peer(nodeId: string): PeerState | undefined {
    // Rebuild the peer states first if the placement has changed.
    this.routes();
    return this.#peers.get(nodeId);
  }
}
