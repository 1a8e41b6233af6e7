import type { RetryBudget } from '../../core/load/retry-budget.js';
import type { ClusterMap } from '../routing/cluster-map.js';
import { hasOutrun, type LaggingNodes } from '../routing/lagging-nodes.js';
import type { NodeState } from '../routing/node-state.js';
import type { Lane } from '../routing/pace.js';
import type { RouteRequest } from '../routing/route-cost.js';
import { isOpen, type PastAttempt } from './attempts.js';

/** An overdue request that may not be hedged yet asks again after this time. */
const ASK_AGAIN_MS = 10;
/** Two silent nodes are more likely a slow cluster, so a third is asked this many times later. */
const THIRD_ATTEMPT_FACTOR = 8;

/** What hedging needs to know of a request. */
export interface HedgedRequest extends RouteRequest {
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly lane: Lane;
  readonly tried: readonly PastAttempt[];
}

/**
 * Decides when a request is sent to a second node while the first may still answer (Dean and
 * Barroso, "The Tail at Scale", 2013).
 *
 * If every overdue request were hedged, a slow cluster would get twice the load. So one of them goes
 * ahead as a trial. The others follow only if its second node has answered first.
 */
export class Hedging {
  /** How many attempts were sent while another one of their request was unanswered. */
  count = 0;

  constructor(
    private readonly map: ClusterMap,
    private readonly budget: RetryBudget,
    private readonly lagging: LaggingNodes,
  ) {}

  /** When to call {@link second} for the attempt that was sent to `node` at `sentAtMs`. */
  nextLookMs(request: HedgedRequest, node: NodeState, sentAtMs: number, nowMs: number): number {
    return Math.max(overdueAtMs(request, node, sentAtMs), nowMs + ASK_AGAIN_MS);
  }

  /** The node that the caller must ask as well; undefined if it should go on waiting. */
  second(
    request: HedgedRequest,
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): NodeState | undefined {
    const pace = node.paceOf(request.lane);
    const mayTry = pace.mayTry(nowMs);
    const mayFollow = node.lagging && pace.mayFollow;
    if (!(mayTry || mayFollow) || nowMs < overdueAtMs(request, node, sentAtMs)) return undefined;
    const other = this.map.route(request, nowMs, node);
    if (other === undefined || !(mayTry || !other.lagging)) return undefined;
    if (!this.budget.withdraw(nowMs)) return undefined;
    pace.hedged(sentAtMs, nowMs);
    this.count++;
    return other;
  }

  /** Judges the nodes of the other attempts, after the one sent to `node` has succeeded. */
  succeeded(request: HedgedRequest, node: NodeState, sentAtMs: number, nowMs: number): void {
    let wasNeedless = false;
    for (const other of request.tried) {
      if (other.node === node) continue;
      if (other.sentAtMs > sentAtMs) wasNeedless = true;
      else if (
        // A node that finds no quorum where another finds one is cut off from its peers.
        other.code === 'NO_QUORUM' ||
        (isOpen(other) && hasOutrun(other.sentAtMs, sentAtMs, nowMs))
      ) {
        other.node.paceOf(request.lane).wasOutrun();
        this.lagging.add(other.node, request.key);
      }
    }
    if (wasNeedless) node.paceOf(request.lane).hedgedNeedlessly();
  }
}

function overdueAtMs(request: HedgedRequest, node: NodeState, sentAtMs: number): number {
  const { lane, record, tried } = request;
  const atMs = node.paceOf(lane).overdueAtMs(sentAtMs, record.length, node.distanceMs);
  const isHedged = tried.some(isOpen);
  return isHedged ? sentAtMs + THIRD_ATTEMPT_FACTOR * (atMs - sentAtMs) : atMs;
}
