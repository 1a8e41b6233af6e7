// The handlers of the two gRPC services for operators, which `kvctl` calls. `Cluster` offers
// status, verification, repair, membership changes and diagnostics, and `Admin` injects faults. The
// handlers validate requests, and delegate to the node through `ClusterServiceOptions`.

import type { UntypedServiceImplementation } from '@grpc/grpc-js';
import { invalidArgument, KvError } from '../../core/errors.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import { hasKeyGroups } from '../../core/cluster/cluster-id.js';
import { checkKey, DEFAULT_TIMEOUT_MS, type Limits } from '../../core/limits.js';
import { PARTITIONS } from '../../core/cluster/placement.js';
import type { Welcome } from '../../io/messages/link.js';
import type { ReplicaCopy } from '../../io/messages/peer.js';
import type { Timers } from '../../io/ports/timers.js';
import type { AccessGuard } from '../access/access-guard.js';
import { welcomeToWire, requireAtMost } from '../messages/codec.js';
import { explain, explainIntent } from '../messages/explanation.js';
import type { InjectedFaults } from '../links/link-faults.js';
import type { v1 } from '../messages/messages.js';
import { plainMessage } from '../messages/plain-message.js';
import {
  localKeyToWire,
  replicasToWire,
  statusToWire,
  PEER_STOPPING,
  MAX_STOP_REASON_LENGTH,
  STOP_INTENTS,
  type DifferenceReport,
  type DiskCheckReport,
  type FaultSettings,
  type LocalKeyReport,
  type LoggedEvent,
  type NodeStatusReport,
  type PeerRepairReport,
  type RepairProgressReport,
  type SampleReport,
  type SlowResponse,
  type Span,
  type StatusRequestOptions,
  type StopIntent,
  type VerifyProgressReport,
  type VerifySummaryReport,
} from '../messages/reports.js';
import type { GivenUpRecord } from '../../io/observations.js';
import type { SystemPorts } from '../../io/ports/system-ports.js';
import { ADMIN_SERVICE, CLUSTER_SERVICE } from '../messages/services.js';
import { toGrpcHandlers, type MethodHandlers } from './handlers.js';
import { createMembershipHandlers, type MemberChanges } from './member-calls.js';

/**
 * The limit on an injected delay, which exceeds every deadline. To partition the network, use
 * `drop_to` and `drop_from`.
 */
const MAX_DELAY_MS = 60_000;
const PROGRESS_INTERVAL_MS = 250;
/** The default and maximum number of differing keys that a verification lists. */
const DEFAULT_LISTED_KEYS = 100;
const MAX_LISTED_KEYS = 10_000;
/** The limit on injected clock skew: one day in either direction. */
const MAX_SKEW_MS = 86_400_000;

export interface ClusterServiceOptions extends Pick<SystemPorts, 'clock' | 'timers'> {
  readonly nodeId: string;
  /** Checks the caller's permissions, and writes its actions to the audit log. */
  readonly guard: AccessGuard;
  /** Returns the node's current description of itself and its cluster, as sent in the handshake. */
  readonly welcome: () => Welcome;
  /** The version of the package. */
  readonly release: string;
  /** Starts membership changes, and reports their progress. */
  readonly members: MemberChanges;
  readonly observer: NodeDiagnostics;
  /** Finds the most frequent key group in a sample of the partition's keys. */
  readonly samplePartition: (partition: number) => Promise<SampleReport>;
  readonly announcement: StopAnnouncements;
  /**
   * Absent unless the node was started with --unsafe-faults. Without it, `Admin` rejects all calls.
   */
  readonly faults?: InjectedFaults | undefined;
  readonly limits: Limits;
  readonly status: (request: StatusRequestOptions) => NodeStatusReport | Promise<NodeStatusReport>;
  /** Reads a key from each of its replicas. */
  readonly copies: (key: Uint8Array, deadlineMs: number) => Promise<readonly ReplicaCopy[]>;
  readonly repairs: NodeRepairs;
  /** Creates the cluster, and resolves when this node serves. */
  readonly initialize: (deadlineMs: number) => Promise<void>;
  /** Finalizes an upgrade. Resolves with the features that this call has finalized. */
  readonly finalize: (dead: readonly string[], deadlineMs: number) => Promise<string[]>;
}

/** Compares and repairs replicas. Each operation runs until it is done or `signal` fires. */
export interface NodeRepairs {
  verify(run: {
    /** The maximum number of differing keys to report. */
    readonly limit: number;
    /** A replica that does not respond within this time is not compared. */
    readonly timeoutMs: number;
    readonly signal: AbortSignal;
    readonly onProgress: (progress: VerifyProgressReport) => void;
    readonly onDifference: (difference: DifferenceReport) => void;
  }): Promise<VerifySummaryReport>;
  checkDisk(
    signal: AbortSignal,
    onProgress: (soFar: DiskCheckReport) => void,
  ): Promise<DiskCheckReport>;
  /** Compares this node's data with each other node's in turn, and repairs the differences. */
  repair(run: {
    readonly signal: AbortSignal;
    readonly onProgress: (progress: RepairProgressReport) => void;
    readonly onPeer: (repair: PeerRepairReport) => void;
  }): Promise<void>;
  /** Gives up on recovering the node's damaged records, and reports each one. */
  acceptLoss(onGivenUp: (record: GivenUpRecord) => void, signal: AbortSignal): Promise<void>;
  /**
   * Returns what this node knows about a key besides its record, such as its tombstone GC state.
   */
  local(key: Uint8Array): LocalKeyReport;
}

/** A node's in-memory history of recent traces, slow operations and log events. */
export interface NodeDiagnostics {
  trace(traceId: string): Span[];
  slow(): SlowResponse;
  events(): LoggedEvent[];
}

/** Creates the handlers of the `Cluster` service. */
export function createClusterService(options: ClusterServiceOptions): UntypedServiceImplementation {
  const { guard, welcome, release, limits, status, copies, repairs, clock, timers } = options;
  return toGrpcHandlers(options, CLUSTER_SERVICE, {
    ...createMembershipHandlers(timers, options.members),
    ...createDiagnosticHandlers(options.observer),
    samplePartition({ partition }) {
      requireAtMost(partition, PARTITIONS - 1, 'partition');
      return options.samplePartition(partition);
    },
    ...createStopHandlers(options.announcement, welcome),
    describe: () => welcomeToWire(welcome(), release),
    status: async (request) => statusToWire(await status(request)),
    async explain({ key, local, waitMs }, context) {
      const problem =
        checkKey(key, limits) ?? guard.checkKey('explain', key, 'read') ?? guard.checkRate();
      if (problem !== undefined) throw problem;
      // With `local`, the report covers only this node, and no other replica is contacted.
      if (local) return { local: localKeyToWire(repairs.local(key)) };
      // A `waitMs` of 0 means to wait for the replicas until the call's deadline.
      const readCopies = (targetKey: Uint8Array) =>
        copies(targetKey, Math.min(context.deadlineMs, clock.monotonicMs() + (waitMs || Infinity)));
      const replicaCopies = await readCopies(key);
      const keyHash = hashKey(key, hasKeyGroups(welcome().clusterId));
      const report = explain(keyHash, replicaCopies, clock.wallMs());
      // The details of an intent are optional, so a failure to read them does not fail the call.
      const intentText = await explainIntent(replicaCopies, readCopies, clock.wallMs()).catch(
        () => ' The key has an intent of a transaction.',
      );
      return { ...report, why: report.why + intentText, replicas: replicasToWire(report) };
    },
    async init(_, context) {
      await options.initialize(context.deadlineMs);
      return {};
    },
    // `dead` lists the members that are gone for good, and are not waited for.
    finalize: async ({ dead }, context) => ({
      finalized: await options.finalize(dead, context.deadlineMs),
    }),
    async verify(request, { send, signal }) {
      requireAtMost(request.limit, MAX_LISTED_KEYS, 'limit');
      const initialProgress: VerifyProgressReport = {
        partitions: PARTITIONS,
        done: 0,
        differing: 0,
      };
      const sendProgress = (progress: VerifyProgressReport) => send({ progress });
      await withProgress(timers, initialProgress, sendProgress, async (onProgress) => {
        const summary = await repairs.verify({
          limit: request.limit || DEFAULT_LISTED_KEYS,
          timeoutMs: request.timeoutMs || DEFAULT_TIMEOUT_MS,
          signal,
          onProgress,
          onDifference: (difference) =>
            send({ difference: { ...difference, replicas: replicasToWire(difference) } }),
        });
        send({ summary });
      });
    },
    checkDisk(_, { send, signal }) {
      const initialProgress: DiskCheckReport = { records: 0, misread: 0, misreadKeys: [] };
      return withProgress(timers, initialProgress, send, async (onProgress) =>
        send(await repairs.checkDisk(signal, onProgress)),
      );
    },
    repair(request, { send, signal }) {
      const initialProgress = { peer: '', partitions: 0, done: 0, copied: 0, bytes: 0 };
      const sendProgress = (progress: RepairProgressReport) => send({ progress });
      return withProgress(timers, initialProgress, sendProgress, async (onProgress) =>
        request.acceptLoss
          ? repairs.acceptLoss((givenUp) => send({ givenUp }), signal)
          : repairs.repair({ signal, onProgress, onPeer: (peer) => send({ peer }) }),
      );
    },
  });
}

/**
 * Runs `work`, and sends its latest progress at regular intervals even if nothing has changed, so
 * that the client knows that the node is alive.
 */
function withProgress<Progress>(
  timers: Timers,
  initialProgress: Progress,
  send: (progress: NoInfer<Progress>) => void,
  work: (onProgress: (progress: Progress) => void) => Promise<void>,
): Promise<void> {
  let latest = initialProgress;
  const stop = timers.every(PROGRESS_INTERVAL_MS, () => send(latest));
  return work((progress) => (latest = progress)).finally(stop);
}

/**
 * Creates the handlers of the `Admin` service, which injects faults for tests and demonstrations.
 */
export function createAdminService(options: ClusterServiceOptions): UntypedServiceImplementation {
  const { nodeId, guard } = options;
  const faults = (): InjectedFaults => {
    if (options.faults !== undefined) return options.faults;
    throw new KvError('REFUSED', `node ${nodeId} was not started with --unsafe-faults`, {
      node: nodeId,
    });
  };
  return toGrpcHandlers(options, ADMIN_SERVICE, {
    getFaults: () => faults().settings,
    setFaults(request) {
      const injected = faults();
      checkFaults(request, nodeId, options.welcome().members);
      injected.settings = plainMessage(request) as FaultSettings;
      guard.recordAction('Admin.SetFaults', `injected ${JSON.stringify(injected.settings)}`);
      return injected.settings;
    },
  });
}

function checkFaults(faults: v1.Faults, nodeId: string, members: Welcome['members']): void {
  const others = members.map(({ id }) => id).filter((id) => id !== nodeId);
  const dropped = { drop_to: faults.dropTo, drop_from: faults.dropFrom };
  for (const [field, nodes] of Object.entries(dropped)) {
    const unknownNode = nodes.find((node) => !others.includes(node));
    if (unknownNode === undefined) continue;
    const problem = `"${unknownNode}" is not one of the other nodes (${others.join(', ')})`;
    throw invalidArgument(field, problem);
  }
  requireAtMost(faults.delayMs, MAX_DELAY_MS, 'delay_ms');
  if (Math.abs(faults.skewMs) > MAX_SKEW_MS) {
    throw invalidArgument('skew_ms', `${faults.skewMs}, the limit is ${MAX_SKEW_MS} either way`);
  }
}

/**
 * The planned stops that `kvctl prepare-stop` has announced to this node. A stop intent is the
 * progress of this node's own stop: `none`, `waiting` or `stopping`.
 */
interface StopAnnouncements {
  readonly intent: StopIntent;
  /** Sets this node's stop intent, and returns the previous one. */
  setIntent(intent: StopIntent, waitReason: string): StopIntent;
  /** Records that another member has been allowed to stop. */
  recordStoppingPeer(peerId: string): void;
}

/**
 * Creates the handler of `Cluster.AnnounceStop`. A request either sets this node's own stop intent,
 * or has the value `PEER_STOPPING` and names another member that is stopping.
 */
function createStopHandlers(
  announcements: StopAnnouncements,
  welcome: () => Welcome,
): MethodHandlers<typeof CLUSTER_SERVICE> {
  return {
    announceStop(request) {
      const intent = STOP_INTENTS.find((known) => known === request.intent);
      if (request.reason.length > MAX_STOP_REASON_LENGTH)
        throw invalidArgument('reason', `must have at most ${MAX_STOP_REASON_LENGTH} characters`);
      if (request.reason !== '' && intent !== 'waiting' && intent !== 'stopping')
        throw invalidArgument('reason', 'needs the intent waiting or stopping');
      if (intent !== undefined) {
        if (request.peer !== '') throw invalidArgument('peer', `needs the intent ${PEER_STOPPING}`);
        return { previous: announcements.setIntent(intent, request.reason) };
      }
      if (request.intent !== PEER_STOPPING)
        throw invalidArgument(
          'intent',
          `must be one of ${[...STOP_INTENTS, PEER_STOPPING].join(', ')}`,
        );
      if (!welcome().members.some(({ id }) => id === request.peer))
        throw invalidArgument('peer', 'must be the id of a member');
      announcements.recordStoppingPeer(request.peer);
      return { previous: announcements.intent };
    },
  };
}

/** Creates the `Cluster` handlers that report the node's recent history. */
function createDiagnosticHandlers(node: NodeDiagnostics): MethodHandlers<typeof CLUSTER_SERVICE> {
  return {
    trace({ traceId }) {
      if (/^[\da-f]{32}$/.test(traceId)) return { spans: node.trace(traceId) };
      throw invalidArgument('trace_id', 'must be 32 hexadecimal digits in lower case');
    },
    slow: () => node.slow(),
    events: ({ after }) => ({ events: node.events().filter(({ sequence }) => sequence > after) }),
  };
}
