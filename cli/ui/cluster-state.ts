// Converts the nodes' status reports into the overview and chart data that the web console shows.
// It reuses the logic of `kvctl doctor`, `top` and `cluster status`.

import { deltaOf, quantileMs, sum } from '../../src/observe/histogram.js';
import { findingsOf } from '../admin/findings/findings.js';
import { lately, running, type Look, type SeenMember } from '../admin/look.js';
import { rowOf } from '../admin/node-load.js';
import { verdictOf } from '../admin/verdict.js';
import { formatItems, formatNames } from '../output/format.js';
import { upgradeLines } from '../admin/upgrade-view.js';
import type { ClusterOverview, NodeRow, Partition, Sample } from './api.js';
import { reaches } from '../admin/peers.js';
import { formatTolerance } from '../admin/tolerance/tolerance-view.js';
import { reportLiveTolerance } from '../admin/tolerance/unavailable-nodes.js';

/**
 * Builds the overview. `halted` maps the id of each local node that is not running to its process
 * state, such as `paused`.
 */
export function clusterState(
  watched: Look & Pick<ClusterOverview, 'partitions' | 'history'>,
  halted: ReadonlyMap<string, string>,
): Omit<ClusterOverview, 'readOnly' | 'local'> {
  const { cluster, partitions, history } = watched;
  const look = { cluster, nodes: watched.nodes.map((node) => without(halted, node)) };
  // Doctor can only guess why a node does not respond. For a local process, the cause is known.
  const stopped = Array.from(halted, ([id, state]) => ({
    fails: true,
    sentence: `${id} ${state === 'died' ? 'has' : state === 'paused' ? 'is' : 'was'} ${state}.`,
    advice: `Choose it above, and press ${state === 'paused' ? 'Resume' : 'Start'}.`,
  }));
  return {
    name: cluster.clusterName,
    replication: Math.min(cluster.replicationFactor, look.nodes.length),
    verdict: verdictOf(look),
    tolerance: formatTolerance(reportLiveTolerance(look)),
    findings: [...stopped, ...findingsOf(look).filter(({ node }) => !halted.has(node))],
    underWay: [...memberChangeLines(look), ...upgradeLines(look.nodes).slice(1)],
    nodes: look.nodes.map((node) => nodeRow(node, halted.get(node.id))),
    partitions,
    history,
  };
}

/** Returns the node's status as it will be once all nodes have noticed the halted processes. */
function without(halted: ReadonlyMap<string, string>, node: SeenMember): SeenMember {
  if (halted.size === 0) return node;
  if (node.report === undefined || halted.has(node.id)) return { ...node, report: undefined };
  const peers = node.report.peers.filter(({ nodeId }) => !halted.has(nodeId));
  return { ...node, report: { ...node.report, peers } };
}

function nodeRow(node: SeenMember, halted: string | undefined): NodeRow {
  const { zone, address, report } = node;
  const reached = report?.peers.filter(({ nodeId }) => reaches(node, nodeId)) ?? [];
  return {
    ...rowOf(node),
    ...(halted && { state: halted }),
    zone,
    address,
    reason: report?.reason ?? node.reason ?? '',
    answers: report !== undefined,
    release: report?.release,
    offsetMs: report?.offsetMs,
    keys: report?.contents?.keys,
    faults: faultsOf(node),
    links: Object.fromEntries(reached.map((peer) => [peer.nodeId, rounded(peer.roundTripMs)])),
  };
}

function faultsOf({ report }: SeenMember): readonly string[] {
  if (report?.conditions === undefined) return report?.faults ?? [];
  const { dropTo, dropFrom, delayMs, skewMs } = report.conditions.injected;
  const cut = [...new Set([...dropTo, ...dropFrom])].sort();
  return [
    cut.length > 0 && `cut off from ${formatNames(cut)}`,
    delayMs > 0 && `delayed by ${delayMs} ms`,
    skewMs !== 0 && `${Math.abs(skewMs)} ms ${skewMs > 0 ? 'ahead' : 'behind'}`,
  ].filter((fault) => fault !== false);
}

/** Describes the membership change in progress, if any, and what it is waiting for. */
function memberChangeLines(look: Look): string[] {
  const changing = running(look).flatMap(({ id, report: { memberChange } }) =>
    memberChange?.change ? { id, ...memberChange } : [],
  );
  if (changing[0] === undefined) return [];
  const waits = changing.flatMap(({ id, obstacle, partitionsArriving }) => {
    if (obstacle !== '') return `${id}: ${obstacle}.`;
    return partitionsArriving > 0
      ? `${id} awaits ${formatItems(partitionsArriving, 'partition')}.`
      : [];
  });
  return [[`Members are changing: ${changing[0].change}.`, ...waits.slice(0, 3)].join(' ')];
}

/** Computes one point of the charts: the metrics of `kvctl top`, for the whole cluster. */
export function sampleOf({ nodes }: Look, partitions: readonly Partition[]): Sample {
  const rows = nodes.map(rowOf);
  const total = (field: 'requestsPerSecond' | 'errorsPerSecond' | 'hints') => {
    const known = rows.flatMap((row) => row[field] ?? []);
    return known.length === 0 ? null : rounded(sum(known));
  };
  const took = nodes.map((node) =>
    lately(node, ({ durations }) =>
      durations.flatMap((each) => (['get', 'put'].includes(each.operation) ? each.took : [])),
    ),
  );
  const p99Ms = quantileMs(deltaOf([], took), 0.99);
  const isKnown = partitions.some(({ state }) => state !== 'unknown');
  return {
    atMs: Date.now(),
    requests: total('requestsPerSecond'),
    errors: total('errorsPerSecond'),
    p99Ms: p99Ms === undefined ? null : rounded(p99Ms),
    hints: total('hints'),
    differing: isKnown ? partitions.filter(({ state }) => state === 'differs').length : null,
  };
}

/** Rounds to two decimals. Every response carries the whole history, so numbers are kept short. */
function rounded(figure: number): number {
  return Math.round(figure * 100) / 100;
}
