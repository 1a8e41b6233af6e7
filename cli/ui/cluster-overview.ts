// Converts the nodes' status reports into the overview and chart data that the web console shows.
// It reuses the logic of `kvctl doctor`, `top` and `cluster status`.

import { hasKeyGroups } from '../../src/core/cluster/cluster-id.js';
import { subtractHistograms, quantileMs, sum } from '../../src/observe/histogram.js';
import { collectFindings } from '../admin/findings/findings.js';
import {
  computeRecentDurations,
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from '../admin/cluster-status.js';
import { computeNodeLoad } from '../admin/node-load.js';
import { computeVerdict } from '../admin/verdict.js';
import { formatItems, joinNames } from '../output/format.js';
import { describeUpgrade } from '../admin/upgrade-view.js';
import type { ClusterOverview, NodeRow, Partition, Sample } from './api.js';
import { reaches } from '../admin/peers.js';
import { buildCellRows } from '../admin/tolerance/cell-view.js';
import { formatTolerance } from '../admin/tolerance/tolerance-view.js';
import { reportLiveTolerance } from '../admin/tolerance/unavailable-nodes.js';

const MAX_WAIT_REASONS = 3;

/**
 * Builds the overview. `halted` maps the id of each local node that is not running to its process
 * state, such as `paused`.
 */
export function buildOverview(
  polled: ClusterStatus & Pick<ClusterOverview, 'partitions' | 'history'>,
  halted: ReadonlyMap<string, string>,
): Omit<ClusterOverview, 'readOnly' | 'local'> {
  const { cluster, partitions, history } = polled;
  const status = { cluster, nodes: polled.nodes.map((node) => excludeHaltedNodes(halted, node)) };
  // Doctor can only guess why a node does not respond. For a local process, the cause is known.
  const haltedFindings = Array.from(halted, ([id, state]) => ({
    fails: true,
    sentence: `${id} ${state === 'died' ? 'has' : state === 'paused' ? 'is' : 'was'} ${state}.`,
    advice: `Select it above and press ${state === 'paused' ? 'Resume' : 'Start'}.`,
  }));
  return {
    name: cluster.clusterName,
    replication: Math.min(cluster.replicationFactor, status.nodes.length),
    keyGroups: hasKeyGroups(cluster.clusterId),
    cells: buildCellRows(status),
    verdict: computeVerdict(status),
    tolerance: formatTolerance(reportLiveTolerance(status)),
    findings: [
      ...haltedFindings,
      ...collectFindings(status).filter(({ node }) => !halted.has(node)),
    ],
    // The first line of `describeUpgrade` only lists the nodes' features, so it is dropped.
    changesInProgress: [...describeMemberChange(status), ...describeUpgrade(status.nodes).slice(1)],
    nodes: status.nodes.map((node) => buildNodeRow(node, halted.get(node.id))),
    partitions,
    history,
  };
}

/**
 * Returns the node's status as it will be once all nodes have noticed the halted processes: a
 * halted node has no report, and is missing from the other nodes' peer lists.
 */
function excludeHaltedNodes(
  halted: ReadonlyMap<string, string>,
  node: ObservedMember,
): ObservedMember {
  if (halted.size === 0) return node;
  if (node.report === undefined || halted.has(node.id)) return { ...node, report: undefined };
  const peers = node.report.peers.filter(({ nodeId }) => !halted.has(nodeId));
  return { ...node, report: { ...node.report, peers } };
}

function buildNodeRow(node: ObservedMember, haltedState: string | undefined): NodeRow {
  const { zone, address, report } = node;
  const reachablePeers = report?.peers.filter(({ nodeId }) => reaches(node, nodeId)) ?? [];
  return {
    ...computeNodeLoad(node),
    ...(haltedState && { state: haltedState }),
    zone,
    address,
    reason: report?.reason ?? node.reason ?? '',
    isResponding: report !== undefined,
    release: report?.release,
    offsetMs: report?.offsetMs,
    keys: report?.contents?.keys,
    faults: describeFaults(node),
    links: Object.fromEntries(reachablePeers.map((peer) => [peer.nodeId, round(peer.roundTripMs)])),
  };
}

function describeFaults({ report }: ObservedMember): readonly string[] {
  // A report without structured `conditions` offers only the node's own descriptions.
  if (report === undefined) return [];
  // `dropTo` and `dropFrom` list the nodes to and from which messages are dropped.
  const { dropTo, dropFrom, delayMs, skewMs } = report.conditions.injected;
  const cut = [...new Set([...dropTo, ...dropFrom])].sort();
  return [
    cut.length > 0 && `cut off from ${joinNames(cut)}`,
    delayMs > 0 && `delayed by ${delayMs} ms`,
    skewMs !== 0 && `${Math.abs(skewMs)} ms ${skewMs > 0 ? 'ahead' : 'behind'}`,
  ].filter((fault) => fault !== false);
}

/** Describes the membership change in progress, if any, and what it is waiting for. */
function describeMemberChange(status: ClusterStatus): string[] {
  const changeReports = listResponding(status).flatMap(({ id, report: { memberChange } }) =>
    memberChange?.change ? { id, ...memberChange } : [],
  );
  if (changeReports[0] === undefined) return [];
  const waitReasons = changeReports.flatMap(({ id, obstacle, partitionsArriving }) => {
    // `obstacle` is the reason why the change is blocked on this node, or empty.
    if (obstacle !== '') return `${id}: ${obstacle}.`;
    return partitionsArriving > 0
      ? `${id} is waiting for ${formatItems(partitionsArriving, 'partition')}.`
      : [];
  });
  return [
    [
      `Membership change in progress: ${changeReports[0].change}.`,
      ...waitReasons.slice(0, MAX_WAIT_REASONS),
    ].join(' '),
  ];
}

/** Computes one point of the charts: the metrics of `kvctl top`, for the whole cluster. */
export function computeSample({ nodes }: ClusterStatus, partitions: readonly Partition[]): Sample {
  const rows = nodes.map(computeNodeLoad);
  const total = (field: 'requestsPerSecond' | 'errorsPerSecond' | 'hints') => {
    const reportedValues = rows.flatMap((row) => row[field] ?? []);
    return reportedValues.length === 0 ? null : round(sum(reportedValues));
  };
  // Each node's histogram of its recent gets and puts.
  const latencies = nodes.map((node) =>
    computeRecentDurations(node, ({ durations }) =>
      durations.flatMap((each) => (['get', 'put'].includes(each.operation) ? each.took : [])),
    ),
  );
  // With nothing to subtract, this adds up the nodes' histograms.
  const p99Ms = quantileMs(subtractHistograms([], latencies), 0.99);
  const hasComparedPartitions = partitions.some(({ state }) => state !== 'unknown');
  return {
    atMs: Date.now(),
    requests: total('requestsPerSecond'),
    errors: total('errorsPerSecond'),
    p99Ms: p99Ms === undefined ? null : round(p99Ms),
    hints: total('hints'),
    differing: hasComparedPartitions
      ? partitions.filter(({ state }) => state === 'differs').length
      : null,
  };
}

/** Rounds to two decimals. Every response carries the whole history, so numbers are kept short. */
function round(value: number): number {
  return Math.round(value * 100) / 100;
}
