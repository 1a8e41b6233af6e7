// Starts and stops a complete node on real I/O, for `kvctl serve`, embedded nodes and the test
// store.

import { onFailedAssertion } from '../core/invariant.js';
import { DEFAULT_LIMITS, type Limits } from '../core/limits.js';
import { SMALL_MEMORY } from '../core/memory-plan.js';
import { systemClock, type Clock } from '../io/ports/clock.js';
import { watchFileHandles } from '../io/file-handles.js';
import { lockFolder, type FolderLock } from '../io/level/folder-lock.js';
import { createLevelStoreOpener } from '../io/level/level-opener.js';
import { useUpMemoryMaps } from '../io/level/reads/memory-maps.js';
import { systemPorts } from '../io/ports/system-ports.js';
import { checkThreadPool } from '../io/thread-pool.js';
import { toStoreKvError } from '../replica/failure.js';
import { createReadLimits } from '../replica/reads/read-limits.js';
import { restartAfterDamage } from './restart.js';
import { silentLog, type Log } from '../io/ports/log.js';
import type { StoreError, StoreOpener } from '../io/ports/store.js';
import { systemTimers } from '../io/ports/timers.js';
import { createNode, type Node } from './create-node.js';
import { expectAbsentPeers } from './first-start-log.js';
import { RELEASE } from '../release.js';
import { listRelevantRounds, createRepairHandlers } from './repairs.js';
import { startServer } from './server.js';
import { reportStatus } from './status.js';
import { StopAnnouncement } from './stop-announcement.js';
import { TrustTokenFile } from './trust-token.js';
import type { GrpcServer } from '../wire/server/grpc-server.js';
import { InjectedFaults } from '../wire/links/link-faults.js';
import type { AccessControl } from '../wire/access/access-guard.js';
import type {
  IgnoredSetting,
  NodeStatusReport,
  StatusRequestOptions,
} from '../wire/messages/reports.js';
import { Revocations } from '../core/access/revocations.js';
import {
  checkExposure,
  writeIdentityMarker,
  reportWithoutIdentity,
  warnOfExposure,
  type ExposureOptions,
} from './exposure.js';
import { AuditLog } from '../io/audit-log.js';
import type { NodeSettings, TrustTokens } from '../maintenance/node-ports.js';
import { CONNECTION_LIMITS, type ConnectionLimits } from '../wire/tls/connection-limits.js';
import { NodeSecurity } from '../wire/tls/node-security.js';
import { Observer } from '../observe/observer.js';
import {
  findClusterSettings,
  saveClusterSettings,
  deriveSelfSettings,
  initializesItself,
  type ClusterSettings,
  type SeedWaitOptions,
} from './cluster-settings.js';
import { checkDependencies } from './dependencies.js';
import { FolderGuard } from './folder-guard.js';
import { reportHealth } from './health.js';
import { LoopbackNameCheck } from './loopback-name.js';
import { readOtlpSettings, type OtlpSources } from './otlp-settings.js';
import { createPeerLinks, describeCluster, CLOSE_GRACE_MS } from './connect-peers.js';
import {
  formatIgnoredSettingAdvice,
  describeIgnoredSetting,
  findIgnoredSettings,
  type ExplicitSettings,
} from './ignored-settings.js';
import { getFewReplicasWarning } from './settings.js';

export interface NodeOptions extends NodeSettings, ExposureOptions, SeedWaitOptions, OtlpSources {
  /**
   * The cluster-wide settings that the operator set, to warn if they differ from the cluster's.
   * Default: none.
   */
  readonly explicit?: ExplicitSettings;
  /** The value of `--trust-folder`. If it is the folder's token, it sets `trustFolder`. */
  readonly trustToken?: string | undefined;
  /** For tests. Default: {@link CONNECTION_LIMITS}. */
  readonly connectionLimits?: ConnectionLimits;
  /** Whether the process runs nothing else, so that the node may turn off LevelDB's memory maps. */
  readonly ownsProcess?: boolean;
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
  await checkExposure(options);
  await checkDependencies();
  const lock = await lockFolder(options.data).catch((error: unknown) => {
    throw toStoreKvError(error, options.node);
  });
  try {
    // LevelDB memory-maps only a limited number of files per process. Using that allowance up makes
    // it read the store's files with `pread`, so that a bad sector cannot crash the process.
    if (options.ownsProcess === true) await useUpMemoryMaps(options.data, output);
    const threads = await checkThreadPool((options.memory ?? SMALL_MEMORY).threads, output);
    const trustFolder = await redeemTrustToken(options, output);
    const node = await restartAfterDamage(output, (onDamage, signal) => {
      // A restart turns `trustFolder` off. The operator vouched for the folder at the first start,
      // not for later damage.
      const isRestart = signal !== undefined;
      const startOptions = isRestart
        ? { ...options, trustFolder: false, signal }
        : { ...options, trustFolder };
      return startOnce(
        startOptions,
        createDiskEnvironment(startOptions, { lock, threads, onDamage }),
        output,
      );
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

/** Returns whether the operator has confirmed this data folder, and logs what the setting did. */
async function redeemTrustToken({ trustToken, data }: NodeOptions, log: Log): Promise<boolean> {
  if (trustToken === undefined) return false;
  const isTrusted = await new TrustTokenFile(data).redeem(trustToken);
  if (isTrusted)
    log.warn(
      { event: 'node.trusts-folder' },
      'started with --trust-folder: if this node has lost acknowledged writes, they may now be lost permanently. The token is used up, so remove the setting',
    );
  else
    log.warn(
      { event: 'node.settings', setting: 'trust-folder' },
      `trust-folder has no effect: ${trustToken} is not the token of this data folder, or is used up. Remove the setting. If the node needs a token, it shows one`,
    );
  return isTrusted;
}

/** Runs a node like {@link runNode}, but on the given store and clock, for tests. */
export async function runMemoryNode(
  options: NodeOptions,
  { clock, opener, faults }: { clock: Clock; opener: StoreOpener; faults: InjectedFaults },
  output: Log = silentLog,
): Promise<RunningNode> {
  await checkExposure(options);
  const environment: NodeEnvironment = {
    clock,
    faults,
    // The test store enables faults internally, which is not an operator's choice to report.
    reportsUnsafeFaults: false,
    folder: { problem: undefined, recordFiles() {} },
    // A store in memory has no later start that an operator could confirm.
    trustTokens: { issue: () => 'TOKEN', discard() {} },
    findClusterSettings: async () => options,
    saveClusterSettings() {},
    createOpener: () => opener,
  };
  return startOnce(options, environment, output);
}

/** All that differs between a node on a disk and one in memory. */
interface NodeEnvironment {
  readonly clock: Clock;
  readonly faults: InjectedFaults;
  readonly reportsUnsafeFaults: boolean;
  readonly folder: Pick<FolderGuard, 'problem' | 'recordFiles'>;
  readonly trustTokens: TrustTokens;
  /** The cluster's name, id and members, from the data folder, the seeds or the flags. */
  findClusterSettings(log: Log): Promise<ClusterSettings>;
  saveClusterSettings(clusterSettings: ClusterSettings, log: Log): void;
  createOpener(log: Log, getNode: () => Node | undefined): StoreOpener;
}

/** The extra inputs of a node on a real disk. After `onDamage`, the node must be restarted. */
interface DiskContext {
  readonly lock: FolderLock;
  /** How many of the threads that the memory plan asks for the process's thread pool has. */
  readonly threads: number;
  readonly onDamage: (reason: string) => void;
}

function createDiskEnvironment(options: NodeOptions, disk: DiskContext): NodeEnvironment {
  const folder = new FolderGuard(options.data);
  return {
    clock: systemClock,
    faults: new InjectedFaults(),
    reportsUnsafeFaults: options.unsafeFaults,
    folder,
    trustTokens: new TrustTokenFile(options.data),
    findClusterSettings: (log) => findClusterSettings(options, log),
    saveClusterSettings: (clusterSettings, log) =>
      saveClusterSettings(options.data, clusterSettings, log),
    createOpener: (log, getNode) => folder.guard(createStoreOpener(options, disk, log, getNode)),
  };
}

/** Starts the node and its server once, without restarting after damage. */
async function startOnce(
  options: NodeOptions,
  environment: NodeEnvironment,
  output: Log,
): Promise<RunningNode> {
  const revocations = new Revocations();
  const { clock: baseClock, faults, folder } = environment;
  const clock: Clock = { ...baseClock, wallMs: () => baseClock.wallMs() + faults.settings.skewMs };
  const observer = createObserver(options, clock, output);
  // Some callbacks may run before the node and the server exist.
  let createdNode: Node | undefined;
  let server: GrpcServer | undefined;
  const log = expectAbsentPeers(
    observer.log,
    () => createdNode?.replica.servingState.isNew === true,
  );
  const audit = new AuditLog(log, systemTimers);
  const security = createSecurity(options, { revocations, audit, log });
  // The security section of the status. `security` is undefined without a TLS identity.
  const plaintextReport = reportWithoutIdentity(options);
  const identityReport = () => security?.report() ?? plaintextReport;
  const clusterSettings = await environment.findClusterSettings(log);
  const { cluster } = clusterSettings;
  const limits: Limits = { ...DEFAULT_LIMITS, maxValueBytes: options.maxValueBytes };
  const settings = { ...options, ...clusterSettings };
  const facts = describeCluster(settings, () => createdNode);
  const system = { ...systemPorts, clock };
  const linkOptions = { ...system, selfId: options.node, facts, limits, faults };
  const links = createPeerLinks(linkOptions, security, log);
  const loopback = new LoopbackNameCheck(options.listen, log);
  const stopLoggingAssertions = logFailedAssertions(log);
  const node = await createNode(
    { ...settings, ...deriveSelfSettings(options), initializesItself: initializesItself(settings) },
    {
      ...system,
      log,
      opener: environment.createOpener(log, () => createdNode),
      trustTokens: environment.trustTokens,
      revocations: security && revocations,
      observer,
      ...links.ports,
      // Called with each new member list. `list.next` is the list that a planned change leads to.
      onList({ list }) {
        void loopback.update([...list.members, ...(list.next?.members ?? [])]);
        // Nothing needs saving while the next start can derive the list and the id from the flags:
        // the list is still the initial one (version 1), and no seed or file has supplied the id.
        const followsFromFlags = list.version <= 1 && clusterSettings.clusterId === undefined;
        if (followsFromFlags) return;
        const roster = { members: list.members, replication: list.replication };
        environment.saveClusterSettings({ cluster, clusterId: facts.clusterId, ...roster }, log);
      },
    },
  ).catch((error: unknown) => {
    stopLoggingAssertions();
    throw error;
  });
  createdNode = node;
  warnOfSettings(options, node, log);
  await node.replica.snapshots.loadLastBackup();

  const rateLimitedByRole = new Map<string, { calls: number; atMs: number }>();
  const startedAtMs = clock.monotonicMs();
  let stopping: Promise<void> | undefined;
  const announcement = new StopAnnouncement(clock, systemTimers, log);
  const status = (request: StatusRequestOptions = {}) =>
    reportStatus({
      request,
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
      loopbackAddress: loopback.address,
      trustFolder: options.trustFolder === true,
      unsafeFaults: environment.reportsUnsafeFaults,
      rateLimitedByRole,
      ignoredSettings: listIgnoredSettings(options, node),
    });
  try {
    folder.recordFiles();
    await writeIdentityMarker(options);
    server = await startServer({
      observer,
      security,
      access: security && createAccessControl(node, { revocations, audit }, rateLimitedByRole),
      listen: `${options.listen.host}:${options.listen.port}`,
      links: links.all,
      mayForwardTo: node.connections.isConfirmedInOwnCluster,
      coordinator: node.requests,
      replica: node.replica,
      memory: options.memory,
      sizes: node.replica.index,
      members: node.members,
      isListed: (nodeId) => node.replica.memberList.layout.has(nodeId),
      welcome: () => node.buildWelcome(),
      release: RELEASE,
      status,
      announcement,
      repairs: createRepairHandlers(node, clock),
      samplePartition: (partition) => node.replica.samplePartition(partition),
      needs: () => node.replica.features.needs,
      checkInitialized: () => node.init.checkInitialized(),
      initialize: (deadlineMs) => node.init.initialize(deadlineMs),
      finalize: (dead, deadlineMs) => node.finalizer.finalize(dead, deadlineMs),
      ...(options.unsafeFaults ? { faults } : {}),
      limits,
      clock,
      timers: systemTimers,
      log,
    });
  } catch (error) {
    await links.close();
    await node.stop(/* graceMs */ 0);
    stopLoggingAssertions();
    throw error;
  }
  observer.start({ server, comparisons: () => listRelevantRounds(node, clock) });
  const timerCancelers = [
    warnOfExposure(options, identityReport(), log),
    security?.watch(),
    reportHealth(server, { node, folder, security }, log),
    watchFileHandles(systemTimers, log),
  ];

  const stop = async (): Promise<void> => {
    for (const cancelTimer of timerCancelers) cancelTimer?.();
    // Finish client requests first. The replica keeps serving its peers until the server closes.
    await node.coordinator.drain(options.graceMs);
    // All requests have finished, so use a short grace period. Health watch streams must not delay
    // the stop.
    await server.close(Math.min(options.graceMs, CLOSE_GRACE_MS));
    await links.close();
    await node.stop(/* graceMs */ 0);
    stopLoggingAssertions();
    announcement.stop();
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

/**
 * Logs failed assertions until the returned function is called. An assertion does not know which
 * node it runs in, so every node of the process logs the failure.
 */
function logFailedAssertions(log: Log): () => void {
  return onFailedAssertion((error) =>
    log.error(
      { event: 'assertion.failed', err: error },
      `an assertion failed: ${error.message}. The step was stopped, but a write in progress may still take effect. This is a bug in Quorate; please report it`,
    ),
  );
}

function listIgnoredSettings(options: NodeOptions, node: Node): IgnoredSetting[] {
  const { list } = node.replica.memberList.layout;
  // If a membership change is planned, compare with the list that it leads to.
  const { members, replication } = list.next ?? list;
  const { clusterName, clusterId } = node.buildWelcome();
  return findIgnoredSettings(options, { clusterName, clusterId, members, replication });
}

function warnOfSettings(options: NodeOptions, node: Node, log: Log): void {
  for (const setting of listIgnoredSettings(options, node)) {
    const message = `${describeIgnoredSetting(setting)}. ${formatIgnoredSettingAdvice(setting)}`;
    log.warn({ event: 'node.settings', setting: setting.name }, message);
  }
  const { members, replication } = node.replica.memberList.layout.list;
  const fewReplicas = getFewReplicasWarning(members.length, replication);
  if (fewReplicas !== undefined) log.warn({ event: 'cluster.few-replicas' }, fewReplicas);
}

/**
 * Creates the LevelDB opener, which reports damage to `onDamage`. `getNode` returns undefined
 * during startup. Damage that `verify` or `open` finds then is not reported, because the startup
 * code recovers from it.
 */
function createStoreOpener(
  { data, memory }: NodeOptions,
  { lock, threads, onDamage }: DiskContext,
  log: Log,
  getNode: () => Node | undefined,
): StoreOpener {
  const reportDamage = (reason: string): void => {
    // The hash trees may have been computed from damaged data, so clear them before the stop saves
    // them.
    getNode()?.replica.trees.clear();
    onDamage(reason);
  };
  const opener = createLevelStoreOpener(data, {
    log,
    lock,
    writeBufferBytes: memory?.writeBufferBytes,
    blockCacheBytes: memory?.blockCacheBytes,
    readLimits: memory && createReadLimits({ ...memory, threads }, () => getNode()?.replica.index),
    onDamage: reportDamage,
    onFull: () => getNode()?.connections.announceFullDisk(),
  });
  return {
    ...opener,
    async verify() {
      const verdict = await opener.verify();
      if (verdict === 'damaged' && getNode()) reportDamage('its write-ahead log has lost writes');
      return verdict;
    },
    open: () =>
      opener.open().catch((error: StoreError) => {
        if (error.reason === 'corrupt' && getNode()) reportDamage(error.message);
        throw error;
      }),
  };
}

function createObserver(options: NodeOptions, clock: Clock, output: Log): Observer {
  return new Observer({
    ...systemPorts,
    nodeId: options.node,
    release: RELEASE,
    otlp: readOtlpSettings(options, output),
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
function createAccessControl(
  node: Node,
  { revocations, audit }: Pick<AccessControl, 'revocations' | 'audit'>,
  rateLimitedByRole: Map<string, { calls: number; atMs: number }>,
): AccessControl {
  return {
    roles: () => node.access?.roles,
    revocations,
    audit,
    onRateLimited(role) {
      rateLimitedByRole.set(role, {
        calls: (rateLimitedByRole.get(role)?.calls ?? 0) + 1,
        atMs: systemClock.monotonicMs(),
      });
    },
  };
}
