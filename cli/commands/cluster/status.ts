// `kvctl cluster status` queries every member, and prints tables of node status, repair state and
// fault tolerance, followed by warnings. The help text below explains the columns.

import { printable } from '../../output/byte-text.js';
import { formatBytes, formatCount, formatDuration, formatMs } from '../../output/format.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { unavailableError, type CommandFailure } from '../../output/failure.js';
import {
  CLOCK_OFFSET_COLUMN,
  formatConnectedPeers,
  reportColumn,
  fetchClusterStatus,
  type NodeReport,
} from '../../admin/node-reports.js';
import { numberColumn, note, printRows, writeData, type Column } from '../../output/output.js';
import { renderSplitTable, renderWrappedTable, wrapLine } from '../../output/fitted-table.js';
import { REPAIR_COLUMNS, listRepairNotes, omitUnrelatedPeers } from '../../admin/repair-view.js';
import { describeUpgrade, explainRejection } from '../../admin/upgrade-view.js';
import { listIdentityWarnings } from '../../admin/identity-notes.js';
import { hasKeyGroups } from '../../../src/core/cluster/cluster-id.js';
import type { NodeStatusReport } from '../../../src/wire/messages/reports.js';
import { majority } from '../../../src/core/quorums/consistency.js';
import {
  checkStaleCopies,
  isStaleCopy,
  appendRescueAdvice,
  reporterAddressOf,
} from '../../admin/recovery-advice.js';
import { findCellName, listReplicaIdSets, type ClusterStatus } from '../../admin/cluster-status.js';
import { describeLostMajority, findPeersNotServing, reachesMajority } from '../../admin/peers.js';
import { KvCommand } from '../../options/kv-command.js';
import { checkClocks } from '../../admin/findings/clock-findings.js';
import { checkLinks } from '../../admin/findings/link-findings.js';
import { findLayoutMistakes } from '../../admin/findings/layout-risks.js';
import { formatTolerance, renderTolerance } from '../../admin/tolerance/tolerance-view.js';
import { buildCellRows, renderCells } from '../../admin/tolerance/cell-view.js';
import { describeWaitingStops } from '../../admin/tolerance/stop-turn.js';
import { reportLiveTolerance } from '../../admin/tolerance/availability.js';
import {
  UNREACHABLE_NODE_ADVICE,
  requireAllResponded,
  checkAllServing,
  checkNoneFails,
} from '../../admin/node-failures.js';

/**
 * `reportColumn` takes its value from a node's status report, and shows a dash if there is none.
 */
const COLUMNS = {
  node: { title: 'NODE', cell: ({ id }) => id },
  address: { title: 'ADDRESS', cell: reporterAddressOf },
  zone: { title: 'ZONE', cell: ({ zone }) => zone },
  state: { title: 'STATE', cell: formatState },
  up: reportColumn('UP', ({ uptimeMs }) => formatShortDuration(uptimeMs)),
  peers: reportColumn('PEERS', ({ peers }) => peers, formatConnectedPeers),
  release: reportColumn('RELEASE', ({ release }) => release),
  rtt: numberColumn<NodeReport>('RTT', ({ roundTripMs }) =>
    roundTripMs === undefined ? '-' : formatMs(roundTripMs),
  ),
  offset: CLOCK_OFFSET_COLUMN,
  writes: reportColumn('WRITES', ({ writes }) => writes, formatCount),
  reads: reportColumn('READS', ({ reads }) => reads, formatCount),
  repairs: reportColumn('REPAIRS', ({ repairs }) => repairs, formatCount),
  shed: reportColumn('SHED', ({ shed }) => shed, formatCount),
  inFlight: reportColumn('IN FLIGHT', ({ inFlight }) => inFlight, formatCount),
  keys: reportColumn('KEYS', ({ contents }) => contents?.keys, formatCount),
  store: reportColumn('STORE', ({ storeBytes }) => storeBytes, formatBytes),
  live: reportColumn('LIVE', ({ contents }) => contents?.liveBytes, formatBytes),
  dead: reportColumn('DEAD', ({ contents }) => contents?.deadBytes, formatBytes),
  memory: reportColumn('MEMORY', ({ memoryBytes }) => memoryBytes, formatBytes),
} satisfies Record<string, Column<NodeReport>>;

const KEY_GROUPS_LINE =
  'The cluster has key groups. The percentages count partitions, which may differ in size.\n';

const STATUS_TABLES = [
  selectColumns('node', 'address', 'zone', 'state', 'up', 'peers', 'release'),
  selectColumns('node', 'rtt', 'offset', 'writes', 'reads', 'repairs', 'shed', 'inFlight'),
  selectColumns('node', 'keys', 'store', 'live', 'dead', 'memory'),
];

/**
 * The columns of `-o raw`. Scripts find them by position, so they never change. That is why they
 * still include COMMIT, the commit counter. The tables show KEYS instead, because the counter jumps
 * at each start of a node and means little to an operator.
 */
export const RAW_STATUS_COLUMNS: readonly Column<NodeReport>[] = [
  ...selectColumns('node', 'address', 'zone', 'state'),
  reportColumn('UP', ({ uptimeMs }) => formatDuration(uptimeMs)),
  COLUMNS.rtt,
  reportColumn('OFFSET', ({ offsetMs }) => offsetMs, formatMs),
  reportColumn('COMMIT', ({ commitCounter }) => commitCounter, formatCount),
  ...selectColumns('writes', 'reads', 'repairs', 'shed', 'inFlight', 'store', 'memory', 'peers'),
];

function selectColumns(...names: (keyof typeof COLUMNS)[]): Column<NodeReport>[] {
  return names.map((name) => COLUMNS[name]);
}

export function statusCommand(): KvCommand {
  return new KvCommand(
    'status',
    'show the status of every node; exit with 5 unless all are serving and connected, and their clocks agree',
  )
    .details(
      `
The first three tables show each node's state, load and storage. Columns that would not fit in 100
characters continue in an extra table.

STATE      whether the node is serving; "faults" means that a fault was injected for testing
PEERS      number of connected peers; a peer that is not serving does not count as connected
RTT        round-trip time to the node, through another node if it is not directly reachable
OFFSET     the node's clock minus the median of the responding nodes' clocks
WRITES, READS
           requests that the node has coordinated since it started
REPAIRS    stale copies fixed by read repair since the node started
SHED       requests rejected because of overload since the node started
IN FLIGHT  requests that the node is coordinating now
KEYS       stored keys, excluding deleted ones; expired keys count until they are removed
STORE      size on disk. LIVE is the space used by existing keys. DEAD is the rest, most of which is
           reclaimed minutes after tombstone garbage collection. Both are estimates, and appear a
           few minutes after startup.
MEMORY     memory used by the process

The next table shows hinted handoff and anti-entropy, with one peer per line if space is short:

PENDING HINTS  keys waiting to be delivered to a node that missed a write
DIFFERING      partitions that differed in the latest comparison with a peer
REPAIRED       bytes copied by anti-entropy since the node started
LAST COMPARED  result and age of the latest comparison with each peer that shares a partition

In a healthy cluster, no hints are pending, no partitions differ, and all comparisons are recent and
equal. Nodes that share no keys, such as two nodes in one zone, are never compared.

A cluster with cells also has a table of each cell's members, and the partitions per member.

The last table shows the percentage of keys available at each consistency level: now, and in the
worst case after one more node or zone fails. For a LOCAL level, the failed zone is a remote one.
EXCEPT THROUGH appears if some nodes can write fewer keys than the others, and names them.

The last lines list the features that all nodes support, and the next step of a pending upgrade.`,
    )
    .run(async (settings) => {
      const { cluster, nodes } = await fetchClusterStatus(settings);
      const format = settings.output ?? 'table';
      if (format === 'table') await writeData(renderStatus({ cluster, nodes }));
      else
        await printRows(format, RAW_STATUS_COLUMNS, nodes, (node) => ({
          ...toNodeJson(node),
          cell: findCellName(cluster, node.id),
          ...(hasKeyGroups(cluster.clusterId) && { keyGroups: true }),
        }));
      const change = nodes.map(({ report }) => report?.memberChange?.change).find(Boolean);
      if (change !== undefined) note(`${change}; see \`kvctl cluster changes\``);
      for (const node of nodes) {
        const { id, report, reason } = node;
        // A stale copy is a process on an old data folder that responded under the member's id.
        const name = isStaleCopy(node) ? `${id} at ${reporterAddressOf(node)}` : id;
        // Set if other members reject the node because its release is too old.
        const rejection = explainRejection(node, nodes);
        if (rejection) note(printable(`${rejection.sentence} ${rejection.advice}`));
        else if (report?.reason) note(`${name} is ${report.state}: ${report.reason}`);
        if (report?.state === 'serving' && !reachesMajority(report))
          note(describeLostMajority(report, nodes));
        for (const fault of report?.faults ?? []) note(`${id} has an injected fault: ${fault}`);
        for (const line of [...listRepairNotes(node), ...describeDamagedStores(node)]) note(line);
        if (report === undefined) note(`${id} cannot be reached: ${reason}`);
      }
      for (const line of describeWaitingStops({ cluster, nodes })) note(printable(line));
      for (const line of listIdentityWarnings(nodes, Date.now())) note(line);
      for (const { sentence, advice } of findLayoutMistakes({ cluster, nodes }))
        note(printable(`warning: ${sentence} ${advice}`));
      for (const { sentence, advice } of checkStaleCopies({ cluster, nodes }))
        note(`${sentence} ${advice}`);
      // Throws if a node did not respond. The advice mentions `cluster rescue` if a majority is
      // lost.
      requireAllResponded(nodes, appendRescueAdvice(UNREACHABLE_NODE_ADVICE, { cluster, nodes }));
      const failure = checkHealth({ cluster, nodes });
      if (failure !== undefined) throw failure;
    });
}

/** Returns the failure with which the command exits although all nodes have responded, if any. */
export function checkHealth(status: ClusterStatus): CommandFailure | undefined {
  return (
    checkAllServing(status.nodes) ??
    checkMajorityConnected(status) ??
    checkNoneFails([...checkLinks(status), ...checkClocks(status)])
  );
}

/** Formats the tables and the upgrade state, to fit a 100-column terminal. */
export function renderStatus(status: ClusterStatus): string {
  const { nodes } = status;
  const upgradeLines = describeUpgrade(nodes).flatMap((line) => wrapLine(printable(line)));
  const replicaIdSets = listReplicaIdSets(status);
  const cells = buildCellRows(status);
  return [
    ...STATUS_TABLES.map((columns) =>
      renderSplitTable(
        columns.map((each) => (each === COLUMNS.peers ? buildPeersColumn(nodes) : each)),
        nodes,
      ),
    ),
    renderWrappedTable(
      REPAIR_COLUMNS,
      cells.length > 0 ? nodes.map((node) => omitUnrelatedPeers(node, replicaIdSets)) : nodes,
    ),
    ...(cells.length > 0 ? [renderCells(cells)] : []),
    renderTolerance(formatTolerance(reportLiveTolerance(status)), 'NOW'),
    ...(hasKeyGroups(status.cluster.clusterId) ? [KEY_GROUPS_LINE] : []),
    `${upgradeLines.join('\n')}\n`,
  ].join('\n');
}

/** Says how many peers are missing because they do not serve, which is no fault of the network. */
function buildPeersColumn(nodes: readonly NodeReport[]): Column<NodeReport> {
  const formatPeers = (report: NodeStatusReport): string => {
    const { size } = findPeersNotServing(report, nodes);
    return formatConnectedPeers(report.peers) + (size > 0 ? `, ${size} not serving` : '');
  };
  return reportColumn('PEERS', (report) => report, formatPeers);
}

/** Formats a duration as `2h5m`, which leaves room for Kubernetes addresses in the same table. */
function formatShortDuration(durationMs: number): string {
  return formatDuration(durationMs).replace('min', 'm').replaceAll(' ', '');
}

/** Describes the damaged stores that a node has moved aside and kept, which take up disk space. */
function describeDamagedStores({ id, report }: NodeReport): string[] {
  // Until the node is rebuilt, --trust-folder may have to recover the data from such a store.
  const advice = (folder: string): string =>
    report?.state === 'serving' || report?.state === 'read-only'
      ? `If no write is missing, delete ${folder} on that node`
      : `Keep ${folder} until ${id} is serving: it may hold the only copy of some writes`;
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
  // `now` is the fraction of keys that are available at present.
  const effect = quorum?.now === 1 ? 'the membership cannot be changed' : 'requests at QUORUM fail';
  return unavailableError(
    `no majority of the members can talk to each other: ${effect}`,
    '`kvctl doctor` shows which links fail. Restart moved nodes with updated --members or --seeds.',
  );
}

/** Converts a node to its JSON output: its own report, plus what kvctl measured. */
function toNodeJson({ id, address, zone, report, roundTripMs, clockOffsetMs, reason }: NodeReport) {
  if (report === undefined) return { id, address, zone, reachable: false, reason };
  // The node id is already present as `id`, and the hybrid logical clock is left out.
  const { nodeId: _, hlc: __, ...status } = report;
  return { id, address, zone, reachable: true, roundTripMs, clockOffsetMs, ...status };
}

function formatState({ report }: NodeReport): string {
  if (report === undefined) return 'unreachable';
  return report.faults.length > 0 ? `${report.state}, faults` : report.state;
}
