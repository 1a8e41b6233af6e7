// Converts the nodes' status reports into the overview and chart data that the web console shows.
// It reuses the logic of `kvctl doctor`, `top` and `cluster status`.

import { hasKeyGroups } from '../../src/core/cluster/cluster-id.js';
import { KvError } from '../../src/core/errors.js';
import { subtractHistograms, quantileMs, sum } from '../../src/observe/histogram.js';
import { collectFindings } from '../admin/findings/findings.js';
import {
  computeRecentDurations,
  listResponding,
  type ClusterStatus,
  type ObservedMember,
} from '../admin/cluster-status.js';
import { computeNodeLoad } from '../admin/node-load.js';
import { computeVerdict, type Finding } from '../admin/verdict.js';
import { formatItems, joinNames } from '../output/format.js';
import { describeUpgrade } from '../admin/upgrade-view.js';
import type { ClusterOverview, NodeRow, Partition, Sample } from './api.js';
import { reaches } from '../admin/peers.js';
import { buildCellRows } from '../admin/tolerance/cell-view.js';
import { formatTolerance } from '../admin/tolerance/tolerance-view.js';
import { reportLiveTolerance } from '../admin/tolerance/availability.js';

const MAX_WAIT_REASONS = 3;

/**
 * Builds the overview. `halted` is given for the local cluster. It maps the id of each node that is
 * not running to its process state, such as `paused`.
 */
export function buildOverview(
  polled: ClusterStatus & Pick<ClusterOverview, 'partitions' | 'history'>,
  halted: ReadonlyMap<string, string> | undefined,
): Omit<ClusterOverview, 'readOnly' | 'local'> {
  const { cluster, partitions, history } = polled;
  // A process that runs, but accepts no connections, has not opened its port yet.
  const starting = polled.nodes
    .filter(({ failure }) => halted && failure instanceof KvError && failure.code === 'UNAVAILABLE')
    .map(({ id }) => [id, 'starting'] as const);
  const processStates = new Map([...starting, ...(halted ?? [])]);
  const nodes = polled.nodes.map((node) => excludeHaltedNodes(processStates, node));
  const status = { cluster, nodes };
  // Doctor can only guess why a node does not respond. For a local process, the cause is known.
  const findings = [
    ...Array.from(processStates, ([id, state]) => describeProcess(id, state)),
    ...collectFindings(status).filter(({ node }) => !processStates.has(node)),
  ];
  const tolerance = reportLiveTolerance(status);
  return {
    name: cluster.clusterName,
    replication: Math.min(cluster.replicationFactor, status.nodes.length),
    keyGroups: hasKeyGroups(cluster.clusterId),
    cells: buildCellRows(status),
    verdict: computeVerdict(status, tolerance),
    tolerance: formatTolerance(tolerance),
    findings,
    // The first line of `describeUpgrade` only lists the nodes' features, so it is dropped.
    changesInProgress: [...describeMemberChange(status), ...describeUpgrade(status.nodes).slice(1)],
    nodes: status.nodes.map((node) => buildNodeRow(node, processStates.get(node.id), findings)),
    partitions,
    history,
  };
}

function describeProcess(id: string, state: string): Finding {
  const failure = { trouble: 'node-down', node: id, fails: true };
  if (state === 'starting')
    return { ...failure, sentence: `${id} is starting.`, advice: 'Wait a few seconds.' };
  return {
    ...failure,
    sentence: `${id} ${state === 'died' ? 'has' : state === 'paused' ? 'is' : 'was'} ${state}.`,
    advice: `Select it above and press ${state === 'paused' ? 'Resume' : 'Start'}.`,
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
  if (node.report === undefined || halted.has(node.id))
    return { ...node, report: undefined, clockOffsetMs: undefined };
  const peers = node.report.peers.filter(({ nodeId }) => !halted.has(nodeId));
  return { ...node, report: { ...node.report, peers } };
}

function buildNodeRow(
  node: ObservedMember,
  processState: string | undefined,
  findings: readonly Finding[],
): NodeRow {
  const { zone, address, report } = node;
  const reachablePeers = report?.peers.filter(({ nodeId }) => reaches(node, nodeId)) ?? [];
  return {
    ...computeNodeLoad(node),
    ...(processState && { state: processState }),
    zone,
    address,
    reason: report?.reason ?? node.reason ?? '',
    isResponding: report !== undefined,
    release: report?.release,
    trouble: findings.find((each) => each.fails && each.node === node.id)?.trouble,
    offsetMs: node.clockOffsetMs,
    keys: report?.contents?.keys,
    faults: describeFaults(node),
    cutFrom: listCutPeers(node),
    links: Object.fromEntries(reachablePeers.map((peer) => [peer.nodeId, round(peer.roundTripMs)])),
  };
}

/** Returns the ids of the nodes to or from which an injected fault drops messages. */
function listCutPeers({ report }: ObservedMember): string[] {
  const { dropTo = [], dropFrom = [] } = report?.conditions.injected ?? {};
  return [...new Set([...dropTo, ...dropFrom])].sort();
}

function describeFaults(node: ObservedMember): readonly string[] {
  const { delayMs = 0, skewMs = 0 } = node.report?.conditions.injected ?? {};
  const cut = listCutPeers(node);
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
