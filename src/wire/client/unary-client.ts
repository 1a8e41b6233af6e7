import { KvError, type Outcome } from '../../core/errors.js';
import type { MemberChange } from '../../core/members/member-change.js';
import { systemClock, type Clock } from '../../io/ports/clock.js';
import type { Version } from '../../core/records/version.js';
import type { Welcome } from '../../io/messages/link.js';
import type { ChangeBegun, ChangeProgress } from '../../io/messages/member-rpcs.js';
import { systemTimers, type Timers } from '../../io/ports/timers.js';
import { versionToWire, welcomeFromWire } from '../messages/codec.js';
import { v1 } from '../messages/messages.js';
import {
  differenceFromWire,
  localKeyFromWire,
  explainFromWire,
  statusFromWire,
  type DifferenceReport,
  type LocalKeyReport,
  type PeerRepairReport,
  type RepairProgressReport,
  type DiskCheckReport,
  type VerifyProgressReport,
  type VerifySummaryReport,
  type ExplainReport,
  type FaultSettings,
  type NodeStatusReport,
  type StatusAsked,
} from '../messages/reports.js';
import {
  ADMIN_SERVICE,
  CLUSTER_SERVICE,
  KV_SERVICE,
  type HealthService,
  type RawMethod,
} from '../messages/services.js';
import {
  batchItem,
  batchResult,
  entryOf,
  levelFields,
  outcomeOf,
  pageOf,
  writeFields,
  writtenOf,
  type UnaryBatchItem,
  type UnaryBatchResult,
  type UnaryEntry,
  type UnaryLevel,
  type UnaryOutcome,
  type UnaryPage,
  type UnaryPutOptions,
  type UnaryReadOptions,
  type UnaryScanOptions,
  type UnaryWriteOptions,
  type UnaryWritten,
} from '../messages/unary-messages.js';
import { systemRandom } from '../../io/ports/random.js';
import type { IdentitySource } from '../tls/identity-source.js';
import type { LoggedEvent, SlowResponse, Span, GivenUpRecord } from '../../io/observations.js';
import { plainMessage } from '../messages/plain-message.js';
import {
  call,
  eachMessage,
  health,
  Caller,
  type Decoder,
  type Encoded,
  type HealthAnswer,
} from './unary-calls.js';

/**
 * The unary gRPC services of one node, for operators' tools and tests. Every method rejects with
 * KvError.
 */
export type UnaryClient = ReturnType<typeof openUnaryClient>;

export interface VerifyWatch {
  /** The maximum number of differing keys to report, up to 10,000. Default: 100. */
  readonly limit?: number;
  readonly onProgress: (progress: VerifyProgressReport) => void;
  readonly onDifference: (difference: DifferenceReport) => void;
}

export interface RepairWatch {
  readonly onProgress: (progress: RepairProgressReport) => void;
  readonly onPeer: (repair: PeerRepairReport) => void;
}

export interface UnaryClientOptions {
  /**
   * How long a call may take. For a call with a stream of answers: how long each of them may take.
   */
  readonly timeoutMs: number;
  /** Without it, the connection has no TLS. */
  readonly identity?: IdentitySource | undefined;
  /** A W3C trace context, sent with each unary call. */
  readonly traceparent?: string;
  readonly clock?: Clock;
  readonly timers?: Timers;
}

/**
 * Returns at once. The first call connects. With the endpoint `HOST:PORT/ID`, the node at that
 * address forwards each call to the member ID; if either is older than 0.4.0, calls fail with
 * INCOMPATIBLE.
 */
export function openUnaryClient(endpoint: string, options: UnaryClientOptions) {
  const { timeoutMs, identity, traceparent, clock = systemClock, timers = systemTimers } = options;
  const [address = '', member] = endpoint.split('/');
  const target = {
    endpoint: address,
    tls: identity && { identity },
    clock,
    timers,
    random: systemRandom,
  };
  const caller = new Caller(target, timeoutMs, traceparent, member);
  return {
    endpoint,
    ...inspectionCalls(caller, timeoutMs),
    ...maintenanceCalls(caller, endpoint, timeoutMs),
    ...keyCalls(caller),
    /** The standard gRPC health check. */
    health: (service: HealthService): Promise<HealthAnswer> => health(caller, service),
    close: (): void => caller.close(),
  };
}

function inspectionCalls(caller: Caller, timeoutMs: number) {
  return {
    async describe(): Promise<Welcome> {
      return welcomeFromWire(
        await call(caller, CLUSTER_SERVICE.describe, v1.DescribeRequest.encode({}), v1.Welcome),
      );
    },
    async status(asked: StatusAsked = {}): Promise<NodeStatusReport> {
      const request = v1.StatusRequest.encode(asked);
      return statusFromWire(await call(caller, CLUSTER_SERVICE.status, request, v1.NodeStatus));
    },
    /**
     * If the node waited for a silent replica until the deadline, its answer could come too late. So
     * it waits for four fifths of the timeout, or for `mostWaitMs` if that is less.
     */
    async explain(key: Uint8Array, mostWaitMs = Infinity): Promise<ExplainReport> {
      const waitMs = Math.ceil(Math.min(mostWaitMs, 0.8 * timeoutMs));
      const request = v1.ExplainRequest.encode({ key, waitMs });
      return explainFromWire(
        await call(caller, CLUSTER_SERVICE.explain, request, v1.ExplainResponse),
      );
    },
    /** What this node knows of the key, without asking others. */
    async explainLocal(key: Uint8Array): Promise<LocalKeyReport> {
      const request = v1.ExplainRequest.encode({ key, local: true });
      const { local } = await call(caller, CLUSTER_SERVICE.explain, request, v1.ExplainResponse);
      return localKeyFromWire(local);
    },
    trace: (traceId: string): Promise<{ spans: Span[] }> =>
      plain(caller, CLUSTER_SERVICE.trace, v1.TraceRequest.encode({ traceId }), v1.TraceResponse),
    slow: (): Promise<SlowResponse> =>
      plain(caller, CLUSTER_SERVICE.slow, v1.SlowRequest.encode({}), v1.SlowResponse),
    events: (after = 0): Promise<{ events: LoggedEvent[] }> =>
      plain(caller, CLUSTER_SERVICE.events, v1.EventsRequest.encode({ after }), v1.EventsResponse),
  };
}

function maintenanceCalls(caller: Caller, endpoint: string, timeoutMs: number) {
  return {
    /** Compares all replicas of all keys. May take any time, as long as the node reports progress. */
    async verify({
      limit = 0,
      onProgress,
      onDifference,
    }: VerifyWatch): Promise<VerifySummaryReport> {
      let found: VerifySummaryReport | undefined;
      const request = v1.VerifyRequest.encode({ limit, timeoutMs: Math.ceil(timeoutMs) });
      await eachMessage(caller, CLUSTER_SERVICE.verify, request, v1.VerifyEvent, (event) => {
        const { progress, difference, summary } = event;
        if (progress) onProgress(plainMessage(progress) as VerifyProgressReport);
        if (difference) onDifference(differenceFromWire(difference));
        if (summary) found = plainMessage(summary) as VerifySummaryReport;
      });
      if (found !== undefined) return found;
      throw new KvError('INCOMPATIBLE', `${endpoint} ended without a summary`, { node: endpoint });
    },
    /** Has the node read all its records twice. The last report is the result. */
    async checkDisk(onReport: (report: DiskCheckReport) => void): Promise<void> {
      const request = v1.CheckDiskRequest.encode({});
      await eachMessage(caller, CLUSTER_SERVICE.checkDisk, request, v1.DiskCheck, (report) =>
        onReport(plainMessage(report) as DiskCheckReport),
      );
    },
    /**
     * Compares this node's data with that of every other node, and repairs both. May take any time,
     * as long as the node reports progress.
     */
    async repair({ onProgress, onPeer }: RepairWatch): Promise<void> {
      const request = v1.RepairRequest.encode({});
      await eachMessage(caller, CLUSTER_SERVICE.repair, request, v1.RepairEvent, (event) => {
        if (event.progress) onProgress(plainMessage(event.progress) as RepairProgressReport);
        if (event.peer) onPeer(plainMessage(event.peer) as PeerRepairReport);
      });
    },
    /** Has the node give up its damaged records. */
    async acceptLoss(onGivenUp: (record: GivenUpRecord) => void): Promise<void> {
      const request = v1.RepairRequest.encode({ acceptLoss: true });
      await eachMessage(caller, CLUSTER_SERVICE.repair, request, v1.RepairEvent, ({ givenUp }) => {
        if (givenUp) onGivenUp({ key: givenUp.key as Uint8Array, copied: givenUp.copied === true });
      });
    },
    /** Ends an upgrade. Resolves with the features that were not final before. */
    async finalize(dead: readonly string[]): Promise<readonly string[]> {
      const request = v1.FinalizeRequest.encode({ dead });
      const { finalize } = CLUSTER_SERVICE;
      return (await call(caller, finalize, request, v1.FinalizeResponse, 'unknown')).finalized;
    },
    /** Begins a member change, or joins it. `dryRun` only checks it. */
    async changeMembers(change: MemberChange, dryRun = false): Promise<ChangeBegun> {
      const fields = { ...change, ...('by' in change && { nodes: [change.by] }), dryRun };
      const request = v1.ChangeMembersRequest.encode(fields);
      return plain(
        caller,
        CLUSTER_SERVICE.changeMembers,
        request,
        v1.ChangeMembersResponse,
        'unknown',
      );
    },
    /** Reports until no change is under way, or only `once`. */
    followChange(onProgress: (progress: ChangeProgress) => void, once = false): Promise<void> {
      const request = v1.FollowChangeRequest.encode({ once });
      return eachMessage(
        caller,
        CLUSTER_SERVICE.followChange,
        request,
        v1.ChangeProgress,
        (event) => onProgress(plainMessage(event) as ChangeProgress),
      );
    },
    getFaults: (): Promise<FaultSettings> =>
      plain(caller, ADMIN_SERVICE.getFaults, v1.GetFaultsRequest.encode({}), v1.Faults),
    /**
     * Replaces all injected faults and resolves with the new ones. REFUSED unless the node allows it.
     */
    setFaults: (faults: FaultSettings): Promise<FaultSettings> =>
      plain(caller, ADMIN_SERVICE.setFaults, v1.Faults.encode(faults), v1.Faults, 'unknown'),
  };
}

function keyCalls(caller: Caller) {
  return {
    async get(key: Uint8Array, read: UnaryReadOptions = {}): Promise<UnaryEntry> {
      const request = v1.GetRequest.encode({
        key,
        ...levelFields(read),
        receipt: read.receipt ?? false,
        ...(read.minVersion === undefined ? {} : { minVersion: versionToWire(read.minVersion) }),
      });
      return entryOf(await call(caller, KV_SERVICE.get, request, v1.GetResponse));
    },
    async put(
      key: Uint8Array,
      value: Uint8Array,
      write: UnaryPutOptions = {},
    ): Promise<UnaryWritten> {
      const { ttlMs = 0 } = write;
      const request = v1.PutRequest.encode({ key, value, ttlMs, ...writeFields(write) });
      return writtenOf(await call(caller, KV_SERVICE.put, request, v1.PutResponse, 'unknown'));
    },
    async delete(key: Uint8Array, write: UnaryWriteOptions = {}): Promise<UnaryWritten> {
      const request = v1.DeleteRequest.encode({ key, ...writeFields(write) });
      return writtenOf(await call(caller, KV_SERVICE.delete, request, v1.PutResponse, 'unknown'));
    },
    /** What became of a LINEARIZABLE write. */
    async outcome(key: Uint8Array, requestId: Version): Promise<UnaryOutcome> {
      const request = v1.OutcomeRequest.encode({ key, requestId: versionToWire(requestId) });
      return outcomeOf(
        await call(caller, KV_SERVICE.outcome, request, v1.OutcomeResponse, 'unknown'),
      );
    },
    async batch(
      items: readonly UnaryBatchItem[],
      at: UnaryLevel = {},
    ): Promise<UnaryBatchResult[]> {
      const request = v1.BatchRequest.encode({ items: items.map(batchItem), ...levelFields(at) });
      const response = await call(caller, KV_SERVICE.batch, request, v1.BatchResponse, 'unknown');
      return response.results.map(batchResult);
    },
    async scan(range: UnaryScanOptions = {}): Promise<UnaryPage> {
      const request = v1.ScanRequest.encode({
        gte: range.gte ?? null,
        lt: range.lt ?? null,
        prefix: range.prefix ?? null,
        reverse: range.reverse ?? false,
        limit: range.limit ?? 0,
        keysOnly: range.keysOnly ?? false,
        token: range.token ?? null,
        ...levelFields(range),
      });
      return pageOf(await call(caller, KV_SERVICE.scan, request, v1.ScanResponse));
    },
  };
}

async function plain<T>(
  caller: Caller,
  method: RawMethod,
  request: Encoded,
  response: Decoder<object>,
  outcome?: Outcome,
): Promise<T> {
  return plainMessage(await call(caller, method, request, response, outcome)) as T;
}
