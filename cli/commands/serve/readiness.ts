import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { joinNames } from '../../output/format.js';

/**
 * The states in which a node accepts no requests, not even reads. `refilling` means that it has
 * lost data and is copying it back.
 */
const NOT_READY_STATES: ReadonlySet<string> = new Set([
  'waiting',
  'removed',
  'refilling',
  'stopping',
]);

/**
 * How long after its start a node waits for its peers to reach it. A restarted node may have a new
 * address. Kubernetes caches DNS records for 30 seconds, and an attempt to connect to the old
 * address takes up to 5 more. Beyond that, the network link itself must be broken, and waiting
 * would only keep a working node out of service.
 */
export const MAX_PEER_WAIT_MS = 40_000;

/**
 * Decides the response to a node's readiness probe, `/health/ready`. A node is ready if it accepts
 * requests and reaches a majority of replicas. At startup it also waits until every peer that is
 * not dead has reached it.
 */
export class Readiness {
  #hasBeenReady = false;

  /** Returns the reason why the node is not ready, or undefined if it is ready. */
  findUnreadyReason(report: NodeStatusReport): string | undefined {
    const { state, reason, conditions, uptimeMs } = report;
    if (NOT_READY_STATES.has(state)) return `${state}: ${reason}`;
    if (conditions.cutOff)
      return 'cut off: it cannot reach a majority of the replicas for most keys';
    // Checked only at startup: later, one faulty peer could otherwise make all other nodes unready.
    if (this.#hasBeenReady || uptimeMs >= MAX_PEER_WAIT_MS) return undefined;
    // `unheardPeers` are the members that have not yet found this node serving.
    const awaitedPeers = report.members
      .filter(({ nodeId, status }) => status !== 'dead' && conditions.unheardPeers.includes(nodeId))
      .map(({ nodeId }) => nodeId);
    if (awaitedPeers.length > 0) {
      const seconds = Math.ceil((MAX_PEER_WAIT_MS - uptimeMs) / 1_000);
      return `starting: ${joinNames(awaitedPeers)} cannot reach this node yet. It waits up to ${seconds} s more, in case a DNS cache has its old address`;
    }
    this.#hasBeenReady = true;
    return undefined;
  }
}
