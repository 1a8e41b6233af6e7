// Fakes for tests of the wire layer: a real gRPC server in front of an in-memory coordinator and
// replica, which record their calls and respond as a test tells them to.

import type { Coordinator, CoordinatorCounters, Operation } from '../../src/coordinator/request.js';
import { computeClusterId } from '../../src/core/cluster/cluster-id.js';
import { DEFAULT_LIMITS, DEFAULT_MAX_DRIFT_MS, type Limits } from '../../src/core/limits.js';
import type { GossipUpdate } from '../../src/core/cluster/membership.js';
import type { Member } from '../../src/core/cluster/placement.js';
import {
  compareRecords,
  encodeRecord,
  haveSameHeader,
  headerOf,
  versionOf,
} from '../../src/core/records/record.js';
import { compareVersions, readVersion, type Version } from '../../src/core/records/version.js';
import { systemClock } from '../../src/io/ports/clock.js';
import {
  KNOWN_FEATURES,
  SUCCESS_RESPONSE,
  type NodeResponse,
  type NodeFailure,
  type NodePage,
  type PageRequest,
  type Welcome,
} from '../../src/io/messages/link.js';
import { silentLog } from '../../src/io/ports/log.js';
import type {
  ApplyCall,
  Incarnations,
  Peer,
  PingResponse,
  PingRequest,
  PrepareCall,
  ReadCall,
  ReplicaCopy,
  ReplicaFailure,
  ReplicaPage,
  ReplicaScan,
} from '../../src/io/messages/peer.js';
import type { RpcKind, RpcResponse, RpcRequest } from '../../src/io/messages/peer-rpcs.js';
import { copyCall, FakeRegister } from '../unit/client/fake-register.js';
import { systemTimers } from '../../src/io/ports/timers.js';
import type { RecordSizes } from '../../src/core/record-sizes.js';
import { NO_SIZES } from './record-sizes.js';
import { startServer, type ServerOptions } from '../../src/node/server.js';
import type { NodeRepairs } from '../../src/wire/server/cluster-service.js';
import type { GrpcServer } from '../../src/wire/server/grpc-server.js';
import type { PeerLink } from '../../src/wire/links/peer-link.js';
import type { InjectedFaults } from '../../src/wire/links/link-faults.js';
import { v1 } from '../../src/wire/messages/messages.js';
import { plainMessage } from '../../src/wire/messages/plain-message.js';
import { NO_FAULT_SETTINGS, type NodeStatusReport } from '../../src/wire/messages/reports.js';
import { HEALTH_SERVICES } from '../../src/wire/messages/services.js';
import { idleObserver } from '../features/observability/idle-observer.js';
import { KvError } from '../../src/core/errors.js';

export const MEMBERS: readonly Member[] = [
  { id: 'n1', address: '127.0.0.1:1', zone: 'z1' },
  { id: 'n2', address: '127.0.0.1:2', zone: 'z2' },
];

export function text(characters: string): Uint8Array {
  return Buffer.from(characters);
}

export function version(wallMs: number, writerLo = 1): Version {
  return { wallMs, logical: 0, writerHi: 0, writerLo };
}

export function recordOf(key: string, value: string, wallMs: number): Uint8Array {
  return encodeRecord(text(key), {
    version: version(wallMs),
    tombstone: false,
    value: text(value),
  });
}

function answerWith(part: Partial<NodeResponse> = {}): NodeResponse {
  return Object.keys(part).length === 0 ? SUCCESS_RESPONSE : { ...SUCCESS_RESPONSE, ...part };
}

export function refusedWith(
  code: NonNullable<NodeResponse['code']>,
  message: string,
  outcome: NodeResponse['outcome'] = 'none',
): NodeResponse {
  return answerWith({ code, message, outcome });
}

/**
 * A coordinator that stores records in a map. With `hold`, operations stay unanswered until they
 * are released, in any order.
 */
export class FakeCoordinator implements Coordinator {
  readonly records = new Map<string, Uint8Array>();
  readonly held: Operation[] = [];
  readonly cancelled: Operation[] = [];
  readonly executed: Operation[] = [];
  readonly scans: PageRequest[] = [];
  hold = false;
  /** The answer to every operation while this is set. */
  failure: NodeResponse | undefined;
  nextPage: NodePage | NodeFailure = { kind: 'page', entries: [], token: new Uint8Array(0) };
  copies: readonly ReplicaCopy[] = [];
  /** The time that the last `explain` had left until its deadline. */
  explainWaitMs = NaN;
  /** The records of LINEARIZABLE operations, kept apart from the others. */
  readonly #register = new FakeRegister(new Map(), { wallMs: () => 1_000, monotonicMs: () => 0 });
  #stamps = 1_000;

  execute(operation: Operation): void {
    this.executed.push(operation);
    if (this.hold) this.held.push(operation);
    else operation.onResponse(this.answerOf(operation));
  }

  answerOf(operation: Operation): NodeResponse {
    if (this.failure !== undefined) return this.failure;
    const key = Buffer.from(operation.key).toString('latin1');
    const stored = this.records.get(key);
    if (operation.options.level === 'LINEARIZABLE')
      return this.#register.execute(copyCall(operation), 1_000);
    if (operation.kind === 'get') {
      const { minVersion } = operation.options;
      if (
        minVersion.length > 0 &&
        (stored === undefined || compareVersions(versionOf(stored), readVersion(minVersion, 0)) < 0)
      ) {
        return refusedWith('STALE', 'nothing as new');
      }
      return answerWith(stored === undefined ? {} : { record: stored });
    }
    if (stored !== undefined && compareRecords(stored, operation.record) > 0) {
      return answerWith({ shadowingHeader: headerOf(stored) });
    }
    this.records.set(key, operation.record);
    return answerWith(
      operation.options.receipt
        ? { receipt: { coordinator: 'n1', needed: 2, answered: 2, replicas: [] } }
        : {},
    );
  }

  release(): void {
    for (const operation of this.held.splice(0)) operation.onResponse(this.answerOf(operation));
  }

  cancel(operation: Operation): void {
    this.cancelled.push(operation);
    const at = this.held.indexOf(operation);
    if (at < 0) return;
    this.held.splice(at, 1);
    operation.onResponse(refusedWith('CANCELLED', 'cancelled', 'unknown'));
  }

  page(request: PageRequest): Promise<NodePage | NodeFailure> {
    this.scans.push(request);
    return Promise.resolve(this.nextPage);
  }

  explain(_key: Uint8Array, deadlineMs: number): Promise<readonly ReplicaCopy[]> {
    this.explainWaitMs = deadlineMs - systemClock.monotonicMs();
    return Promise.resolve(this.copies);
  }

  stamp(): Promise<Version> {
    return Promise.resolve(version(this.#stamps++));
  }

  readonly counters: CoordinatorCounters = {
    inFlight: 0,
    writes: 0,
    reads: 0,
    scans: 0,
    rounds: 0,
    repairs: 0,
    hedges: 0,
    shed: 0,
    driftRefusals: 0,
  };

  drain(): Promise<void> {
    return Promise.resolve();
  }
}

/**
 * A replica that stores records in a map. With `hold`, applies stay unanswered until they are
 * released.
 */
export class FakeReplica implements Peer {
  readonly nodeId = 'n1';
  readonly connected = true;
  readonly records = new Map<string, Uint8Array>();
  readonly applied: ApplyCall[] = [];
  readonly held: ApplyCall[] = [];
  readonly scans: ReplicaScan[] = [];
  readonly ballots: Pick<PrepareCall, 'ballot' | 'above'>[] = [];
  hold = false;
  failure: ReplicaFailure | undefined;
  incarnations: Incarnations = { incarnation: Buffer.from('12345678'), known: [] };
  commitCounter = 9;
  readonly pings: PingRequest[] = [];
  readonly asked: { readonly kind: RpcKind; readonly request: object }[] = [];
  gossipUpdates: readonly GossipUpdate[] = [];
  reply: object = { kind: 'refused', code: 'UNAVAILABLE', message: 'not ready' };
  horizon: Uint8Array | undefined;
  page: ReplicaPage = { kind: 'page', entries: [], corrupt: [] };

  apply(call: ApplyCall, slot: number): void {
    this.applied.push(call);
    if (this.hold) this.held.push(call);
    else queueMicrotask(() => this.#apply(call, slot));
  }

  release(): void {
    for (const call of this.held.splice(0)) this.#apply(call, 0);
  }

  #apply(call: ApplyCall, slot: number): void {
    if (this.failure !== undefined) {
      call.onApplied(slot, this.failure);
      return;
    }
    const key = Buffer.from(call.key).toString('latin1');
    const stored = this.records.get(key);
    if (stored !== undefined && compareRecords(stored, call.record) >= 0) {
      call.onApplied(slot, { kind: 'kept', header: headerOf(stored) });
      return;
    }
    this.records.set(key, call.record);
    call.onApplied(slot, { kind: 'applied' });
  }

  read(call: ReadCall, slot: number, part: 'record' | 'header'): void {
    queueMicrotask(() => {
      if (this.failure !== undefined) {
        call.onRead(slot, this.failure);
        return;
      }
      const record = this.records.get(Buffer.from(call.key).toString('latin1'));
      const horizon = this.horizon === undefined ? {} : { horizon: this.horizon };
      if (record === undefined) call.onRead(slot, { kind: 'absent', ...horizon });
      else {
        const header = headerOf(record);
        call.onRead(slot, {
          kind: 'found',
          header,
          ...horizon,
          ...(part === 'record' ? { record } : {}),
        });
      }
    });
  }

  prepare(call: PrepareCall, slot: number): void {
    const { ballot, above } = call;
    this.ballots.push({ ballot: Buffer.from(ballot), above: Uint8Array.from(above) });
    queueMicrotask(() => {
      const record = this.records.get(Buffer.from(call.key).toString('latin1'));
      call.onPrepared(
        slot,
        this.failure ?? {
          kind: 'promised',
          ...(record === undefined
            ? {}
            : haveSameHeader(record, call.known)
              ? { header: call.known }
              : { record }),
          ...(this.horizon === undefined ? {} : { horizon: this.horizon }),
        },
      );
    });
  }

  scan(request: ReplicaScan): Promise<ReplicaPage | ReplicaFailure> {
    this.scans.push(request);
    return Promise.resolve(this.failure ?? this.page);
  }

  ping(request: PingRequest): Promise<PingResponse | ReplicaFailure> {
    this.pings.push(request);
    return Promise.resolve(
      this.failure ?? {
        kind: 'pong',
        nodeId: 'n1',
        wallMs: 1_234,
        hlc: version(77),
        quarantined: true,
        commitCounter: 9,
        incarnation: Buffer.from('12345678'),
        placementVersion: 1,
        gossipUpdates: this.gossipUpdates,
      },
    );
  }

  callRpc<K extends RpcKind>(
    kind: K,
    request: RpcRequest<K>,
  ): Promise<RpcResponse<K> | ReplicaFailure> {
    this.asked.push({ kind, request });
    return Promise.resolve(this.reply as RpcResponse<K> | ReplicaFailure);
  }
}

export interface FakeNode {
  readonly server: GrpcServer;
  readonly coordinator: FakeCoordinator;
  readonly replica: FakeReplica;
  readonly endpoint: string;
}

export interface FakeNodeOptions {
  readonly memory?: ServerOptions['memory'];
  readonly sizes?: RecordSizes;
  /** The finalized features. A test may add to them while the node runs. */
  readonly needs?: readonly string[];
  readonly knows?: readonly string[];
  readonly clusterName?: string;
  readonly clusterIdentity?: string;
  readonly members?: readonly Member[];
  readonly faults?: InjectedFaults;
  readonly limits?: Limits;
  readonly listen?: string;
  readonly links?: readonly PeerLink[];
  readonly repairs?: NodeRepairs;
}

const notSupported = (): never => {
  throw new KvError('NOT_SUPPORTED', 'this test has no real node');
};

/** The options of a server without a real node: it has no links, and lists every caller as a member. */
export const STANDALONE_SERVER = {
  members: { request: notSupported, progress: notSupported },
  samplePartition: notSupported,
  announcement: { intent: 'none', setIntent: notSupported, recordStoppingPeer: notSupported },
  links: [],
  mayForwardTo: () => true,
  isListed: () => true,
} satisfies Partial<ServerOptions>;

/** Reports no differences and no peers. */
export const NO_REPAIRS: NodeRepairs = {
  checkDisk: () => Promise.resolve({ records: 0, misread: 0, misreadKeys: [] }),
  verify: () =>
    Promise.resolve({
      partitions: 256,
      compared: 256,
      differingPartitions: 0,
      differing: 0,
      uncompared: [],
      durationMs: 1,
    }),
  repair: () => Promise.resolve(),
  acceptLoss: () => Promise.resolve(),
  local: () => ({ node: 'n1', hintsOwed: [], rounds: [] }),
};

export function welcomeOf(clusterName = 'test', members = MEMBERS): Welcome {
  return {
    nodeId: 'n1',
    clusterName,
    clusterId: computeClusterId(clusterName, members, 2),
    members,
    replicationFactor: 2,
    placementVersion: 1,
    wallMs: 1_000,
    quarantined: false,
    maxDriftMs: DEFAULT_MAX_DRIFT_MS,
    maxKeyBytes: DEFAULT_LIMITS.maxKeyBytes,
    maxValueBytes: DEFAULT_LIMITS.maxValueBytes,
    knows: KNOWN_FEATURES,
  };
}

/** A real gRPC server with a fake coordinator and a fake replica. */
export async function startFakeNode(options: FakeNodeOptions = {}): Promise<FakeNode> {
  const coordinator = new FakeCoordinator();
  const replica = new FakeReplica();
  const { clusterIdentity = '', needs = [], knows = KNOWN_FEATURES } = options;
  const welcome = { ...welcomeOf(options.clusterName, options.members), clusterIdentity };
  const server = await startServer({
    ...STANDALONE_SERVER,
    listen: options.listen ?? '127.0.0.1:0',
    coordinator,
    replica,
    // Without the wrappers, which would replace trace contexts, calls arrive as they were sent.
    observer: Object.assign(idleObserver(), {
      wrapBackend: <T>(backend: T) => backend,
      wrapLocalReplica: <T>(local: T) => local,
    }),
    welcome: () => ({ ...welcome, knows, needs }),
    release: '0.11.0',
    status: () => ({ ...STATUS, upgrade: { ...STATUS.upgrade, knows } }),
    needs: () => needs,
    initialize: async () => {},
    finalize: async () => [],
    repairs: options.repairs ?? NO_REPAIRS,
    ...(options.faults === undefined ? {} : { faults: options.faults }),
    memory: options.memory,
    sizes: options.sizes ?? NO_SIZES,
    links: options.links ?? [],
    limits: options.limits ?? DEFAULT_LIMITS,
    clock: systemClock,
    timers: systemTimers,
    log: silentLog,
  });
  for (const service of HEALTH_SERVICES) server.setServing(service, true);
  return { server, coordinator, replica, endpoint: server.address };
}

const NO_DURATIONS = new v1.Durations();
/** Every field of these messages is 0 or empty. */
const EMPTY_SECTIONS = plainMessage({
  transactions: new v1.TransactionsStatus(),
  snapshots: new v1.SnapshotsStatus(),
  watches: new v1.WatchesStatus(),
  load: new v1.LoadStatus({
    disk: new v1.DiskLoad({
      wait: NO_DURATIONS,
      lookup: NO_DURATIONS,
      sync: NO_DURATIONS,
      reads: NO_DURATIONS,
    }),
    loop: new v1.LoopLoad({ delay: NO_DURATIONS }),
    resources: new v1.Resources(),
  }),
  conditions: new v1.Conditions({ injected: NO_FAULT_SETTINGS, stopIntent: 'none' }),
}) as Pick<NodeStatusReport, 'transactions' | 'snapshots' | 'watches' | 'load' | 'conditions'>;

/** A sample status report. Its values are arbitrary. */
export const STATUS: NodeStatusReport = {
  ...EMPTY_SECTIONS,
  upgrade: { knows: KNOWN_FEATURES, needs: [], final: [], pending: [] },
  nodeId: 'n1',
  clusterName: 'test',
  clusterId: 'id',
  clusterIdentity: '00112233445566778899aabbccddeeff',
  release: '0.11.0',
  state: 'quarantined',
  reason: 'its clock is off',
  uptimeMs: 5,
  wallMs: 2 ** 41 + 1,
  hlc: version(2 ** 41 + 1, 0xffffffff),
  offsetMs: -12.5,
  driftRefusals: 1,
  commitCounter: 2,
  storeBytes: 3,
  storeReads: 4,
  digest: '00112233445566ff',
  inFlight: 4,
  memoryBytes: 5,
  peers: [
    {
      nodeId: 'n2',
      address: '127.0.0.1:2',
      state: 'tripped',
      reason: 'failing',
      roundTripMs: 0.5,
      offsetMs: -3,
      quarantined: false,
    },
  ],
  faults: ['delays by 5 ms'],
  writes: 6,
  reads: 7,
  repairs: 8,
  shed: 9,
  writer: 'aabbccdd00112233',
  incarnation: '0123456789abcdef',
  hints: { owed: [{ target: 'n2', keys: 3 }], delivered: 4, dropped: 5 },
  repair: {
    treesReady: true,
    partitionsDiffering: 1,
    keys: 2,
    bytes: 2 ** 40,
    corruptKeys: 3,
    rounds: [
      {
        peer: 'n2',
        result: 'incomplete',
        reason: 'it went away',
        agoMs: 5_000,
        durationMs: 1.5,
        keys: 6,
        bytes: 7,
      },
    ],
  },
  members: [
    { nodeId: 'n2', address: '127.0.0.1:2', status: 'suspect', generation: 2 ** 41, forMs: 9 },
  ],
  setAside: [{ folder: '/data/damaged', atMs: 2 ** 41, reason: 'CURRENT is missing', bytes: 6 }],
  contents: { keys: 7, tombstones: 8, liveBytes: 1, deadBytes: 2 },
};

/**
 * Waits until the condition holds, and checks it in each turn of the event loop. If it never does,
 * the test times out.
 */
export async function until(condition: () => boolean): Promise<void> {
  while (!condition()) await new Promise((resolve) => setImmediate(resolve));
}
