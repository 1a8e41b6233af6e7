// Scores how suitable a node is for a request. The SDK sends each request to the connected node
// with the lowest cost.

import type { ErrorCode } from '../../../core/errors.js';
import type { CallKind, CallOptions } from '../../../io/messages/link.js';
import type { NodeState } from '../nodes/node-state.js';
import { isInFlight, type PastAttempt } from '../nodes/past-attempt.js';

/** The cost of each reason to avoid a node. Each one outweighs all the previous ones combined. */
const SLOW_COST = 1;
const OTHER_ZONE_COST = 2;
/** Added by `ClusterMap.route` for a node that is not a replica of the key. */
export const NON_REPLICA_COST = 4;
const WRONG_CLOCK_COST = 8;
const AVOIDED_COST = 16;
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
  readonly keyHash: number;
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

/**
 * Returns the cost of sending `request` to `node`. It is Infinity if an earlier attempt is still in
 * flight there.
 */
export function computeRouteCost(node: NodeState, request: RouteRequest, nowMs: number): number {
  let cost = 0;
  if (node.slow) cost += SLOW_COST;
  // `zone` is the zone that the caller prefers, or '' for none.
  const { zone } = request.options;
  if (zone !== '' && node.zone !== zone) cost += OTHER_ZONE_COST;
  // A quarantined node has a wrong clock, so it serves reads but coordinates no writes.
  if (node.quarantined && request.kind !== 'get') cost += WRONG_CLOCK_COST;
  if (request.kind === 'commit' ? node.isAvoidedByCommits(nowMs) : node.isAvoided(nowMs))
    cost += AVOIDED_COST;
  for (const attempt of request.tried) {
    // Keep the same coordinator for a contended key. The key is just as busy elsewhere, and two
    // coordinators would preempt each other's Paxos rounds.
    const wasBusy = attempt.code !== undefined && BUSY_KEY_CODES.has(attempt.code);
    if (request.sharesCoordinator && wasBusy) continue;
    if (attempt.node === node) cost += isInFlight(attempt) ? Infinity : TRIED_COST;
  }
  return cost;
}
