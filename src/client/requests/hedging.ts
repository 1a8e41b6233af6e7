import type { RetryBudget } from '../../core/load/retry-budget.js';
import { LONG_SILENCE_MS, MIN_SILENCE_MS, WAITING_SHARE } from '../../core/load/tuning.js';
import type { CallClass } from '../routing/call-class.js';
import type { ClusterMap } from '../routing/cluster-map.js';
import { probeOptionsFor, type LaggingNodes } from '../routing/lagging-nodes.js';
import type { NodeState } from '../routing/node-state.js';
import type { RouteRequest } from '../routing/route-cost.js';
import { REQUEST_HOLD_MS, SILENCE_MS, SWEEP_MS } from '../tuning.js';

/** What hedging needs to know of a request. */
export interface HedgedRequest extends RouteRequest {
  readonly key: Uint8Array;
  readonly callClass: CallClass;
  readonly deadlineMs: number;
}

/**
 * Decides when a request is sent to a second node while the first may still answer (Dean and
 * Barroso, "The Tail at Scale", 2013).
 *
 * Silence may also mean a slow request or a slow cluster. A hedge would then only add load, and
 * could abort a commit. So a silent node is probed, and its calls are hedged if it lags.
 */
export class Hedging {
  /** How many attempts were sent while another one of their request was unanswered. */
  count = 0;
  #hedgedCommitAtMs = -Infinity;

  constructor(
    private readonly map: ClusterMap,
    private readonly budget: RetryBudget,
    private readonly lagging: LaggingNodes,
  ) {}

  /** When to call {@link second} for the attempt that was sent to `node` at `sentAtMs`. */
  nextLookMs(callClass: CallClass, node: NodeState, sentAtMs: number, nowMs: number): number {
    const silentAtMs = heardAtMs(node, callClass, sentAtMs) + probeAfterMs(node, callClass);
    return Math.max(silentAtMs, nowMs + SWEEP_MS / 2);
  }

  /**
   * Whether the attempt takes unusually long while its node answers other calls, so that it must be
   * stuck on its replicas. If the whole window stands still, a ping has to show that.
   */
  isOvertaken(callClass: CallClass, node: NodeState, sentAtMs: number, nowMs: number): boolean {
    if (nowMs - sentAtMs < node.times[callClass].silenceMs(REQUEST_HOLD_MS)) return false;
    const answers = ({ times }: NodeState) => nowMs - times[callClass].answeredMs < REQUEST_HOLD_MS;
    return (
      answers(node) || (!this.map.nodes.some(answers) && this.lagging.answersPings(node, sentAtMs))
    );
  }

  /** The node that the caller must ask as well; undefined if it should go on waiting. */
  second(
    request: HedgedRequest,
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): NodeState | undefined {
    const { callClass } = request;
    if (node.link.isTransferring === true) node.transferredAtMs = nowMs;
    const heardMs = heardAtMs(node, callClass, sentAtMs);
    const silentAtMs = heardMs + probeAfterMs(node, callClass);
    if (nowMs < silentAtMs) return undefined;
    // A second coordinator preempts the rounds of the first, so a moment's delay is no reason for one.
    const leastMs = isRound(callClass) ? SILENCE_MS.linear : MIN_SILENCE_MS;
    this.lagging.suspect(node, request.key, leastMs, probeOptionsFor(request.options));
    const maxWaitMs = WAITING_SHARE * (request.deadlineMs - sentAtMs);
    if (callClass === 'commit' && isOnlyBusy(node, silentAtMs, maxWaitMs, nowMs)) return undefined;
    const mayBeLost =
      nowMs - heardMs >= node.times[callClass].silenceMs(LONG_SILENCE_MS) &&
      node.answeredProbeAtMs > sentAtMs &&
      !isRound(callClass);
    const other = node.lagging || mayBeLost ? this.map.route(request, nowMs, node) : undefined;
    if (other === undefined) return undefined;
    // Two coordinators of a commit slow each other down. If the first was only slow, a whole burst of
    // hedges would let none end. So they go one by one, until the other node has ended a commit.
    if (callClass === 'commit' && other.times.commit.answeredMs <= heardMs) {
      if (nowMs - this.#hedgedCommitAtMs < MIN_SILENCE_MS) return undefined;
      this.#hedgedCommitAtMs = nowMs;
    }
    if (!this.budget.withdraw(nowMs)) return undefined;
    this.count++;
    return other;
  }
}

function isRound(callClass: CallClass): callClass is 'linear' | 'commit' {
  return callClass === 'linear' || callClass === 'commit';
}

/**
 * Whether the node serves probes in less time than a commit takes there: its usual time, or the time
 * that the node was silent and still served them. A busy node often lags by that little. Its commits
 * are then only queued, and a hedge could abort them.
 */
function isOnlyBusy(node: NodeState, silentAtMs: number, maxMs: number, nowMs: number): boolean {
  const { unservedSinceMs, times } = node;
  const commitMs = Math.max(times.commit.typicalMs, unservedSinceMs - silentAtMs);
  return nowMs - unservedSinceMs < Math.min(commitMs, maxMs);
}

function heardAtMs(node: NodeState, callClass: CallClass, sentAtMs: number): number {
  return Math.max(sentAtMs, node.times[callClass].answeredMs, node.transferredAtMs);
}

/** Bounded, because four times the usual time of a node that has been slow may exceed a timeout. */
function probeAfterMs(node: NodeState, callClass: CallClass): number {
  const leastMs = SILENCE_MS[isRound(callClass) ? callClass : 'plain'];
  const usualMs = Math.min(node.times[callClass].silenceMs(), LONG_SILENCE_MS);
  return Math.max(usualMs, leastMs + node.distanceMs);
}
