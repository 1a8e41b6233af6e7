// `kvctl repair` runs anti-entropy on demand. Each node compares its data with each of its peers
// and copies the differences, and the command prints one row per comparison.

import { KvError } from '../../../src/core/errors.js';
import type { PeerRepairReport } from '../../../src/wire/messages/reports.js';
import { formatBytes, formatCount, formatDuration } from '../../output/format.js';
import { unavailableError, usageError, type CommandFailure } from '../../output/failure.js';
import { fetchClusterStatus } from '../../admin/node-reports.js';
import { stripNodePrefix } from '../../admin/repair-view.js';
import { numberColumn, note, printRows, type Column } from '../../output/output.js';
import { acceptLoss } from './accept-loss.js';
import { KvCommand } from '../../options/kv-command.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import { type RepairRow, repairAll } from '../../admin/repair-all.js';

/**
 * A row is one node's comparison with one peer, or stands for a node that kvctl cannot reach.
 * `pulled` counts the records copied to the node, and `pushed` those copied to the peer.
 */
const COLUMNS: readonly Column<RepairRow>[] = [
  { title: 'NODE', cell: ({ node }) => node },
  { title: 'WITH', cell: (row) => (row.unreachable ? '-' : row.peer) },
  { title: 'RESULT', cell: (row) => formatResult(row) },
  numericColumn('KEYS', ({ differing }) => formatCount(differing)),
  numericColumn('PULLED', ({ pulled }) => formatCount(pulled)),
  numericColumn('PUSHED', ({ pushed }) => formatCount(pushed)),
  numericColumn('BYTES', ({ bytes }) => formatBytes(bytes)),
  numericColumn('TOOK', ({ durationMs }) => formatDuration(durationMs)),
];

interface RepairFlags {
  readonly node?: string;
  readonly acceptLoss?: boolean;
}

export function repairCommand(): KvCommand {
  return new KvCommand('repair', 'compare all replicas now, and repair any differences')
    .option('--node <id>', 'compare only this node with its peers')
    .option(
      '--accept-loss',
      'with --node: accept the loss of damaged records that cannot be repaired',
    )
    .details(
      `
Anti-entropy already does this in the background, one peer at a time. Use this command when you do
not want to wait.

KEYS is the number of keys that differed. PULLED counts records copied to NODE, and PUSHED counts
records copied to its peer. Exits with 5 if some nodes could not be compared.

A damaged record is normally repaired from other replicas within a minute. If there are none, or
they are lost or damaged too, the record blocks rebuilds and membership changes. --accept-loss
replaces it with the newest intact copy on any serving replica, which may be an older copy on the
same node. If no copy exists, it removes the key. The printed keys may lose their latest writes, so
start all surviving nodes first. See cluster/docs/recovery.md for the effect on locks and
transactions.

Examples:
  kvctl repair
  kvctl repair --node n2 && kvctl verify
  kvctl repair --node n2 --accept-loss`,
    )
    .run(async (settings, { node: nodeId, acceptLoss: shouldAcceptLoss }: RepairFlags) => {
      if (shouldAcceptLoss === true && nodeId === undefined) {
        throw usageError(
          '--accept-loss needs --node',
          '`kvctl cluster status` names the nodes with damaged records.',
        );
      }
      const { nodes } = await fetchClusterStatus(settings);
      const selectedNode = nodes.find(({ id }) => id === nodeId);
      if (nodeId !== undefined && selectedNode === undefined) {
        const memberIdsText = idsOf(nodes).join(', ');
        throw usageError(
          `--node: there is no node "${nodeId}"`,
          `The cluster has ${memberIdsText}.`,
        );
      }
      if (shouldAcceptLoss === true && selectedNode !== undefined) {
        // A node has no status report if it did not respond.
        if (selectedNode.report === undefined)
          throw new KvError(
            'UNAVAILABLE',
            `${selectedNode.id} cannot be reached: ${selectedNode.reason}`,
          );
        return acceptLoss(selectedNode.id, selectedNode.endpoint, settings);
      }
      const rows = await repairAll(selectedNode ? [selectedNode] : nodes, settings);
      const format = settings.output ?? 'table';
      await printRows(format, COLUMNS, rows, toRepairJson);
      if (format === 'table') note(`\n${summarizeRepair(rows)}`);
      const failure = checkRepairComplete(rows);
      if (failure !== undefined) throw failure;
    });
}

export function summarizeRepair(rows: readonly RepairRow[]): string {
  const comparisons = rows.filter((row) => !row.unreachable);
  const copied = comparisons.reduce((sum, { pulled, pushed }) => sum + pulled + pushed, 0);
  const bytes = comparisons.reduce((sum, row) => sum + row.bytes, 0);
  const isComplete = checkRepairComplete(rows) === undefined;
  if (copied === 0) {
    return isComplete
      ? 'Nothing differed, so there was nothing to repair.'
      : 'Nothing was repaired, but not all nodes could be compared.';
  }
  const copiedText = `${formatCount(copied)} ${copied === 1 ? 'record was' : 'records were'} copied, with ${formatBytes(bytes)} of traffic`;
  return isComplete
    ? `Repaired: ${copiedText}.`
    : `Partly repaired: ${copiedText}. Not all nodes could be compared.`;
}

/**
 * Returns a failure unless every pair of nodes was compared. Both nodes of a pair attempt the
 * comparison, and one success is enough.
 */
export function checkRepairComplete(rows: readonly RepairRow[]): CommandFailure | undefined {
  const unreachableIds = rows.filter((row) => row.unreachable).map(({ node }) => node);
  const pairs = rows
    .filter((row) => !row.unreachable)
    .map((row) => ({ ...row, pair: [row.node, row.peer].sort().join(' with ') }));
  const compared = new Set(pairs.filter(({ complete }) => complete).map(({ pair }) => pair));
  const uncomparedPairs = pairs
    .filter(({ pair, peer }) => !compared.has(pair) && !unreachableIds.includes(peer))
    .map(({ pair }) => pair);
  const missing = [...unreachableIds, ...new Set(uncomparedPairs)];
  if (missing.length === 0) return undefined;
  return unavailableError(
    `could not be compared: ${missing.join(', ')}`,
    'They are not running, or cannot reach each other; see `kvctl cluster status`. The rest is repaired automatically once they are connected.',
  );
}

function formatResult(row: RepairRow): string {
  if (row.unreachable) return `unreachable: ${row.reason}`;
  if (!row.complete) return `incomplete: ${stripNodePrefix(row.peer, row.reason)}`;
  return row.differing === 0 ? 'equal' : 'repaired';
}

function numericColumn(title: string, cell: (row: PeerRepairReport) => string): Column<RepairRow> {
  return numberColumn(title, (row) => (row.unreachable ? '-' : cell(row)));
}

/** Converts a row to its JSON output, which is documented in cli/README.md. */
function toRepairJson(row: RepairRow) {
  if (row.unreachable) return { node: row.node, reachable: false, reason: row.reason };
  const { unreachable: _, reason, ...rest } = row;
  return { ...rest, reachable: true, ...(reason !== '' && { reason }) };
}
