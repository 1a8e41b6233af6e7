// `kvctl node status` prints one node's status report as a list of fields, followed by a table of
// its connections to its peers.

import { formatVersion } from '../../../src/core/records/version.js';
import type {
  ContentsReport,
  NodeStatusReport,
  PeerStatusReport,
} from '../../../src/wire/messages/reports.js';
import { printable } from '../../output/byte-text.js';
import { formatBytes, formatCount, formatDuration, formatMs } from '../../output/format.js';
import { formatIsoTime } from '../../output/entry-view.js';
import { fetchNodeStatus } from '../../admin/node-reports.js';
import {
  printFields,
  renderTable,
  writeData,
  type Column,
  type Field,
} from '../../output/output.js';
import { formatPendingHints, formatRepairRound } from '../../admin/repair-view.js';
import { checkAllServing } from '../../admin/node-failures.js';
import { listReachablePeers } from '../../admin/peers.js';
import { KvCommand } from '../../options/kv-command.js';

const PEER_COLUMNS: readonly Column<PeerStatusReport>[] = [
  { title: 'PEER', cell: ({ nodeId }) => nodeId },
  { title: 'ADDRESS', cell: ({ address }) => address },
  {
    title: 'STATE',
    cell: ({ state, quarantined }) => (quarantined ? `${state}, quarantined` : state),
  },
  { title: 'RTT', align: 'right', cell: (peer) => formatIfConnected(peer, peer.roundTripMs) },
  { title: 'OFFSET', align: 'right', cell: (peer) => formatIfConnected(peer, peer.offsetMs) },
  { title: 'REASON', cell: ({ reason }) => reason },
];

export function nodeCommand(): KvCommand {
  const command = new KvCommand(
    'status',
    'show the status of one node and its peers; exit with 5 unless it is serving',
  )
    .argument('[node]', 'node id or HOST:PORT (default: the first endpoint)')
    .run(async (settings, name: string | undefined) => {
      const { endpoint, address, through, status } = await fetchNodeStatus(
        name ?? (settings.endpoints[0] as string),
        settings,
      );
      const format = settings.output ?? 'table';
      const { peers, faults } = status;
      // The address in the member list, followed by the address that kvctl called if that is a
      // different one. `endpoint` is the address that was asked for, and `through` is set if kvctl
      // had to take another route.
      const route = [...new Set([address || endpoint, through ?? endpoint])].join(', through ');
      const fields: Field[] = [
        ['node', `${status.nodeId} at ${route}`],
        ['cluster', `${status.clusterName} (${status.clusterId})`],
        ['cluster identity', status.clusterIdentity || 'not known'],
        ['release', status.release],
        ['state', status.reason === '' ? status.state : `${status.state}: ${status.reason}`],
        ['up', formatDuration(status.uptimeMs)],
        ['wall clock', formatIsoTime(status.wallMs)],
        ['HLC', formatVersion(status.hlc)],
        ['writer', status.writer],
        ['incarnation', status.incarnation],
        ['offset', formatOffset(status, format)],
        ['drift refusals', formatCount(status.driftRefusals)],
        ['commit counter', formatCount(status.commitCounter)],
        ['keys', formatKeyCounts(status.contents)],
        ['writes', formatCount(status.writes)],
        ['reads', formatCount(status.reads)],
        ['read repairs', formatCount(status.repairs)],
        // `-o raw` keeps the older label, because scripts find the line by it.
        [format === 'raw' ? 'hints owed' : 'pending hints', formatPendingHints(status.hints)],
        ['hints delivered', formatCount(status.hints.delivered)],
        ['hints dropped', formatCount(status.hints.dropped)],
        ['hash trees', status.repair.treesReady ? 'ready' : 'being rebuilt'],
        ['digest', status.digest === '' ? 'not known yet' : status.digest],
        ['partitions differing', formatCount(status.repair.partitionsDiffering)],
        [
          'repaired',
          `${formatCount(status.repair.keys)} records, ${formatBytes(status.repair.bytes)}`,
        ],
        ['unreadable keys', formatCount(status.repair.corruptKeys)],
        ...status.repair.rounds.map(
          (round) => ['last compared', formatRepairRound(round)] as const,
        ),
        ['shed', formatCount(status.shed)],
        ['watches', formatCount(status.watches.calls)],
        ['in flight', formatCount(status.inFlight)],
        ['store', formatStoreSize(status)],
        ['memory', formatBytes(status.memoryBytes)],
        ...faults.map((fault) => ['injected fault', printable(fault)] as const),
      ];
      const view = { endpoint, through, ...status, hlc: formatVersion(status.hlc) };
      await printFields(format, fields, view);
      if (format === 'table' && peers.length > 0) {
        await writeData(`\n${renderTable(PEER_COLUMNS, peers)}`);
      }
      const failure = checkAllServing([{ id: status.nodeId, report: status }]);
      if (failure !== undefined) throw failure;
    });
  return new KvCommand('node', 'inspect a single node').addCommand(command);
}

function formatKeyCounts(contents: ContentsReport | undefined): string {
  if (contents === undefined) return 'not known yet';
  return `${formatCount(contents.keys)}, and ${formatCount(contents.tombstones)} tombstones of deleted ones`;
}

function formatStoreSize({ storeBytes, contents }: NodeStatusReport): string {
  const { liveBytes, deadBytes } = contents ?? {};
  const size = formatBytes(storeBytes);
  if (liveBytes === undefined || deadBytes === undefined) return size;
  return `${size}: about ${formatBytes(liveBytes)} live, ${formatBytes(deadBytes)} dead`;
}

/**
 * Formats a measurement for a connected peer. Without a connection nothing is measured, and the
 * last value would mislead.
 */
function formatIfConnected({ state }: PeerStatusReport, ms: number): string {
  return state === 'connected' ? formatMs(ms) : '-';
}

/** A node reports 0 if it has too few clocks for a median. `-o raw` keeps that number for scripts. */
export function formatOffset(report: NodeStatusReport, format: string): string {
  const isUnknown = report.offsetMs === 0 && listReachablePeers({ report }).size < 2;
  return isUnknown && format !== 'raw'
    ? 'unknown: it is connected to fewer than two peers; see `kvctl clock`'
    : `${formatMs(report.offsetMs)} from the median of its peers`;
}
