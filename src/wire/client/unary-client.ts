import { KvError } from '../../core/errors.js';
import { isCellChange, type MemberChange } from '../../core/members/member-change.js';
import type { Version } from '../../core/records/version.js';
import type { Welcome } from '../../io/messages/link.js';
import type { MemberChangeStarted, ChangeProgress } from '../../io/messages/member-rpcs.js';
import { systemPorts, type SystemPorts } from '../../io/ports/system-ports.js';
import { membersFromWire, versionToWire, welcomeFromWire } from '../messages/codec.js';
import { checkNodeRelease } from '../messages/handshake.js';
import { v1 } from '../messages/messages.js';
import {
  PEER_STOPPING,
  statusFromWire,
  type DifferenceReport,
  type DiskCheckReport,
  type ExplainReport,
  type FaultSettings,
  type LocalKeyReport,
  type LoggedEvent,
  type PeerRepairReport,
  type RepairEvent,
  type RepairProgressReport,
  type SampleReport,
  type SlowResponse,
  type Span,
  type StatusRequestOptions,
  type StopIntent,
  type VerifyEvent,
  type VerifyProgressReport,
  type VerifySummaryReport,
} from '../messages/reports.js';
import {
  ADMIN_SERVICE,
  CLUSTER_SERVICE,
  KV_SERVICE,
  type Fields,
  type HealthService,
} from '../messages/services.js';
import {
  batchItemToWire,
  batchResultFromWire,
  optionsToWire,
  outcomeResponseFromWire,
  writeResultFromWire,
  type UnaryBatchItem,
  type UnaryEntry,
  type UnaryConsistencyOptions,
  type UnaryPage,
  type UnaryPutOptions,
  type UnaryReadOptions,
  type UnaryScanOptions,
  type UnaryWriteOptions,
} from '../messages/unary-messages.js';
import type { IdentitySource } from '../tls/identity-source.js';
import type { GivenUpRecord } from '../../io/observations.js';
import { plainMessage } from '../messages/plain-message.js';
import { call, UnaryCaller, callStreaming, HEALTH_CHECK, type Method } from './unary-calls.js';

/**
 * A client for the unary and server-streaming gRPC methods of one node, used by `kvctl` and tests.
 * (The SDK multiplexes its calls over one stream instead.) Every method rejects with a KvError.
 */
export type UnaryClient = ReturnType<typeof openUnaryClient>;

export interface VerifyCallOptions {
  /** The maximum number of differing keys to report, up to 10,000. Default: 100. */
  readonly limit?: number;
  readonly onProgress: (progress: VerifyProgressReport) => void;
  readonly onDifference: (difference: DifferenceReport) => void;
}

export interface RepairCallbacks {
  readonly onProgress: (progress: RepairProgressReport) => void;
  readonly onPeer: (repair: PeerRepairReport) => void;
}

export interface UnaryClientOptions extends Partial<Pick<SystemPorts, 'clock' | 'timers'>> {
  /** The timeout of a unary call, or of each message of a streaming response. */
  readonly timeoutMs: number;
  /** The client's key and certificate. Without them, the connection does not use TLS. */
  readonly identity?: IdentitySource | undefined;
  /** A W3C trace context, sent with each unary call. */
  readonly traceparent?: string;
}

/**
 * Creates a client, which connects on its first call. If the endpoint has the form `HOST:PORT/ID`,
 * the node at that address forwards each call to the member ID.
 */
export function openUnaryClient(endpoint: string, options: UnaryClientOptions) {
  const { timeoutMs, identity, traceparent, clock, timers } = { ...systemPorts, ...options };
  const [address = '', member] = endpoint.split('/');
  const tls = identity && { identity };
  const target = { ...systemPorts, clock, timers, endpoint: address, tls };
  const caller = new UnaryCaller(target, timeoutMs, traceparent, member);
  return {
    endpoint,
    ...buildInspectionCalls(caller, endpoint, timeoutMs),
    ...buildMaintenanceCalls(caller, endpoint, timeoutMs),
    ...buildKeyCalls(caller),
    /** The standard gRPC health check. */
    health: (service: HealthService) => call(caller, HEALTH_CHECK, service),
    close: (): void => caller.close(),
  };
}

// In the three builders below, a last argument `'unknown'` is the outcome that `call` reports if it
// fails: the call may have taken effect. Other unary calls report that they had no effect.

function buildInspectionCalls(caller: UnaryCaller, endpoint: string, timeoutMs: number) {
  const { describe, status, explain, trace, slow, events } = CLUSTER_SERVICE;
  // Unary calls have no handshake, so the calls with which commands begin check the release.
  const requireSupported = (knows: readonly string[] = []): void => {
    const refusal = checkNodeRelease(knows, endpoint);
    if (refusal !== undefined) throw refusal;
  };
  return {
    /** Returns the node's id, its limits and the cluster's configuration. */
    async describe(): Promise<Welcome> {
      const welcome = welcomeFromWire(await call(caller, describe, {}));
      requireSupported(welcome.knows);
      return welcome;
    },
    async status(request: StatusRequestOptions = {}) {
      const response = await call(caller, status, request);
      requireSupported(response.upgrade?.knows ?? []);
      return statusFromWire(response);
    },
    /**
     * Reports the state of a key on all its replicas. The node waits for them for four fifths of
     * the timeout, or for `maxWaitMs` if that is less, so that a slow replica cannot make
     * the response miss the deadline.
     */
    explain(key: Uint8Array, maxWaitMs = Infinity): Promise<ExplainReport> {
      const waitMs = Math.ceil(Math.min(maxWaitMs, 0.8 * timeoutMs));
      return awaitPlain(call(caller, explain, { key, waitMs }));
    },
    /** Reports this node's own state of the key, without querying other nodes. */
    async explainLocal(key: Uint8Array): Promise<LocalKeyReport> {
      const { local } = await call(caller, explain, { key, local: true });
      return plainMessage(local ?? new v1.LocalKey()) as LocalKeyReport;
    },
    /** Returns the spans that the node has recorded for a trace. */
    trace: (traceId: string) => awaitPlain<{ spans: Span[] }>(call(caller, trace, { traceId })),
    samplePartition: (partition: number) =>
      awaitPlain<SampleReport>(call(caller, CLUSTER_SERVICE.samplePartition, { partition })),
    /** Returns the node's recent slow requests. */
    slow: () => awaitPlain<SlowResponse>(call(caller, slow, {})),
    /**
     * Returns the node's recent log events. Only those with a sequence number above `after` are
     * included.
     */
    events: (after = 0) => awaitPlain<{ events: LoggedEvent[] }>(call(caller, events, { after })),
  };
}

function buildMaintenanceCalls(caller: UnaryCaller, endpoint: string, timeoutMs: number) {
  const { verify, checkDisk, repair, finalize, changeMembers, followChange } = CLUSTER_SERVICE;
  // Makes a server-streaming call, and passes each message to the callback as a plain object.
  const stream = <M extends Method>(
    rpc: M,
    fields: Fields<M['request']>,
    onMessage: (_: never) => void,
  ) => callStreaming(caller, rpc, fields, (message) => onMessage(plainMessage(message) as never));
  return {
    /**
     * Compares all replicas of all keys. It does not time out as long as the node reports progress.
     * A `limit` of 0 selects the node's default.
     */
    async verify({ limit = 0, ...callbacks }: VerifyCallOptions): Promise<VerifySummaryReport> {
      let summary: VerifySummaryReport | undefined;
      await stream(verify, { limit, timeoutMs: Math.ceil(timeoutMs) }, (event: VerifyEvent) => {
        if (event.progress) callbacks.onProgress(event.progress);
        if (event.difference) callbacks.onDifference(event.difference);
        summary = event.summary ?? summary;
      });
      if (summary !== undefined) return summary;
      throw new KvError('INCOMPATIBLE', `${endpoint} ended without a summary`, { node: endpoint });
    },
    /**
     * Makes the node read all its records twice, by a scan and by key, and compare the two. The
     * last report is the result.
     */
    checkDisk: (onReport: (report: DiskCheckReport) => void) => stream(checkDisk, {}, onReport),
    /**
     * Compares this node's data with that of every other node, and repairs both sides. It does not
     * time out as long as the node reports progress.
     */
    repair: ({ onProgress, onPeer }: RepairCallbacks) =>
      stream(repair, {}, ({ progress, peer }: RepairEvent) => {
        if (progress) onProgress(progress);
        if (peer) onPeer(peer);
      }),
    /** Makes the node abandon its damaged records, and reports each one. */
    acceptLoss: (onGivenUp: (record: GivenUpRecord) => void) =>
      stream(repair, { acceptLoss: true }, ({ givenUp }: RepairEvent) => {
        if (givenUp) onGivenUp(givenUp);
      }),
    /** Creates the cluster, and resolves when this node serves. */
    async initialize(): Promise<void> {
      await call(caller, CLUSTER_SERVICE.init, {}, 'unknown');
    },
    /**
     * Finalizes an upgrade. `dead` lists members that are gone for good and are not waited for.
     * Resolves with the features that this call has finalized.
     */
    finalize: async (dead: readonly string[]): Promise<readonly string[]> =>
      (await call(caller, finalize, { dead }, 'unknown')).finalized,
    /** Starts a membership change, or joins it if it is in progress. `dryRun` only validates it. */
    async changeMembers(change: MemberChange, dryRun = false): Promise<MemberChangeStarted> {
      const kind = isCellChange(change) ? `${change.kind}-cells` : change.kind;
      // A replacement names its new member in `by`, which the wire format carries in `nodes`.
      const fields = { ...change, ...('by' in change && { nodes: [change.by] }), kind, dryRun };
      const { planned, ...started } = await awaitPlain<MemberChangeStarted>(
        call(caller, changeMembers, fields, 'unknown'),
      );
      if (planned === undefined) return started;
      return { ...started, planned: { ...planned, members: membersFromWire(planned.members) } };
    },
    /**
     * Reports progress until no membership change is in progress, or a single time if `once` is
     * set.
     */
    followChange: (onProgress: (progress: ChangeProgress) => void, once = false) =>
      stream(followChange, { once }, onProgress),
    /**
     * Records in the node's status how far a planned stop has come (`none`, `waiting` or
     * `stopping`) and why it must wait. Resolves with the previous intent.
     */
    announceStop: async (intent: StopIntent, reason = '') =>
      (await call(caller, CLUSTER_SERVICE.announceStop, { intent, reason })).previous as StopIntent,
    /** Notifies the node that another member has been allowed to stop. */
    announcePeerStop: async (peer: string) =>
      void (await call(caller, CLUSTER_SERVICE.announceStop, { intent: PEER_STOPPING, peer })),
    getFaults: () => awaitPlain<FaultSettings>(call(caller, ADMIN_SERVICE.getFaults, {})),
    /**
     * Replaces all injected faults, and resolves with the new ones. Fails with REFUSED unless the
     * node allows fault injection.
     */
    setFaults: (faults: FaultSettings) =>
      awaitPlain<FaultSettings>(call(caller, ADMIN_SERVICE.setFaults, faults, 'unknown')),
  };
}

function buildKeyCalls(caller: UnaryCaller) {
  const { get, put, delete: remove, outcome, batch, scan } = KV_SERVICE;
  return {
    get: (key: Uint8Array, read: UnaryReadOptions = {}) =>
      awaitPlain<UnaryEntry>(call(caller, get, { ...optionsToWire(read), key })),
    put: (key: Uint8Array, value: Uint8Array, write: UnaryPutOptions = {}) =>
      call(caller, put, { ...optionsToWire(write), key, value }, 'unknown').then(
        writeResultFromWire,
      ),
    delete: (key: Uint8Array, write: UnaryWriteOptions = {}) =>
      call(caller, remove, { ...optionsToWire(write), key }, 'unknown').then(writeResultFromWire),
    /** Returns the outcome of an earlier LINEARIZABLE write. */
    outcome: (key: Uint8Array, id: Version) =>
      call(caller, outcome, { key, requestId: versionToWire(id) }, 'unknown').then(
        outcomeResponseFromWire,
      ),
    async batch(items: readonly UnaryBatchItem[], levelOptions: UnaryConsistencyOptions = {}) {
      const fields = { ...optionsToWire(levelOptions), items: items.map(batchItemToWire) };
      return (await call(caller, batch, fields, 'unknown')).results.map(batchResultFromWire);
    },
    scan: (range: UnaryScanOptions = {}) =>
      awaitPlain<UnaryPage>(call(caller, scan, optionsToWire(range))),
  };
}

/** Awaits a decoded protobuf message, and converts it to a plain object. */
async function awaitPlain<T>(response: Promise<object>): Promise<T> {
  return plainMessage(await response) as T;
}
