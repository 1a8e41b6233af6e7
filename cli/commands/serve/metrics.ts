// Serves a node's Prometheus metrics and health checks. Each HTTP request reads the node's current
// status, so nothing is counted here.

import { NODE_STATES, type NodeStatusReport } from '../../../src/wire/messages/reports.js';
import {
  metric,
  formatPrometheusText,
  type Metric,
  type MetricSample,
} from '../../monitoring/prometheus-text.js';
import { buildLoadMetrics } from './load-metrics.js';
import { serveProbes, type MetricsServer } from '../../monitoring/metrics-server.js';
import { Readiness } from './readiness.js';

/** Returns the node's status, or a string that says why the node has not started yet. */
export type StatusSource = () => Promise<NodeStatusReport | string>;

/** Starts the node's metrics server. {@link serveProbes} lists its paths. */
export function serveMetrics(
  port: number,
  status: StatusSource,
  host = '127.0.0.1',
): Promise<MetricsServer> {
  const readiness = new Readiness();
  return serveProbes(port, host, async (path) => {
    const report = await status();
    if (typeof report === 'string') return { isOk: false, text: `waiting: ${report}\n` };
    if (path === '/metrics') return { isOk: true, text: formatNodeMetrics(report) };
    const reason = readiness.findUnreadyReason(report);
    return { isOk: reason === undefined, text: `${reason ?? report.state}\n` };
  });
}

/**
 * Converts a status report to metrics. Units are seconds and bytes, as Prometheus recommends.
 * `metric` takes a name, a help text, and either a number or labeled samples. An empty array omits
 * the metric.
 */
function buildStatusMetrics(report: NodeStatusReport): Metric[] {
  const { contents, hints, identity, memberChange, members, peers, repair, watches } = report;
  const { clusterName: cluster, clusterId: cluster_id, release, transactions } = report;
  // `hints.owed` counts, for each node, the writes that it missed and this node has yet to deliver.
  const countPendingHints = (id: string) =>
    hints.owed.find(({ target }) => target === id)?.keys ?? 0;
  return [
    metric('info', 'Always 1. The labels name the node, its cluster and its release.', [
      sample({ cluster, cluster_id, release }, 1),
    ]),
    metric(
      'state',
      '1 for the current state of the node, 0 for the others. A quarantined node coordinates no writes.',
      NODE_STATES.map((state) => sample({ state }, report.state === state)),
    ),
    metric('uptime_seconds', 'Time since the node started.', report.uptimeMs / 1_000),
    metric(
      'clock_offset_seconds',
      'Clock of the node minus the median clock of its peers.',
      report.offsetMs / 1_000,
    ),
    metric('drift_refusals_total', 'Requests refused with CLOCK_DRIFT.', report.driftRefusals),
    metric('writes_total', 'Writes coordinated by the node.', report.writes),
    metric('reads_total', 'Reads coordinated by the node.', report.reads),
    metric('read_repairs_total', 'Stale copies updated by read repair.', report.repairs),
    metric('shed_total', 'Requests refused with OVERLOADED.', report.shed),
    metric('in_flight', 'Requests in flight.', report.inFlight),
    metric('watches', 'Watch calls that are waiting or being served.', watches.calls),
    metric(
      'watch_resolved_age_seconds',
      'Age of the resolved timestamp of watches. Absent while there are no watches.',
      watches.resolvedAgeMs === undefined ? [] : [{ value: watches.resolvedAgeMs / 1_000 }],
    ),
    metric('members', 'Members in the member list of this node.', memberChange?.members ?? 0),
    metric('list_version', 'Version of the member list.', memberChange?.listVersion ?? 1),
    metric(
      'partitions_arriving',
      'Partitions assigned to this node that it does not serve yet.',
      memberChange?.partitionsArriving ?? 0,
    ),
    metric('snapshots_held', 'Snapshots that are held for backups.', report.snapshots.held),
    metric(
      'last_backup_timestamp_seconds',
      'Unix time of the last successful backup of all keys that the node took part in; 0 if none.',
      report.snapshots.lastBackupMs / 1_000,
    ),
    metric(
      'last_backup_without_roles_timestamp_seconds',
      'Unix time of the last successful backup of all keys that saved no roles and revocations; 0 if none, or without TLS.',
      report.identity?.tls ? report.snapshots.lastBackupWithoutRolesMs / 1_000 : 0,
    ),
    metric(
      'transactions_total',
      'Transaction attempts coordinated by this node.',
      (['committed', 'lost', 'aborted'] as const).map((result) =>
        sample({ result }, transactions[result]),
      ),
    ),
    metric('intents', 'Keys on which a transaction is in progress.', transactions.intents),
    metric('store_bytes', 'Size of the store on disk.', report.storeBytes),
    metric(
      'live_bytes',
      'Estimated part of store_bytes for keys that are not deleted. Absent for a few minutes after startup.',
      contents?.liveBytes ?? [],
    ),
    metric('store_reads_total', 'Lookups and scans that read the disk.', report.storeReads),
    metric(
      'memory_bytes',
      'Resident memory of the process, excluding mapped files.',
      report.memoryBytes,
    ),
    metric(
      'hints_owed',
      'Pending hints: keys kept for a node that missed the write.',
      members.map(({ nodeId }) => sample({ target: nodeId }, countPendingHints(nodeId))),
    ),
    metric('hints_delivered_total', 'Hints delivered.', hints.delivered),
    metric('hints_dropped_total', 'Hints dropped. Anti-entropy repairs those keys.', hints.dropped),
    metric(
      'partitions_differing',
      'Partitions that differed from a peer at their last comparison.',
      repair.partitionsDiffering,
    ),
    metric('repaired_records_total', 'Records copied by anti-entropy.', repair.keys),
    metric('repaired_bytes_total', 'Bytes of records copied by anti-entropy.', repair.bytes),
    metric('corrupt_keys', 'Keys whose records fail their checksums.', repair.corruptKeys),
    metric(
      'trees_ready',
      '1 once the hash trees are built, which anti-entropy needs.',
      Number(repair.treesReady),
    ),
    metric(
      'last_compared_seconds',
      'Time since the last comparison with the peer.',
      repair.rounds
        .filter(({ result }) => result !== 'never')
        .map(({ peer, agoMs }) => sample({ peer }, agoMs / 1_000)),
    ),
    metric(
      'insecure',
      '1 if the node was started with --insecure.',
      Number(identity?.insecure === true),
    ),
    metric(
      'identity_stale',
      '1 while the node cannot load its identity file, and uses the previous one.',
      identity?.stale ? 1 : 0,
    ),
    metric(
      'certificate_ends_seconds',
      'Unix time at which a certificate in use expires, for the 64 most urgent certificates.',
      (identity?.certificates ?? []).map(({ name, role, endsAtMs }) =>
        sample({ name, role }, endsAtMs / 1_000),
      ),
    ),
    metric(
      'peer_connected',
      '1 while the node is connected to the peer.',
      peers.map(({ nodeId, state }) => sample({ peer: nodeId }, state === 'connected')),
    ),
    metric(
      'peer_alive',
      '1 while the node believes the peer to be alive.',
      members.map(({ nodeId, status }) => sample({ peer: nodeId }, status === 'alive')),
    ),
  ];
}

function sample(labels: Record<string, string>, value: number | boolean): MetricSample {
  return { labels, value: Number(value) };
}

export function formatNodeMetrics(report: NodeStatusReport): string {
  const metrics = buildStatusMetrics(report).map((each) => ({
    ...each,
    name: `quorate_${each.name}`,
  }));
  const load = buildLoadMetrics(report.load);
  return formatPrometheusText([...metrics, ...load], { node: report.nodeId });
}
