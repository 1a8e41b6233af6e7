import { LONG_SILENCE_MS, MIN_SILENCE_MS, MAX_WAIT_FRACTION } from '../../core/load/tuning.js';
import type { Connection } from '../connection/connection.js';
import type { CallClass } from '../connection/nodes/call-class.js';
import { buildProbeOptions } from '../connection/probes/lagging-nodes.js';
import type { NodeState } from '../connection/nodes/node-state.js';
import type { RouteRequest } from '../connection/routing/router.js';
import { REQUEST_HOLD_MS, SILENCE_MS, REQUEST_TICK_MS } from '../connection/tuning.js';
import type { RequestLimits } from './request-limits.js';

/** The properties of a request that hedging depends on. */
export interface HedgedRequest extends RouteRequest {
  readonly key: Uint8Array;
  readonly callClass: CallClass;
  readonly deadlineMs: number;
  readonly limits: RequestLimits;
}

/**
 * Decides when a request is also sent to a second node while the first may still respond (Dean and
 * Barroso, "The Tail at Scale", 2013). Each request's attempt loop polls it while it waits.
 *
 * A missing response may just mean a slow request or a slow cluster, where a hedge would only add
 * load and could abort a commit. So a silent node is probed first. A request is hedged if the node
 * is lagging, or if the request seems to have been lost.
 */
export class Hedging {
  /** The number of hedged attempts sent so far. */
  count = 0;

  constructor(private readonly connection: Connection) {}

  /**
   * Returns when to call {@link chooseHedgeNode} next, for an attempt sent to `node` at `sentAtMs`.
   * That is when the node would become silent, but no sooner than the request timer's next tick.
   */
  nextCheckMs(callClass: CallClass, node: NodeState, sentAtMs: number, nowMs: number): number {
    const silentAtMs =
      node.health.lastProgressMs(callClass, sentAtMs) + probeAfterMs(node, callClass);
    return Math.max(silentAtMs, nowMs + REQUEST_TICK_MS / 2);
  }

  /**
   * Whether the attempt is taking unusually long although its node is responsive, which means that
   * the node is waiting for replicas. The node is responsive if it has recently responded to
   * similar requests or, when no node has, if it responds to pings.
   */
  isWaitingForReplicas(
    callClass: CallClass,
    node: NodeState,
    sentAtMs: number,
    nowMs: number,
  ): boolean {
    if (nowMs - sentAtMs < node.health.responseTimes[callClass].silenceThresholdMs(REQUEST_HOLD_MS))
      return false;
    const hasRecentResponse = ({ health }: NodeState) =>
      nowMs - health.responseTimes[callClass].lastResponseMs < REQUEST_HOLD_MS;
    return (
      hasRecentResponse(node) ||
      (!this.connection.map.nodes.some(hasRecentResponse) &&
        this.connection.lagging.respondsToPings(node, sentAtMs))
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
    const { health } = node;
    const { lagging, router } = this.connection;
    // A large message in transit counts as progress.
    if (node.link.isTransferring === true) health.onTransferring(nowMs);
    const lastProgressMs = health.lastProgressMs(callClass, sentAtMs);
    const silentAtMs = lastProgressMs + probeAfterMs(node, callClass);
    if (nowMs < silentAtMs) return undefined;

    // A second coordinator would preempt the first one's Paxos rounds, so for Paxos requests a
    // brief delay does not count as lagging.
    const minLagMs = usesPaxos(callClass) ? SILENCE_MS.linear : MIN_SILENCE_MS;
    lagging.probe(node, request.key, minLagMs, buildProbeOptions(request.options));

    const maxWaitMs = MAX_WAIT_FRACTION * (request.deadlineMs - sentAtMs);
    // A hedge could abort a commit that is merely queued.
    if (callClass === 'commit' && health.isOnlyBusy(silentAtMs, maxWaitMs, nowMs)) return undefined;
    const longSilenceMs = health.responseTimes[callClass].silenceThresholdMs(LONG_SILENCE_MS);
    const isLongSilent = nowMs - lastProgressMs >= longSilenceMs;
    // The request may be lost if the node has responded to a probe that was sent after it, but has
    // long responded to no request of this class.
    const mayBeLost =
      isLongSilent && health.respondedToProbeAfter(sentAtMs) && !usesPaxos(callClass);
    if (!health.isLagging && !mayBeLost) return undefined;
    const other = router.route(request, nowMs, /* except */ node);
    if (other === undefined) return undefined;
    const { lastResponseMs } = other.health.responseTimes[callClass];
    // The throttle may delay the hedge only while more than half of the timeout, and more than a
    // second, is left.
    const canWait = request.deadlineMs - nowMs > Math.max(nowMs - sentAtMs, LONG_SILENCE_MS);
    if (!request.limits.hedges.admit({ callClass, lastProgressMs, lastResponseMs, canWait }, nowMs))
      return undefined;
    this.count++;
    return other;
  }
}

function usesPaxos(callClass: CallClass): callClass is 'linear' | 'commit' {
  return callClass === 'linear' || callClass === 'commit';
}

/**
 * Returns how long a node may be silent before it is probed. The adaptive part, four times the
 * typical response time, is capped because it could exceed the timeout after a slow period.
 */
function probeAfterMs(node: NodeState, callClass: CallClass): number {
  const minMs = SILENCE_MS[usesPaxos(callClass) ? callClass : 'plain'];
  const usualMs = Math.min(
    node.health.responseTimes[callClass].silenceThresholdMs(),
    LONG_SILENCE_MS,
  );
  return Math.max(usualMs, minMs + node.roundTrips.minMs);
}
