import { createHash } from 'node:crypto';
import { findingsOf } from '../observe/findings.js';
import { running, type Look, type Seen } from '../observe/look.js';
import { rowOf } from '../observe/top.js';
import { verdictOf } from '../observe/verdict.js';
import { formatItems } from '../output/durations.js';
import { upgradeLines } from '../output/upgrade-view.js';
import type { ClusterState, NodeRow } from './api.js';
import type { Watched } from './cluster-watch.js';
import { rounded } from './history.js';

/** What `doctor`, `top` and `cluster status` say about this look. */
export function clusterState(
  look: Watched,
  halted: ReadonlyMap<string, string> | undefined,
): Omit<ClusterState, 'readOnly' | 'local'> {
  const { cluster, everyMs, partitions, history } = look;
  const nodes = look.nodes.map((node) => nodeRow(node, halted?.get(node.id)));
  const facts = look.nodes.map(({ report }) => [
    report?.digest,
    report?.state,
    report?.peers.map(({ state }) => state),
  ]);
  return {
    name: cluster.clusterName,
    replication: cluster.replicationFactor,
    everyMs,
    stamp: createHash('sha256').update(JSON.stringify(facts)).digest('base64url'),
    verdict: verdictOf(look),
    findings: findingsOf(look).map(({ fails = false, sentence, advice }) => ({
      fails,
      sentence,
      advice,
    })),
    underWay: [...memberChangeLines(look), ...upgradeLines(look.nodes).slice(1)],
    nodes,
    partitions,
    history,
  };
}

function nodeRow(node: Seen, halted: string | undefined): NodeRow {
  const { zone, address, report } = node;
  const row = rowOf(node);
  const reached = report?.peers.filter(({ state }) => state === 'connected') ?? [];
  return {
    ...row,
    zone,
    address,
    state: halted ?? row.state,
    reason: report?.reason ?? node.reason ?? '',
    answers: report !== undefined && halted === undefined,
    release: report?.release,
    offsetMs: report?.offsetMs,
    keys: report?.contents?.keys,
    faults: report?.faults ?? [],
    links: Object.fromEntries(reached.map((peer) => [peer.nodeId, rounded(peer.roundTripMs)])),
  };
}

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
