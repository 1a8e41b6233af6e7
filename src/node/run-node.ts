// Starts and stops a complete node on real I/O. It locks the data folder, determines the node's
// cluster, creates the node, and serves it over gRPC. `kvctl serve`, embedded nodes and the test
// store all use it.

import { clusterIdOf } from '../core/cluster/cluster-id.js';
import { DEFAULT_LIMITS, type Limits } from '../core/limits.js';
import { systemClock, type Clock } from '../io/ports/clock.js';
import { watchFileHandles } from '../io/file-handles.js';
import { lockFolder, type FolderLock } from '../io/level/folder-lock.js';
import { levelStoreOpener } from '../io/level/level-opener.js';
import { systemPorts } from '../io/ports/system-ports.js';
import { storeFailure } from '../replica/failure.js';
import { restartAfterDamage } from './restart.js';
import { silentLog, type Log } from '../io/ports/log.js';
import type { StoreError, StoreOpener } from '../io/ports/store.js';
import { systemTimers } from '../io/ports/timers.js';
import { createNode, type Node } from './create-node.js';
import { expectAbsentPeers } from './first-start-log.js';
import { RELEASE } from '../release.js';
import { dueRounds, repairsOf } from './repairs.js';
import { startServer } from './server.js';
import { reportStatus } from './status.js';
import { StopAnnouncement } from './stop-announcement.js';
import type { GrpcServer } from '../wire/server/grpc-server.js';
import { InjectedFaults } from '../wire/links/link-faults.js';
import type { AccessControl } from '../wire/access/guard.js';
import type { IgnoredSetting, NodeStatusReport, StatusAsked } from '../wire/messages/reports.js';
import { type ClusterFacts, KNOWS } from '../io/messages/link.js';
import { NO_FEATURES, type Features } from '../core/cluster/features.js';
import { Revocations } from '../core/access/revocations.js';
import {
  checkExposure,
  rememberIdentity,
  reportWithoutIdentity,
  warnOfExposure,
  type ExposureOptions,
} from './exposure.js';
import { AuditLog } from '../io/audit-log.js';
import type { NodeSettings } from '../maintenance/node-ports.js';
import { CONNECTION_LIMITS, type ConnectionLimits } from '../wire/tls/connection-limits.js';
import { NodeSecurity } from '../wire/tls/node-security.js';
import { Observer } from '../observe/observer.js';
import { findOrigin, rememberOrigin, selfIn, type SeekingOptions } from './origin.js';
import { checkDependencies } from './dependencies.js';
import { FolderGuard } from './folder-guard.js';
import { reportHealth } from './health.js';
import { otlpSettings, type OtlpSources } from './otlp-settings.js';
import { createPeerLinks, FLUSH_MS } from './peer-links.js';
import {
  adviseOnIgnored,
  describeIgnored,
  findIgnoredSettings,
  type ExplicitSettings,
} from './ignored-settings.js';
import { warnOfFewReplicas } from './settings.js';

export interface NodeOptions extends NodeSettings, ExposureOptions, SeekingOptions, OtlpSources {
  /**
   * The cluster-wide settings that the operator set, to warn if they differ from the cluster's.
   * Default: none.
   */
  readonly explicit?: ExplicitSettings;
  /** For tests. Default: {@link CONNECTION_LIMITS}. */
  readonly connectionLimits?: ConnectionLimits;
  /** Set by the in-memory test store, to replace the clock, the storage and the fault injection. */
  readonly replaced?: { clock: Clock; opener: StoreOpener; faults: InjectedFaults };
  /** How long `stop` waits for requests in flight. */
  readonly graceMs: number;
  /** For tests and demos: lets the Admin service partition this node and skew its clock. */
  readonly unsafeFaults: boolean;
}

export interface RunningNode {
  readonly clusterName: string;
  readonly clusterId: string;
  /** The `host:port` that it listens on. */
  readonly endpoint: string;
  status(): Promise<NodeStatusReport>;
  /**
   * Waits up to `graceMs` for requests in flight, and closes everything. It is safe to call
   * repeatedly.
   */
  stop(): Promise<void>;
}

/**
 * Runs a node in this process, with LevelDB, gRPC and the system clock. Resolves when the server
 * listens. If the folder or the port can't be used, it closes everything and rejects with a
 * KvError.
 */
export async function runNode(options: NodeOptions, output: Log = silentLog): Promise<RunningNode> {
  checkExposure(options);
  if (options.replaced) return startOnce(options, output);
  await checkDependencies();
  const lock = await lockFolder(options.data).catch((error: unknown) => {
    throw storeFailure(error, options.node);
  });
  try {
    const node = await restartAfterDamage(output, (onDamage, signal) => {
      // `trustFolder` applies only to the first start. The operator did not vouch for later damage.
      const again = signal && { trustFolder: false, signal };
      return startOnce({ ...options, ...again }, output, { lock, onDamage });
    });
    let stopping: Promise<void> | undefined;
    const stop = async (): Promise<void> => {
      await node.stop();
      await lock.release();
    };
    return { ...node, stop: () => (stopping ??= stop()) };
  } catch (error) {
    await lock.release();
    throw error;
  }
}

/** The extra inputs of a node on a real disk. After `onDamage`, the node must be restarted. */
interface Disk {
  readonly lock: FolderLock;
  readonly onDamage: (reason: string) => void;
}

/** Starts the node and its server once, without restarting after damage. */
async function startOnce(options: NodeOptions, output: Log, disk?: Disk): Promise<RunningNode> {
  const revocations = new Revocations();
  const { clock: base = systemClock, faults = new InjectedFaults() } = options.replaced ?? {};
  const clock: Clock = { ...base, wallMs: () => base.wallMs() + faults.settings.skewMs };
  const observer = createObserver(options, clock, output);
  let made: Node | undefined;
  const log = expectAbsentPeers(observer.log, () => made?.replica.servingState.isNew === true);
  const audit = new AuditLog(log, systemTimers);
  const security = createSecurity(options, { revocations, audit, log });
  const withoutIdentity = await reportWithoutIdentity(options);
  const identityReport = () => security?.report() ?? withoutIdentity;
  const origin = options.replaced ? options : await findOrigin(options, log);
  const { cluster, members, replication } = origin;
  const limits: Limits = { ...DEFAULT_LIMITS, maxValueBytes: options.maxValueBytes };
  // Links may connect before `createNode` returns the real features. The placeholder is safe,
  // because the node-to-node handshake that follows compares the features again.
  let features: Pick<Features, 'needs'> = NO_FEATURES;
  const facts: ClusterFacts = {
    clusterName: cluster,
    clusterId: origin.clusterId ?? clusterIdOf(cluster, members, replication),
    members,
    replicationFactor: replication,
    knows: options.knows ?? KNOWS,
    get needs() {
      return features.needs;
    },
  };
  const system = { ...systemPorts, clock };
  const shared = { ...system, selfId: options.node, facts, limits, faults };
  const links = createPeerLinks(shared, security, log);
  const folder = new FolderGuard(options.data);
  const opener = disk
    ? folder.guard(openerOf(options, disk, log, () => made))
    : options.replaced?.opener;
  const limited = new Map<string, { calls: number; atMs: number }>();
  let isMember = false;
  let onLeft: (() => void) | undefined;
  const node = await createNode(
    { ...options, ...origin, ...selfIn(options) },
    {
      ...system,
      log,
      opener: opener as StoreOpener,
      revocations: security && revocations,
      observer,
      ...links.ports,
      onList({ list }) {
        const wasMember = isMember;
        isMember = list.members.some(({ id }) => id === options.node);
        if (wasMember && !isMember) onLeft?.();
        // Save the member list only if the flags no longer determine it.
        if (options.replaced || (list.version <= 1 && origin.clusterId === undefined)) return;
        const roster = { members: list.members, replication: list.replication };
        rememberOrigin(options.data, { cluster, clusterId: facts.clusterId, ...roster }, log);
      },
    },
  );
  made = node;
  features = node.replica.features;
  warnOfSettings(options, node, log);
  await node.replica.snapshots.loadLastBackup();

  const startedAtMs = clock.monotonicMs();
  let stopping: Promise<void> | undefined;
  const announcement = new StopAnnouncement(clock);
  const status = (asked: StatusAsked = {}) =>
    reportStatus({
      asked,
      observer,
      node,
      links: links.all,
      faults,
      clock,
      startedAtMs,
      isStopping: stopping !== undefined,
      announcement,
      dataFolder: options.data,
      identity: identityReport(),
      folderProblem: folder.problem,
      trustFolder: options.trustFolder === true,
      // The test store enables faults internally, which is not an operator's choice to report.
      unsafeFaults: options.unsafeFaults && options.replaced === undefined,
      limited,
      ignoredSettings: ignoredSettingsOf(options, node),
    });
  let server: GrpcServer;
  try {
    if (options.replaced === undefined) folder.pin();
    await rememberIdentity(options);
    server = await startServer({
      observer,
      security,
      access: security && accessControlOf(node, { revocations, audit }, limited),
      listen: `${options.listen.host}:${options.listen.port}`,
      links: links.all,
      mayForwardTo: node.connections.isConfirmed,
      coordinator: node.requests,
      replica: node.replica,
      memory: options.memory,
      sizes: node.replica.index,
      members: node.members,
      isListed: (nodeId) => node.replica.list.layout.has(nodeId),
      welcome: () => node.welcome(),
      release: RELEASE,
      status,
      announcement,
      repairs: repairsOf(node, clock),
      needs: () => features.needs,
      finalize: (dead, deadlineMs) => node.finalizer.finalize(dead, deadlineMs),
      ...(options.unsafeFaults ? { faults } : {}),
      limits,
      clock,
      timers: systemTimers,
      log,
    });
  } catch (error) {
    await links.close();
    await node.stop(0);
    throw error;
  }
  // When this node leaves the cluster, make its clients reconnect. SDKs of release 0.1.0 read the
  // member list only when they connect.
  onLeft = () => server.drainClients();
  observer.start({ server, comparisons: () => dueRounds(node, clock) });
  const stopTasks = [
    warnOfExposure(options, identityReport(), log),
    security?.watch(),
    reportHealth(server, { node, folder, security }, log),
    watchFileHandles(systemTimers, log),
  ];

  const stop = async (): Promise<void> => {
    for (const stopTask of stopTasks) stopTask?.();
    // Finish client requests first. The replica keeps serving its peers until the server closes.
    await node.coordinator.drain(options.graceMs);
    // All requests have finished, so use a short grace period. Health watch streams must not delay
    // the stop.
    await server.close(Math.min(options.graceMs, FLUSH_MS));
    await links.close();
    await node.stop(0);
    audit.stop();
    await observer.stop();
  };
  return {
    clusterName: cluster,
    clusterId: node.clusterId,
    endpoint: server.address,
    status,
    stop: () => (stopping ??= stop()),
  };
}

function ignoredSettingsOf(options: NodeOptions, node: Node): IgnoredSetting[] {
  const { list } = node.replica.list.layout;
  const { members, replication } = list.next ?? list;
  const { clusterName, clusterId } = node.welcome();
  return findIgnoredSettings(options, { clusterName, clusterId, members, replication });
}

function warnOfSettings(options: NodeOptions, node: Node, log: Log): void {
  for (const setting of ignoredSettingsOf(options, node)) {
    const message = `${describeIgnored(setting)}. ${adviseOnIgnored(setting)}`;
    log.warn({ event: 'node.settings', setting: setting.name }, message);
  }
  const { members, replication } = node.replica.list.layout.list;
  const fewReplicas = warnOfFewReplicas(members.length, replication);
  if (fewReplicas !== undefined) log.warn({ event: 'cluster.few-replicas' }, fewReplicas);
}

/**
 * Creates the LevelDB opener, which reports damage to `onDamage`. `getNode` returns undefined
 * during startup, which handles damage itself.
 */
function openerOf(
  { data, memory }: NodeOptions,
  { lock, onDamage }: Disk,
  log: Log,
  made: () => Node | undefined,
): StoreOpener {
  const damaged = (reason: string): void => {
    // The hash trees may have been computed from damaged data, so clear them before the stop saves
    // them.
    made()?.replica.trees.clear();
    onDamage(reason);
  };
  const opener = levelStoreOpener(data, {
    log,
    lock,
    writeBufferBytes: memory?.writeBufferBytes,
    blockCacheBytes: memory?.blockCacheBytes,
    onDamage: damaged,
    onFull: () => made()?.announceFullDisk(),
  });
  return {
    ...opener,
    async verify() {
      const found = await opener.verify();
      if (found === 'damaged' && made()) damaged('its log has lost what was written');
      return found;
    },
    open: () =>
      opener.open().catch((error: StoreError) => {
        if (error.reason === 'corrupt' && made()) damaged(error.message);
        throw error;
      }),
  };
}

function createObserver(options: NodeOptions, clock: Clock, output: Log): Observer {
  return new Observer({
    ...systemPorts,
    nodeId: options.node,
    release: RELEASE,
    otlp: otlpSettings(options, output),
    // Measure durations with the real monotonic clock, so that advancing a test store's clock does
    // not look like latency.
    clock: { ...systemClock, wallMs: () => clock.wallMs() },
    log: output,
  });
}

function createSecurity(
  options: NodeOptions,
  { revocations, audit, log }: { revocations: Revocations; audit: AuditLog; log: Log },
): NodeSecurity | undefined {
  if (options.identity === undefined) return undefined;
  return new NodeSecurity(options.identity, options.insecure === true, {
    limits: options.connectionLimits ?? CONNECTION_LIMITS,
    revocations,
    audit,
    log,
    ...systemPorts,
  });
}

/**
 * Creates the server's access control. It counts rate-limited calls by role in `rateLimitedByRole`.
 */
function accessControlOf(
  node: Node,
  { revocations, audit }: Pick<AccessControl, 'revocations' | 'audit'>,
  limited: Map<string, { calls: number; atMs: number }>,
): AccessControl {
  return {
    roles: () => node.access?.roles,
    membersWithoutRoles: () =>
      node
        .welcome()
        .members.map(({ id }) => id)
        .filter((id) => node.replica.features.knownBy(id)?.includes('access') === false),
    revocations,
    audit,
    onLimited(role) {
      limited.set(role, {
        calls: (limited.get(role)?.calls ?? 0) + 1,
        atMs: systemClock.monotonicMs(),
      });
    },
  };
}
