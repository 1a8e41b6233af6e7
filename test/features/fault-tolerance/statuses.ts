// Builds the statuses of clusters with any layout from the status of one real node.
import type { ClusterStatus, RespondingMember } from '../../../cli/admin/cluster-status.js';
import { fetchClusterStatus } from '../../../cli/admin/node-reports.js';
import type { MemberChangeReport } from '../../../src/io/messages/member-rpcs.js';
import type {
  Conditions,
  LoadStatus,
  NodeStatusReport,
  PeerStatusReport,
} from '../../../src/wire/messages/reports.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';

export type Edit = (report: NodeStatusReport) => Partial<NodeStatusReport>;

/** The user has named no consistency level or zone that must stay available. */
export const NO_REQUIRED_LEVEL = { consistency: undefined, zone: undefined };

let real: ClusterStatus;

/** Call this in `beforeAll`. */
export async function sampleRealStatus(): Promise<void> {
  await using cluster = await InProcessCluster.start(3, { inMemory: true });
  real = await fetchClusterStatus(cluster.settings);
}

/**
 * Builds the status of a healthy cluster. `zones` has one letter per node: `aab` puts n1 and n2 in
 * zone a, and n3 in zone b. `edits` change the reports of single nodes, by id.
 */
export function buildStatus(
  zones: string,
  replicationFactor: number,
  edits: Record<string, Edit> = {},
): ClusterStatus {
  const sample = (real.nodes[0] as RespondingMember).report;
  const members = zones
    .split('')
    .map((zone, at) => ({ id: `n${at + 1}`, address: `h:${at + 1}`, zone }));
  const nodes = members.map((member) => {
    const peers = members
      .filter((other) => other !== member)
      .map(({ id }) => ({ ...(sample.peers[0] as PeerStatusReport), nodeId: id }));
    const healthy = {
      ...sample,
      ...withLoad({ peers: [] })(sample),
      peers,
      storeBytes: 1e6,
      uptimeMs: 60_000,
    };
    const report = { ...healthy, ...edits[member.id]?.(healthy) };
    return { ...member, endpoint: member.address, roundTripMs: 1, report };
  });
  return { cluster: { ...real.cluster, members, replicationFactor }, nodes };
}

export function withLoad(fields: Partial<LoadStatus>): Edit {
  return ({ load }) => ({ load: { ...load, ...fields } });
}

export function withMemberChange(fields: Partial<MemberChangeReport>): Edit {
  return ({ memberChange }) => ({
    memberChange: { ...(memberChange as MemberChangeReport), ...fields },
  });
}

export function withConditions(fields: Partial<Conditions>): Edit {
  return ({ conditions }) => ({ conditions: { ...conditions, ...fields } });
}

/** Removes these nodes from a node's connected peers. */
export function cutFrom(...ids: string[]): Edit {
  return ({ peers }) => ({ peers: peers.filter(({ nodeId }) => !ids.includes(nodeId)) });
}

/** The same cluster after these nodes have gone down, and all others have noticed. */
export function withNodesDown(status: ClusterStatus, ids: readonly string[]): ClusterStatus {
  const nodes = status.nodes.map(({ report, ...node }) => ({
    ...node,
    report:
      report && !ids.includes(node.id) ? { ...report, ...cutFrom(...ids)(report) } : undefined,
  }));
  return { ...status, nodes };
}
