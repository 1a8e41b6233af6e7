// The web console's Cluster view: overall health, topology, partition map, charts, findings (the
// problems that `kvctl doctor` reports), fault tolerance and per-node load.

import { formatBytes, formatItems } from '../../../output/format.js';
import type { ClusterOverview, NodeRow } from '../../api.js';
import type { ToleranceRow } from '../../../admin/view-types.js';
import type { ViewProps } from '../router.js';
import { displayCount, displayMs, NONE, displayOffset } from '../format.js';
import { Card, StatusIcon, Notice, StatusBadge, Table, type TableColumn } from '../components.js';
import { Charts } from './charts.js';
import { ClusterFaults, NodeFaults } from './faults.js';
import { countPartitionsInState, clusterHealth, nodeHealth } from './health.js';
import { PartitionMap } from './partition-map.js';
import { Topology } from './topology.js';

const MAX_FINDINGS = 20;

/** Each column is a title, a function that renders the cell, and an optional CSS class. */
const TOLERANCE_COLUMNS: readonly TableColumn<ToleranceRow>[] = [
  ['Level', ({ level }) => <strong>{level}</strong>],
  ['From zone', ({ zones }) => zones, 'muted'],
  ['Now', ({ now }) => now, 'figure'],
  ['Except through', ({ exceptThrough }) => exceptThrough || NONE],
  ['If a node fails', ({ afterNodeLoss }) => afterNodeLoss, 'figure'],
  ['If a zone fails', ({ afterZoneLoss }) => afterZoneLoss, 'figure'],
];

export function ClusterView({ cluster, params }: ViewProps) {
  const { nodes, findings, local, readOnly } = cluster;
  const selected = nodes.find(({ id }) => id === params.node) ?? nodes.at(-1);
  // `local` is set only for the local development cluster.
  const canInjectFaults = local !== undefined && !readOnly;
  const zones = new Set(nodes.map(({ zone }) => zone)).size;
  const sizeSummary = `${formatItems(nodes.length, 'node')} in ${formatItems(zones, 'zone')}, ${formatItems(cluster.replication, 'replica')} of each key${cluster.keyGroups ? ', key groups' : ''}`;
  return (
    <>
      <div class="headline">
        <StatusIcon tone={clusterHealth(cluster).tone} />
        <div>
          <h1 aria-live="polite">
            {cluster.isOutdated ? 'The state of the cluster is unknown.' : cluster.verdict}
          </h1>
          <p class="clipped">
            {cluster.isOutdated ? `Last seen: ${cluster.verdict}` : summarizeHealth(cluster)}
          </p>
        </div>
        {canInjectFaults && <ClusterFaults cluster={cluster} />}
      </div>
      {cluster.changesInProgress.length > 0 && (
        <Notice tone="warn">{cluster.changesInProgress.join(' ')}</Notice>
      )}
      <div class="overview">
        <Card title="Nodes" note={sizeSummary}>
          <Topology nodes={nodes} cells={cluster.cells} selected={selected} />
          {selected && (
            <footer>
              {canInjectFaults ? (
                <NodeFaults key={selected.id} node={selected} />
              ) : (
                <NodeDetails node={selected} />
              )}
            </footer>
          )}
        </Card>
        <PartitionMap cluster={cluster} />
      </div>
      <Charts history={cluster.history} />
      {findings.length > 0 && (
        <Card title="Findings" note="in a terminal: kvctl doctor">
          <ul class="findings">
            {findings.slice(0, MAX_FINDINGS).map(({ fails, sentence, advice }, index) => (
              <li key={index}>
                <StatusBadge tone={fails ? 'bad' : 'warn'}>
                  {fails ? 'Failure' : 'Warning'}
                </StatusBadge>
                <div>
                  {sentence} <span class="muted">{advice}</span>
                </div>
              </li>
            ))}
            {findings.length > MAX_FINDINGS && <li>and {findings.length - MAX_FINDINGS} more</li>}
          </ul>
        </Card>
      )}
      <Card
        title="Fault tolerance"
        note="share of keys available in the worst case; for LOCAL levels, the failed zone is a remote one"
        class="flush"
      >
        <Table columns={TOLERANCE_COLUMNS} rows={cluster.tolerance} />
      </Card>
      <Card title="Load by node" class="flush">
        <Table columns={buildNodeColumns(nodes)} rows={nodes} />
      </Card>
    </>
  );
}

function summarizeHealth(cluster: ClusterOverview): string {
  const [first, second] = cluster.findings;
  if (first) return `${first.sentence}${second?.fails ? ' See Findings for more failures.' : ''}`;
  const differing = countPartitionsInState(cluster, 'differs');
  if (differing === 0) return 'Nothing needs your attention.';
  return `Replicas differ in ${formatItems(differing, 'partition')}. The nodes repair this automatically.`;
}

function NodeDetails({ node: { id, address, release, reason, faults } }: { node: NodeRow }) {
  const facts = [address, release && `release ${release}`, reason, ...faults].filter(Boolean);
  return (
    <p>
      <strong>{id}</strong> <span class="muted">{facts.join(' · ')}</span>
    </p>
  );
}

function buildNodeColumns(nodes: readonly NodeRow[]): TableColumn<NodeRow>[] {
  const state = (node: NodeRow) => {
    const { tone, label } = nodeHealth(node, nodes);
    return <StatusBadge tone={tone}>{label}</StatusBadge>;
  };
  return [
    ['Node', ({ id }) => <strong>{id}</strong>],
    ['State', state],
    ['Address', ({ address }) => address, 'muted'],
    ['Clock', ({ offsetMs }) => displayOffset(offsetMs), 'figure'],
    ['Keys', ({ keys }) => displayCount(keys), 'figure'],
    ['Requests/s', ({ requestsPerSecond }) => displayCount(requestsPerSecond), 'figure'],
    ['Errors/s', ({ errorsPerSecond }) => displayCount(errorsPerSecond), 'figure'],
    ['Get p99', ({ getP99Ms }) => displayMs(getP99Ms), 'figure'],
    ['Put p99', ({ putP99Ms }) => displayMs(putP99Ms), 'figure'],
    ['Hints', ({ hints }) => displayCount(hints), 'figure'],
    ['Memory', ({ memoryBytes }) => (memoryBytes ? formatBytes(memoryBytes) : NONE), 'figure'],
  ];
}
