// `kvctl cluster status` queries every member, and prints tables of node status, repair state and
// fault tolerance, followed by warnings. The help text below explains the columns.

import { printable } from '../../output/byte-text.js';
import { formatBytes, formatCount, formatDuration, formatMs } from '../../output/format.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { unavailableError, type CommandFailure } from '../../output/failure.js';
import {
  formatConnectedPeers,
  reportColumn,
  fetchClusterStatus,
  type NodeReport,
} from '../../admin/node-reports.js';
import {
  numberColumn,
  note,
  printRows,
  renderTable,
  writeData,
  type Column,
} from '../../output/output.js';
import { REPAIR_COLUMNS, listRepairNotes } from '../../admin/repair-view.js';
import { describeUpgrade } from '../../admin/upgrade-view.js';
import { listIdentityWarnings } from '../../admin/identity-notes.js';
import { majority } from '../../../src/core/quorums/consistency.js';
import { formatSeedsWarning } from './run-change.js';
import {
  checkStaleCopies,
  isStaleCopy,
  appendRescueAdvice,
  reporterAddressOf,
} from '../../admin/recovery-advice.js';
import type { ClusterStatus } from '../../admin/cluster-status.js';
import { describeLostMajority, reachesMajority } from '../../admin/peers.js';
import { KvCommand } from '../../options/kv-command.js';
import { findLayoutMistakes } from '../../admin/findings/layout-risks.js';
import { formatTolerance, renderTolerance } from '../../admin/tolerance/tolerance-view.js';
import { reportLiveTolerance } from '../../admin/tolerance/unavailable-nodes.js';
import {
  UNRESPONSIVE_NODE_ADVICE,
  requireAllResponded,
  checkAllServing,
} from '../../admin/node-failures.js';

const STATUS_COLUMNS: readonly Column<NodeReport>[] = [
  { title: 'NODE', cell: ({ id }) => id },
  { title: 'ADDRESS', cell: reporterAddressOf },
  { title: 'ZONE', cell: ({ zone }) => zone },
  { title: 'STATE', cell: formatState },
  reportColumn('UP', ({ uptimeMs }) => formatDuration(uptimeMs)),
  numberColumn('RTT', ({ roundTripMs }) =>
    roundTripMs === undefined ? '-' : formatMs(roundTripMs),
  ),
  reportColumn('OFFSET', ({ offsetMs }) => offsetMs, formatMs),
  reportColumn('KEYS', ({ contents }) => contents?.keys, formatCount),
  reportColumn('WRITES', ({ writes }) => writes, formatCount),
  reportColumn('READS', ({ reads }) => reads, formatCount),
  reportColumn('REPAIRS', ({ repairs }) => repairs, formatCount),
  reportColumn('SHED', ({ shed }) => shed, formatCount),
  reportColumn('IN FLIGHT', ({ inFlight }) => inFlight, formatCount),
  reportColumn('STORE', ({ storeBytes }) => storeBytes, formatBytes),
  reportColumn('LIVE', ({ contents }) => contents?.liveBytes, formatBytes),
  reportColumn('DEAD', ({ contents }) => contents?.deadBytes, formatBytes),
  reportColumn('MEMORY', ({ memoryBytes }) => memoryBytes, formatBytes),
  reportColumn('PEERS', ({ peers }) => peers, formatConnectedPeers),
  reportColumn('RELEASE', ({ release }) => release),
];

/**
 * Scripts find the cells of `-o raw` by position, so the raw columns never change. The table shows
 * KEYS in place of COMMIT, which jumps at each start of a node and means little to an operator.
 */
const COMMIT_COLUMN = reportColumn('COMMIT', ({ commitCounter }) => commitCounter, formatCount);
const RAW_STATUS_COLUMNS = STATUS_COLUMNS.filter(
  ({ title }) => !['LIVE', 'DEAD', 'RELEASE'].includes(title),
).map((column) => (column.title === 'KEYS' ? COMMIT_COLUMN : column));

export function statusCommand(): KvCommand {
  return new KvCommand(
    'status',
    'show the status of every node; exit with 5 unless all are serving and a majority is connected',
  )
    .details(
      `
RTT        round-trip time to the node, through another node if it is not directly reachable
OFFSET     the node's clock minus the median of its peers' clocks
KEYS       stored keys, excluding deleted ones; expired keys count until they are removed
WRITES, READS
           requests that the node has coordinated since it started
REPAIRS    stale copies fixed by read repair since the node started
SHED       requests rejected because of overload since the node started
STORE      size on disk. LIVE is the space used by existing keys. DEAD is the rest, most of which is
           reclaimed minutes after tombstone garbage collection. Both are estimates, and appear a
           few minutes after startup.
PEERS      number of connected peers

The second table shows hinted handoff and anti-entropy:

HINTS OWED     keys waiting to be delivered to a node that missed a write
DIFFERING      partitions that differed in the latest comparison with a peer
REPAIRED       bytes copied by anti-entropy since the node started
LAST COMPARED  result and age of the latest comparison with each peer

In a healthy cluster, no hints are owed, no partitions differ, and all comparisons are recent and
equal. Nodes that share no keys, such as two nodes in one zone, are never compared.

The third table shows the percentage of keys available at each consistency level: now, and in the
worst case after one more node or zone fails. For a LOCAL level, the failed zone is a remote one.

The last lines list the features that all nodes support, and the next step of a pending upgrade.`,
    )
    .run(async (settings) => {
      const { cluster, nodes } = await fetchClusterStatus(settings);
      const format = settings.output ?? 'table';
      const columns = format === 'raw' ? RAW_STATUS_COLUMNS : STATUS_COLUMNS;
      await printRows(format, columns, nodes, toNodeJson);
      if (format === 'table') {
        await writeData(`\n${renderTable(REPAIR_COLUMNS, nodes)}`);
        const tolerance = formatTolerance(reportLiveTolerance({ cluster, nodes }));
        await writeData(`\n${renderTolerance(tolerance, 'NOW')}`);
        await writeData(`\n${describeUpgrade(nodes).map(printable).join('\n')}\n`);
      }
      const change = nodes.map(({ report }) => report?.memberChange?.change).find(Boolean);
      if (change !== undefined) note(`${change}; see \`kvctl cluster changes\``);
      for (const node of nodes) {
        const { id, report, reason } = node;
        if (report?.memberChange?.needsSeeds === true) note(formatSeedsWarning(id));
        const name = isStaleCopy(node) ? `${id} at ${reporterAddressOf(node)}` : id;
        if (report?.reason) note(`${name} is ${report.state}: ${report.reason}`);
        if (report?.state === 'serving' && !reachesMajority(report))
          note(describeLostMajority(report));
        for (const fault of report?.faults ?? []) note(`${id} has an injected fault: ${fault}`);
        for (const line of [...listRepairNotes(node), ...describeDamagedStores(node)]) note(line);
        if (report === undefined) note(`${id} cannot be reached: ${reason}`);
      }
      for (const line of listIdentityWarnings(nodes, Date.now())) note(line);
      for (const { sentence, advice } of findLayoutMistakes({ cluster, nodes }))
        note(printable(`warning: ${sentence} ${advice}`));
      for (const { sentence, advice } of checkStaleCopies({ cluster, nodes }))
        note(`${sentence} ${advice}`);
      requireAllResponded(nodes, appendRescueAdvice(UNRESPONSIVE_NODE_ADVICE, { cluster, nodes }));
      const failure = checkAllServing(nodes) ?? checkMajorityConnected({ cluster, nodes });
      if (failure !== undefined) throw failure;
    });
}

/** Describes the damaged stores that a node has moved aside and kept, which take up disk space. */
function describeDamagedStores({ id, report }: NodeReport): string[] {
  // Until the node is rebuilt, --trust-folder may have to recover the data from such a store.
  const advice = (folder: string): string =>
    report?.state === 'serving' || report?.state === 'read-only'
      ? `If no write is missing, delete ${folder} on that node`
      : `Keep ${folder} until ${id} serves: it may hold the only copy of some writes`;
  return (report?.setAside ?? []).map(
    ({ folder, atMs, reason, bytes }) =>
      `${id} has kept a damaged store of ${formatBytes(bytes)} since ${formatIsoTime(atMs)} (${reason}). ${advice(folder)}`,
  );
}

/** Returns a failure unless a majority of the members is connected. */
function checkMajorityConnected(status: ClusterStatus): CommandFailure | undefined {
  const connected = status.nodes.filter(
    ({ report }) => report !== undefined && reachesMajority(report),
  );
  if (connected.length >= majority(status.nodes.length)) return undefined;
  const quorum = reportLiveTolerance(status).find(({ level }) => level === 'QUORUM');
  const effect = quorum?.now === 1 ? 'the membership cannot be changed' : 'requests at QUORUM fail';
  return unavailableError(
    `no majority of the members can talk to each other: ${effect}`,
    'If nodes have moved, start them with their new addresses in --members or --seeds. `kvctl doctor` shows which links fail.',
  );
}

/** Converts a node to its JSON output: its own report, plus what kvctl measured. */
function toNodeJson({ id, address, zone, report, roundTripMs, reason }: NodeReport) {
  if (report === undefined) return { id, address, zone, reachable: false, reason };
  const { nodeId: _, hlc: __, ...status } = report;
  return { id, address, zone, reachable: true, roundTripMs, ...status };
}

function formatState({ report }: NodeReport): string {
  if (report === undefined) return 'unreachable';
  return report.faults.length > 0 ? `${report.state}, faults` : report.state;
}
