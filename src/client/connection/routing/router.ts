import { PARTITIONS, type Placement } from '../../../core/cluster/placement.js';
import type { ErrorCode } from '../../../core/errors.js';
import type { CallKind, CallOptions } from '../../../io/messages/link.js';
import type { Timers } from '../../../io/ports/timers.js';
import type { ClusterMap } from '../discovery/cluster-map.js';
import type { NodeState } from '../nodes/node-state.js';
import { isInFlight, type PastAttempt } from '../nodes/past-attempt.js';
import { WriteBatching } from './write-batching.js';

/** The cost of each reason to avoid a node. Each one outweighs all the previous ones combined. */
const FAR_COST = 1;
const OTHER_ZONE_COST = 2;
const NON_REPLICA_COST = 4;
const WRONG_CLOCK_COST = 8;
const LAGGING_OR_FAILING_COST = 16;
const TRIED_COST = 32;

/**
 * Errors that indicate contention on the key. REFUSED means that newer requests evicted this one
 * from the key's deduplication table.
 */
const BUSY_KEY_CODES: ReadonlySet<ErrorCode> = new Set(['OVERLOADED', 'TIMED_OUT', 'REFUSED']);

/** The properties of a request that routing uses. */
export interface RouteRequest {
  readonly kind: CallKind;
  readonly options: Pick<CallOptions, 'zone'> & Partial<Pick<CallOptions, 'level'>>;
  /** The partition whose replicas are preferred. */
  readonly partition: number;
  /** The size in bytes of a write that may be batched with others to the same node. Otherwise 0. */
  readonly batchedBytes: number;
  /**
   * Whether the request should go to the coordinator that all clients prefer for its key, as most
   * LINEARIZABLE requests do.
   */
  readonly sharesCoordinator: boolean;
  /** The request's earlier attempts, each with its node. */
  readonly tried: readonly PastAttempt[];
}

/** Chooses the node for each request. */
export class NodeRouter {
  readonly batching: WriteBatching;
  /** Grows by one with each call of {@link nextPartition}. */
  #keylessCount: number | undefined;

  constructor(
    private readonly map: ClusterMap,
    timers: Timers,
  ) {
    this.batching = new WriteBatching(timers);
  }

  /**
   * Returns the connected node with the lowest routing cost, other than `except`, or undefined if
   * there is none.
   *
   * - A replica of the key is preferred, because any other node would have to forward the request.
   * - Among equally good replicas, the first in the replica order wins, which spreads the load.
   *   LINEARIZABLE requests (`sharesCoordinator`) use the coordinator order instead.
   * - A batchable write (`batchedBytes` > 0) prefers the node that receives the other writes of
   *   this event loop turn. A small write goes there even if that node is not a replica, to save a
   *   message, unless the cluster has cells.
   */
  route(request: RouteRequest, nowMs: number, except?: NodeState): NodeState | undefined {
    let best: NodeState | undefined;
    let bestCost = Infinity;
    const { batchedBytes, partition } = request;
    const preference = this.#chooseOrder(request)?.[partition];
    if (preference !== undefined) {
      for (const index of preference) {
        const node = this.map.byMember[index];
        if (node?.open !== true || node === except) continue;
        const cost = computeRouteCost(node, request, nowMs);
        // No node can cost less than 0, and only a batchable write has a tie to break.
        if (cost === 0 && batchedBytes === 0) return node;
        const joinsBatch =
          batchedBytes > 0 &&
          cost === bestCost &&
          best !== undefined &&
          this.batching.prefers(node, best);
        if (cost < bestCost || joinsBatch) {
          best = node;
          bestCost = cost;
        }
      }
    }
    // A healthy replica was found. Use it, unless the write can join a batch at no higher cost.
    if (bestCost < NON_REPLICA_COST) {
      // A node of another cell would need a message to each replica, which no other write shares.
      if (this.map.hasCells) return best;
      const batchNode = this.batching.findJoinableNode(batchedBytes);
      const isAsGood =
        batchNode?.open === true &&
        batchNode !== except &&
        computeRouteCost(batchNode, request, nowMs) <= bestCost;
      return isAsGood ? batchNode : best;
    }
    // No healthy replica is available, so consider all nodes. The partition selects the starting
    // node, to spread such requests.
    const nodes = this.map.nodes;
    for (let i = 0; i < nodes.length; i++) {
      const node = nodes[(partition + i) % nodes.length] as NodeState;
      if (!node.open || node === except) continue;
      const cost = NON_REPLICA_COST + computeRouteCost(node, request, nowMs);
      if (cost < bestCost) {
        best = node;
        bestCost = cost;
      }
    }
    return best;
  }

  /**
   * Returns the order in which to try each partition's replicas, as member indexes. The coordinator
   * order makes all clients pick the same node for a key. The replica order spreads the load.
   */
  #chooseOrder({ sharesCoordinator, options }: RouteRequest): Placement['preference'] | undefined {
    if (sharesCoordinator) return this.map.coordinatorOrder;
    // The other LINEARIZABLE requests are those of locks, which go to the node with their queue.
    return options.level === 'LINEARIZABLE'
      ? this.map.placement?.preference
      : this.map.replicaOrder;
  }

  /**
   * Returns a partition by which to route a request that has no key. Successive calls return
   * partitions whose first replicas are different members, to spread the load.
   */
  nextPartition(nowMs: number): number {
    // The count starts at the current time, so that short-lived processes do not all ask one node.
    const count = (this.#keylessCount = (this.#keylessCount ?? Math.floor(nowMs)) + 1);
    const member = count % this.map.byMember.length;
    const partition = this.map.replicaOrder?.findIndex(([first]) => first === member) ?? -1;
    return partition < 0 ? count % PARTITIONS : partition;
  }

  hasOtherHealthyNode(node: NodeState, nowMs: number): boolean {
    return this.map.nodes.some(
      (other) => other !== node && other.open && !other.health.isLaggingOrFailing(nowMs),
    );
  }
}

/**
 * Returns the cost of sending `request` to `node`. It is Infinity if an earlier attempt is still in
 * flight there.
 */
function computeRouteCost(node: NodeState, request: RouteRequest, nowMs: number): number {
  let cost = 0;
  if (node.roundTrips.isFar) cost += FAR_COST;
  const { zone } = request.options;
  if (zone !== '' && node.zone !== zone) cost += OTHER_ZONE_COST;
  if (node.quarantined && request.kind !== 'get') cost += WRONG_CLOCK_COST;
  if (node.health.isLaggingOrFailing(nowMs)) cost += LAGGING_OR_FAILING_COST;
  for (const attempt of request.tried) {
    // Keep the same coordinator for a contended key. The key is just as busy elsewhere, and two
    // coordinators would preempt each other's Paxos rounds.
    const wasBusy = attempt.code !== undefined && BUSY_KEY_CODES.has(attempt.code);
    if (request.sharesCoordinator && wasBusy) continue;
    if (attempt.node === node) cost += isInFlight(attempt) ? Infinity : TRIED_COST;
  }
  return cost;
}
