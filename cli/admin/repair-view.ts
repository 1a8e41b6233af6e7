// Formats a node's hinted handoff and anti-entropy state for `kvctl cluster status` and the other
// commands that show it. Here, a round is one anti-entropy comparison with a peer.

import type {
  HintsReport,
  RepairStatusReport,
  RepairRoundReport,
} from '../../src/wire/messages/reports.js';
import { formatBytes, formatCount, formatDuration, formatItems } from '../output/format.js';
import { reportColumn, type NodeReport } from './node-reports.js';
import type { ListColumn } from '../output/fitted-table.js';

/**
 * `cell` is a column's text on one line. If the table is too wide, `items` is printed instead, one
 * per line. `reportColumn` takes its value from the node's status, and shows a dash without one.
 */
export const REPAIR_COLUMNS: readonly ListColumn<NodeReport>[] = [
  { title: 'NODE', cell: ({ id }) => id },
  {
    ...reportColumn('PENDING HINTS', ({ hints }) => formatPendingHints(hints)),
    items: ({ report }) => (report ? listPendingHints(report.hints) : ['-']),
  },
  reportColumn('DIFFERING', ({ repair }) => repair, formatDifferingPartitions),
  reportColumn('REPAIRED', ({ repair }) => repair.bytes, formatBytes),
  {
    ...reportColumn('LAST COMPARED', ({ repair }) =>
      repair.rounds.map(formatRepairRound).join('; '),
    ),
    items: ({ report }) => report?.repair.rounds.map(formatRepairRound) ?? ['-'],
  },
];

/** Leaves out the comparisons with peers that share no partition with the node. */
export function omitUnrelatedPeers(
  node: NodeReport,
  replicaIdSets: readonly string[][],
): NodeReport {
  const { id, report } = node;
  if (report === undefined) return node;
  const related = new Set(replicaIdSets.filter((ids) => ids.includes(id)).flat());
  const rounds = report.repair.rounds.filter(({ peer }) => related.has(peer));
  return { ...node, report: { ...report, repair: { ...report.repair, rounds } } };
}

/**
 * Returns what an operator should know about a node's repair state. The list is empty if all is
 * well.
 */
export function listRepairNotes({ id, report }: NodeReport): string[] {
  if (report === undefined) return [];
  const notes: string[] = [];
  const { repair, hints } = report;
  if (!repair.treesReady) {
    notes.push(
      `${id} is rebuilding its hash trees, and cannot be compared with others until that is done`,
    );
  }
  if (repair.corruptKeys > 0) {
    const keys = formatItems(repair.corruptKeys, 'key');
    notes.push(
      `${id} has damaged records for ${keys} (checksum mismatch). Start all replicas, and wait for the repair. Only if the records are still damaged after that, discard them with \`kvctl repair --node ${id} --accept-loss\``,
    );
  }
  // `owed` has the number of pending hints for each target node.
  for (const { target, keys } of hints.owed) {
    const isTargetReachable =
      report.peers.some(({ nodeId, state }) => nodeId === target && state === 'connected') &&
      report.members.some(({ nodeId, status }) => nodeId === target && status === 'alive');
    const pendingText = `${id} has ${formatItems(keys, 'pending hint')} for ${target}`;
    const them = keys === 1 ? 'it' : 'them';
    if (isTargetReachable) notes.push(`${pendingText}, and is delivering ${them} now`);
    else notes.push(`${pendingText}, and will deliver ${them} once ${target} is reachable again`);
  }
  return notes;
}

/** Formats the number of pending hints for each target node. */
export function formatPendingHints(hints: HintsReport): string {
  return listPendingHints(hints).join(', ');
}

function listPendingHints({ owed }: HintsReport): string[] {
  if (owed.length === 0) return ['none'];
  return owed.map(({ target, keys }) => `${formatCount(keys)} to ${target}`);
}

function formatDifferingPartitions({
  treesReady,
  partitionsDiffering,
}: RepairStatusReport): string {
  return treesReady ? formatCount(partitionsDiffering) : 'rebuilding';
}

/**
 * Formats the last comparison with a peer: `n2 equal 3 s ago`, `n2 repaired 5 keys (1.2 KiB) 3 s
 * ago` or `n2 never`.
 */
export function formatRepairRound({
  peer,
  result,
  reason,
  agoMs,
  keys,
  bytes,
}: RepairRoundReport): string {
  if (result === 'never') return `${peer} never`;
  const ago = `${formatDuration(agoMs)} ago`;
  if (result === 'equal') return `${peer} equal ${ago}`;
  // The replicas differed, and were repaired.
  if (result === 'mended') {
    return `${peer} repaired ${formatItems(keys, 'key')} (${formatBytes(bytes)}) ${ago}`;
  }
  return `${peer} incomplete ${ago}: ${stripNodePrefix(peer, reason)}`;
}

/** Removes the node's name from the start of a reason, where the name is shown already. */
export function stripNodePrefix(node: string, reason: string): string {
  return reason.startsWith(`${node}: `) ? reason.slice(node.length + 2) : reason;
}
