import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { formatNames } from '../../output/format.js';

/** States in which a node takes no requests, not even reads. */
const NOT_READY: ReadonlySet<string> = new Set(['waiting', 'removed', 'refilling', 'stopping']);

/**
 * How long after its start a node waits for its peers to reach it. Kubernetes caches DNS records for
 * 30 seconds, and an attempt to connect to the old address takes up to 5 more. After that the link
 * itself is broken, and waiting would only keep a working node out of service.
 */
export const MAX_PEER_WAIT_MS = 40_000;

/** Decides the response of `/health/ready` for one process. */
export class Readiness {
  #hasBeenReady = false;

  /** Returns undefined if the node is ready. */
  whyNotReady(report: NodeStatusReport): string | undefined {
    const { state, reason, conditions, uptimeMs } = report;
    if (NOT_READY.has(state)) return `${state}: ${reason}`;
    if (conditions?.cutOff) return 'cut off: it reaches no majority of the replicas for most keys';
    // Checked only at startup: later, one faulty peer could otherwise make all other nodes unready.
    if (this.#hasBeenReady || uptimeMs >= MAX_PEER_WAIT_MS) return undefined;
    const awaited = report.members
      .filter(
        ({ nodeId, status }) => status !== 'dead' && conditions?.unheardPeers.includes(nodeId),
      )
      .map(({ nodeId }) => nodeId);
    if (awaited.length > 0) {
      const seconds = Math.ceil((MAX_PEER_WAIT_MS - uptimeMs) / 1_000);
      return `starting: ${formatNames(awaited)} cannot reach this node yet. It waits up to ${seconds} s more, in case a DNS cache has its old address`;
    }
    this.#hasBeenReady = true;
    return undefined;
  }
}
