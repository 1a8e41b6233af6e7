import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import { reachesMajority } from '../observe/peers.js';
import { formatNames } from '../output/durations.js';

/** States in which a node takes no requests, not even reads. */
const NOT_READY: ReadonlySet<string> = new Set(['waiting', 'removed', 'refilling', 'stopping']);

/** Decides the response of `/health/ready` for one process. */
export class Readiness {
  #hasBeenReady = false;

  /** Returns undefined if the node is ready. */
  whyNotReady(report: NodeStatusReport): string | undefined {
    const { state, reason, conditions } = report;
    if (NOT_READY.has(state)) return `${state}: ${reason}`;
    if (!reachesMajority(report) && !conditions?.hasRegionalQuorum)
      return 'cut off: it reaches no majority of the members';
    // Checked only at startup: later, one faulty peer could otherwise make all other nodes unready.
    if (this.#hasBeenReady) return undefined;
    const awaited = report.members
      .filter(
        ({ nodeId, status }) => status !== 'dead' && conditions?.unheardPeers.includes(nodeId),
      )
      .map(({ nodeId }) => nodeId);
    if (awaited.length > 0)
      return `starting: ${formatNames(awaited)} cannot reach this node yet. If this persists, check DNS and firewalls`;
    this.#hasBeenReady = true;
    return undefined;
  }
}
