// Defines `ClusterStatus`, the member list plus the status of every member at one time, which most
// admin commands and the web console work from. Also has the helpers that refresh it, compute rates
// from it, and send a further call to each member.

import { KvError } from '../../src/core/errors.js';
import type { Welcome } from '../../src/io/messages/link.js';
import { subtractHistograms } from '../../src/observe/histogram.js';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import type {
  Durations,
  LoadStatus,
  NodeStatusReport,
  SlowResponse,
} from '../../src/wire/messages/reports.js';
import { fetchClusterStatus, withNode, type NodeReport } from './node-reports.js';
import { note } from '../output/output.js';
import type { Settings } from '../options/settings.js';
import { requireKvError } from '../output/failure.js';
import { cellOf } from '../../src/core/cluster/cells.js';
import { hasKeyGroups } from '../../src/core/cluster/cluster-id.js';
import { hashKey } from '../../src/core/cluster/key-groups.js';
import { createPlacement, partitionOf, type Placement } from '../../src/core/cluster/placement.js';
import { EVERY_PARTITION, idsOf, computeReplicas } from '../../src/core/members/member-list.js';

/** A member with its current status (`report`) and possibly an earlier one (`before`). */
export interface ObservedMember extends NodeReport {
  /** The node's slow requests, hot keys and busiest clients, if they were fetched. */
  readonly slow?: SlowResponse | undefined;
  /** The node's welcome, which includes its limits, if it was fetched. */
  readonly welcome?: Welcome | undefined;
}

/** A member that returned its status. */
export type RespondingMember = ObservedMember & { readonly report: NodeStatusReport };

export interface ClusterStatus {
  /** One node's welcome, which describes the cluster and includes the member list. */
  readonly cluster: Welcome;
  readonly nodes: readonly ObservedMember[];
  /** For each very large partition, a sentence about its largest key group, if that was fetched. */
  readonly groupNotes?: ReadonlyMap<number, string>;
}

export function listResponding({ nodes }: ClusterStatus): RespondingMember[] {
  return nodes.filter((node): node is RespondingMember => node.report !== undefined);
}

/**
 * Returns the `HOST:PORT` of an endpoint. In `HOST:PORT/ID`, the id names a member to forward to.
 */
export function stripForwardTarget(endpoint: string): string {
  return endpoint.replace(/\/.*/, '');
}

/**
 * Queries all members again, and keeps each one's previous status as `before`. It also tries the
 * members that responded earlier, in case the node at --endpoints has gone.
 */
export async function refreshStatus(
  settings: Settings,
  earlier: ClusterStatus,
): Promise<ClusterStatus> {
  const respondingEndpoints = listResponding(earlier).map(({ endpoint }) =>
    stripForwardTarget(endpoint),
  );
  const { cluster, nodes } = await fetchClusterStatus({
    ...settings,
    endpoints: [...new Set([...respondingEndpoints, ...settings.endpoints])],
  });
  // A node gets a new writer id at each start, so a restarted node has no previous status.
  const findPreviousReport = ({ report }: NodeReport) =>
    listResponding(earlier).find((node) => node.report.writer === report?.writer)?.report;
  return { cluster, nodes: nodes.map((node) => ({ ...node, before: findPreviousReport(node) })) };
}

/**
 * Returns a counter's growth per second between the node's two statuses, or undefined if either is
 * missing.
 */
export function computeCounterRate(
  { before, report }: ObservedMember,
  count: (load: LoadStatus) => number,
): number | undefined {
  if (!before || !report) return undefined;
  const seconds = Math.max(report.uptimeMs - before.uptimeMs, 1) / 1_000;
  return (count(report.load) - count(before.load)) / seconds;
}

/** Returns the samples that the selected histograms gained between the node's two statuses. */
export function computeRecentDurations(
  { before, report }: ObservedMember,
  pick: (load: LoadStatus) => Durations[],
): Durations {
  return before && report
    ? subtractHistograms(pick(before.load), pick(report.load))
    : subtractHistograms([], []);
}

/**
 * Calls all members concurrently, and returns responses and failures by node id. A member that sent
 * no status fails without being called.
 */
export async function queryAllNodesSettled<T>(
  settings: Settings,
  { nodes }: ClusterStatus,
  query: (client: UnaryClient, id: string) => Promise<T>,
) {
  const results = { responses: new Map<string, T>(), failures: new Map<string, KvError>() };
  const queryOne = async ({ id, endpoint, report, reason }: ObservedMember): Promise<void> => {
    try {
      if (report === undefined) throw new KvError('UNAVAILABLE', reason ?? 'no answer');
      results.responses.set(id, await withNode(endpoint, settings, (client) => query(client, id)));
    } catch (error) {
      results.failures.set(id, requireKvError(error));
    }
  };
  await Promise.all(nodes.map(queryOne));
  return results;
}

/**
 * Like {@link queryAllNodesSettled}, but warns about members that did not respond, and throws if
 * none did.
 */
export async function queryAllNodes<T>(
  settings: Settings,
  status: ClusterStatus,
  query: (client: UnaryClient, id: string) => Promise<T>,
): Promise<Map<string, T>> {
  const { responses, failures } = await queryAllNodesSettled(settings, status, query);
  const errors = [...failures.values()];
  if (responses.size === 0) throw errors.find(({ retryable }) => !retryable) ?? errors[0];
  // The caller may supply its own handler for omitted members. The default prints a warning.
  const { onMemberOmitted = (id, why) => note(`warning: no results from ${id}: ${why}`) } =
    settings;
  for (const [id, { message }] of failures) onMemberOmitted(id, message);
  return responses;
}

/** Converts a time on one node's clock to the cluster's median clock. */
export function toClusterTime({ nodes }: ClusterStatus, nodeId: string, atMs: number): number {
  return atMs - (nodes.find(({ id }) => id === nodeId)?.report?.offsetMs ?? 0);
}

export function buildPlacement({ cluster }: ClusterStatus): Placement {
  return createPlacement(cluster.members, cluster.replicationFactor);
}

/** Returns the name of a member's cell, or undefined if it is in none. */
export function findCellName(
  { members }: Pick<Placement, 'members'>,
  id: string,
): string | undefined {
  const member = members.find((each) => each.id === id);
  return member && cellOf(member);
}

/** The ids of the replicas of each partition. */
export function listReplicaIdSets({
  cluster: { members, replicationFactor },
}: ClusterStatus): string[][] {
  return computeReplicas({ members, replication: replicationFactor }).map(idsOf);
}

/**
 * Returns the number of keys in each partition, on the replica that has the most. All numbers are 0
 * in a cluster without key groups.
 */
export function countPartitionKeys(nodes: readonly ObservedMember[]): number[] {
  return EVERY_PARTITION.map((partition) =>
    Math.max(0, ...nodes.map(({ report }) => report?.partitionKeys?.[partition] ?? 0)),
  );
}

/** Returns the replicas of a key, in order of preference. */
export function findKeyReplicas(status: ClusterStatus, key: Uint8Array): ObservedMember[] {
  const partition = partitionOf(hashKey(key, hasKeyGroups(status.cluster.clusterId)));
  const ids = listReplicaIdSets(status)[partition] ?? [];
  return ids.flatMap((id) => status.nodes.find((node) => node.id === id) ?? []);
}

/**
 * Returns the serving nodes. If there are none, returns all nodes, so that their errors can explain
 * why.
 */
export function preferServing(nodes: readonly ObservedMember[]): readonly ObservedMember[] {
  const serving = nodes.filter(({ report }) => report?.state === 'serving');
  return serving.length > 0 ? serving : nodes;
}
