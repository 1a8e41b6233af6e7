// Inspects the nodes of the local cluster: the state of each process, the status that the node
// reports, and whether it is ready. Also opens admin connections to the nodes.

import { STATUS_TIMEOUT_MS, type Settings } from '../cli/options/settings.js';
import { DEFAULT_TIMEOUT_MS } from '../src/core/limits.js';
import type { NodeStatusReport } from '../src/wire/messages/reports.js';
import { openUnaryClient, type UnaryClient } from '../src/wire/client/unary-client.js';
import { IdentitySource } from '../src/wire/tls/identity-source.js';
import { endpointsOf, identityFile, listNodeSpecs, type LocalNodeSpec } from './state/layout.js';
import { conditionOf, inspectSpawnedProcess } from './state/own-process.js';
import { nodeRecordOf, type ClusterState } from './state/state.js';
import { timeStatusCall, withClockOffsets } from '../cli/admin/clocks.js';
import { withNode } from '../cli/admin/node-reports.js';

/** The current state of a node: its process, and its own report. */
export interface NodeView {
  readonly spec: LocalNodeSpec;
  /** `died` means that the process exited without this script stopping or killing it. */
  readonly process: 'running' | 'paused' | 'died' | 'killed' | 'stopped' | 'never started';
  readonly pid: number | undefined;
  /** Whether the node reports that it is healthy. False if it does not respond. */
  readonly isHealthy: boolean;
  /** Undefined if the node does not respond. */
  readonly report: NodeStatusReport | undefined;
  /** The node's clock minus the median of all clocks. Undefined if that is unknown. */
  readonly clockOffsetMs?: number | undefined;
}

const REQUEST_TIMEOUT_MS = 1_000;

/** Reads the state of a node's process from the operating system, without contacting the node. */
export function readProcessState(state: ClusterState, nodeId: string): NodeView['process'] {
  const { process, ended } = nodeRecordOf(state, nodeId);
  if (process === null) return ended ?? 'never started';
  const condition = conditionOf(process, inspectSpawnedProcess(process.pid, process.startTime));
  return condition === 'gone' ? 'died' : condition;
}

export function hasLiveProcess(state: ClusterState, nodeId: string): boolean {
  return ['running', 'paused'].includes(readProcessState(state, nodeId));
}

/**
 * Queries the running nodes concurrently. The others are not contacted, because their ports may now
 * belong to other processes.
 */
export async function inspectNodes(
  state: ClusterState,
  specs = listNodeSpecs(state),
): Promise<NodeView[]> {
  const views = await Promise.all(
    specs.map(async (spec): Promise<NodeView> => {
      const process = readProcessState(state, spec.id);
      const hasPid = process === 'running' || process === 'paused';
      const pid = hasPid ? nodeRecordOf(state, spec.id).process?.pid : undefined;
      const view: NodeView = { spec, process, pid, isHealthy: false, report: undefined };
      return process === 'running' ? { ...view, ...(await queryNode(spec)) } : view;
    }),
  );
  return withClockOffsets(views.map((view) => ({ ...view, id: view.spec.id })));
}

async function queryNode(spec: LocalNodeSpec) {
  return withClient(spec, async (client) => {
    const [health, timed] = await Promise.all([
      // The standard gRPC health check, for the key-value service.
      client.health('quorate.v1.Kv').catch(() => 'UNKNOWN' as const),
      timeStatusCall(() => client.status()).catch(() => undefined),
    ]);
    // A node of another cluster may respond at the address of one that has just exited.
    if (timed?.report.nodeId !== spec.id) return { isHealthy: false, report: undefined };
    return { isHealthy: health === 'SERVING', ...timed };
  });
}

/** Why a running node does not serve, according to its report. Undefined if it serves. */
export function notServingReason({ process, report }: NodeView): string | undefined {
  if (process !== 'running' || report === undefined || report.state === 'serving') return undefined;
  return report.reason === '' ? report.state : `${report.state}: ${report.reason}`;
}

export function openClient({ endpoint, adminFile }: LocalNodeSpec, timeoutMs: number): UnaryClient {
  return openUnaryClient(endpoint, { timeoutMs, identity: loadIdentity(adminFile) });
}

/** Returns the endpoints and identity with which a client connects as the cluster's admin. */
export function adminConnectionOptions(state: ClusterState) {
  return { endpoints: endpointsOf(state), identity: loadIdentity(identityFile(state, 'admin')) };
}

function loadIdentity(file: string | undefined): IdentitySource | undefined {
  return file === undefined ? undefined : new IdentitySource(file);
}

/** Runs `use` on a new connection. An existing one might be backing off after a failure. */
export function withClient<T>(
  { endpoint, adminFile }: LocalNodeSpec,
  use: (client: UnaryClient) => Promise<T>,
): Promise<T> {
  return withNode(
    endpoint,
    { timeoutMs: REQUEST_TIMEOUT_MS, identity: loadIdentity(adminFile) },
    use,
  );
}

/**
 * Why a node is not ready, or undefined if it is. A ready node is healthy, has been rebuilt if it
 * had lost writes, and is connected to all other running nodes. Connections do not matter while
 * faults are injected, because a fault may cut them.
 */
export function unreadyReason(view: NodeView, allViews: readonly NodeView[]): string | undefined {
  if (view.process !== 'running') return view.process;
  if (view.report === undefined) return 'starting';
  // Every node waits briefly at startup, with a reason that mentions lost data. That would alarm
  // users, so the reason is shown only if the wait persists.
  if (!view.isHealthy && view.report.state === 'waiting') return 'waiting';
  if (!view.isHealthy) return view.report.reason || view.report.state;
  if (allViews.some(({ report }) => report !== undefined && report.faults.length > 0))
    return undefined;
  const { state: nodeState } = view.report;
  // A node that has lost writes is `waiting`, then `refilling` while it copies them back. That
  // rebuild needs the other nodes. If one of them does not run, the rebuild may never end.
  const canRebuild = allViews.every(({ process }) => process === 'running');
  if (canRebuild && (nodeState === 'waiting' || nodeState === 'refilling')) return nodeState;
  const disconnected = view.report.peers
    .filter((peer) => peer.state !== 'connected')
    .filter(({ nodeId }) => allViews.some((o) => o.spec.id === nodeId && o.process === 'running'))
    .map(({ nodeId, state, reason }) => (state === 'refused' ? `${nodeId} (${reason})` : nodeId));
  return disconnected.length === 0 ? undefined : `waiting for ${disconnected.join(', ')}`;
}

/** The settings with which kvctl's console and gateway use the local cluster, as its admin. */
export function buildKvctlSettings(state: ClusterState): Settings {
  return {
    ...adminConnectionOptions(state),
    timeoutMs: DEFAULT_TIMEOUT_MS,
    statusTimeoutMs: STATUS_TIMEOUT_MS,
    consistency: undefined,
    output: undefined,
    zone: undefined,
  };
}
