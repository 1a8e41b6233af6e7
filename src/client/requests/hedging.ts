import type { RetryBudget } from '../../core/load/retry-budget.js';
import { LONG_SILENCE_MS, MIN_SILENCE_MS, MAX_WAIT_FRACTION } from '../../core/load/tuning.js';
import type { CallClass } from '../connection/nodes/call-class.js';
import type { ClusterMap } from '../connection/discovery/cluster-map.js';
import { buildProbeOptions, type LaggingNodes } from '../connection/lagging-nodes.js';
import type { NodeState } from '../connection/nodes/node-state.js';
import type { RouteRequest } from '../connection/routing/route-cost.js';
import { HEDGE_BATCH_SIZE, REQUEST_HOLD_MS, SILENCE_MS, SWEEP_MS } from '../connection/tuning.js';

/** The properties of a request that hedging depends on. */
export interface HedgedRequest extends RouteRequest {
  readonly key: Uint8Array;
  readonly callClass: CallClass;
  readonly deadlineMs: number;
}

/**
 * Decides when a request is also sent to a second node while the first may still respond (Dean and
 * Barroso, "The Tail at Scale", 2013). Each request's attempt loop polls it while it waits.
 *
 * A missing response may just mean a slow request or a slow cluster, where a hedge would only add
 * load and could abort a commit. So there are two steps:
 *
 * 1. A node that has been *silent* (has responded to no similar request) for a while is *probed*:
 *    test requests compare it with other nodes.
 * 2. A request is hedged if the probe shows that the node is *lagging* (clearly slower than
 *    another), or if the request seems to have been lost.
 *
 * Response times are tracked separately for each `CallClass`, such as plain requests, LINEARIZABLE
 * requests (`linear`) and commits.
 */
export class Hedging {
  /** The number of hedged attempts sent so far. */
  count = 0;
  #hedgedCommitAtMs = -Infinity;
  #hedgedLinearAtMs = -Infinity;
  /** The number of LINEARIZABLE requests in the current batch of hedges. */
  #batchSize = 0;

  constructor(
    private readonly map: ClusterMap,
    private readonly budget: RetryBudget,
    private readonly lagging: LaggingNodes,
  ) {}

  /**
   * Returns when to call {@link chooseHedgeNode} next, for an attempt sent to `node` at `sentAtMs`.
   */
  nextCheckMs(callClass: CallClass, node: NodeState, sentAtMs: number, nowMs: number): number {
    const silentAtMs = lastProgressAtMs(node, callClass, sentAtMs) + probeAfterMs(node, callClass);
    return Math.max(silentAtMs, nowMs + SWEEP_MS / 2);
  }

  /**
   * Whether the attempt is taking unusually long although its node is responsive, which means that
   * it is stuck waiting for replicas. The node is responsive if it has recently responded to
   * similar requests or, when no node has, if it responds to pings.
   */
  isStuckOnReplicas(
    callClass: CallClass,
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): boolean {
    if (nowMs - sentAtMs < node.responseTimes[callClass].silenceThresholdMs(REQUEST_HOLD_MS))
      return false;
    const hasRecentResponse = ({ responseTimes }: NodeState) =>
      nowMs - responseTimes[callClass].lastResponseMs < REQUEST_HOLD_MS;
    return (
      hasRecentResponse(node) ||
      (!this.map.nodes.some(hasRecentResponse) && this.lagging.respondsToPings(node, sentAtMs))
    );
  }

  /** Returns the node to send a hedged attempt to, or undefined to keep waiting for `node`. */
  chooseHedgeNode(
    request: HedgedRequest,
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): NodeState | undefined {
    const { callClass } = request;
    // A large message that is still being transferred counts as progress.
    if (node.link.isTransferring === true) node.transferredAtMs = nowMs;
    const lastProgressMs = lastProgressAtMs(node, callClass, sentAtMs);
    const silentAtMs = lastProgressMs + probeAfterMs(node, callClass);
    if (nowMs < silentAtMs) return undefined;

    // Step 1: probe the silent node. A second coordinator would preempt the first one's Paxos
    // rounds, so for Paxos requests a brief delay does not count as lagging.
    const minLagMs = usesPaxos(callClass) ? SILENCE_MS.linear : MIN_SILENCE_MS;
    // Probe the node. This sets `node.lagging` later if it is slower than another by `minLagMs`.
    this.lagging.suspect(node, request.key, minLagMs, buildProbeOptions(request.options));

    // Step 2: decide whether to hedge.
    const maxWaitMs = MAX_WAIT_FRACTION * (request.deadlineMs - sentAtMs);
    if (callClass === 'commit' && isOnlyBusy(node, silentAtMs, maxWaitMs, nowMs)) return undefined;
    const longSilenceMs = node.responseTimes[callClass].silenceThresholdMs(LONG_SILENCE_MS);
    const isLongSilent = nowMs - lastProgressMs >= longSilenceMs;
    const respondedToLaterProbe = node.respondedProbeSentAtMs > sentAtMs;
    const mayBeLost = isLongSilent && respondedToLaterProbe && !usesPaxos(callClass);
    // The last argument of `route` excludes the silent node.
    const other = node.lagging || mayBeLost ? this.map.route(request, nowMs, node) : undefined;
    if (other === undefined) return undefined;
    // Two coordinators of one commit slow each other down. If the first node was merely slow, a
    // burst of hedges would keep any commit from finishing. So commits are hedged one at a time
    // until the other node has responded to one.
    if (callClass === 'commit' && other.responseTimes.commit.lastResponseMs <= lastProgressMs) {
      if (nowMs - this.#hedgedCommitAtMs < MIN_SILENCE_MS) return undefined;
      this.#hedgedCommitAtMs = nowMs;
    }
    // A burst of LINEARIZABLE requests can stall a healthy node. Hedging them all would stall the
    // next node too, and their Paxos rounds would preempt each other. So they are hedged in
    // batches. Any response from either node starts a new batch, and so does a newer request.
    if (callClass === 'linear') {
      const { lastResponseMs } = other.responseTimes.linear;
      if (Math.max(lastProgressMs, lastResponseMs) > this.#hedgedLinearAtMs) this.#batchSize = 0;
      // Leave the hedge at least half of the timeout. Requests with a short timeout never wait.
      const canWait = request.deadlineMs - nowMs > Math.max(nowMs - sentAtMs, LONG_SILENCE_MS);
      if (this.#batchSize >= HEDGE_BATCH_SIZE && canWait) return undefined;
    }
    // A hedge costs a token from the connection's retry budget.
    if (!this.budget.withdraw(nowMs)) return undefined;
    if (callClass === 'linear') {
      this.#batchSize++;
      this.#hedgedLinearAtMs = nowMs;
    }
    this.count++;
    return other;
  }
}

/** Whether requests of this class run Paxos rounds. */
function usesPaxos(callClass: CallClass): callClass is 'linear' | 'commit' {
  return callClass === 'linear' || callClass === 'commit';
}

/**
 * Whether the node is merely busy, so that its commits are only queued and a hedge could abort
 * them. The node counts as busy until it has failed to serve probes for as long as one commit
 * takes, or for `maxMs`.
 */
function isOnlyBusy(node: NodeState, silentAtMs: number, maxMs: number, nowMs: number): boolean {
  // `unservedSinceMs` is the send time of the first probe that the node has not served. It is
  // Infinity if the node has served its last probe, and the result is then true.
  const { unservedSinceMs, responseTimes } = node;
  // If the node went on serving probes after its commits stalled, a commit takes at least that long.
  const servedWhileSilentMs = unservedSinceMs - silentAtMs;
  const commitMs = Math.max(responseTimes.commit.typicalMs, servedWhileSilentMs);
  return nowMs - unservedSinceMs < Math.min(commitMs, maxMs);
}

/**
 * Returns when the node last showed progress on this class of requests, but at least `sentAtMs`.
 */
function lastProgressAtMs(node: NodeState, callClass: CallClass, sentAtMs: number): number {
  return Math.max(sentAtMs, node.responseTimes[callClass].lastResponseMs, node.transferredAtMs);
}

/**
 * Returns how long a node may be silent before it is probed. The adaptive part, four times the
 * typical response time, is capped because it could exceed the timeout after a slow period.
 */
function probeAfterMs(node: NodeState, callClass: CallClass): number {
  const minMs = SILENCE_MS[usesPaxos(callClass) ? callClass : 'plain'];
  const usualMs = Math.min(node.responseTimes[callClass].silenceThresholdMs(), LONG_SILENCE_MS);
  return Math.max(usualMs, minMs + node.minRoundTripMs);
}
