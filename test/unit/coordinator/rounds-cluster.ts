import type { NodeCoordinator } from '../../../src/coordinator/coordinator.js';
import type { Operation } from '../../../src/coordinator/request.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { decodeRecord, encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, type Version } from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type {
  ApplyResponse,
  ApplyCall,
  Peer,
  PrepareResponse,
  PrepareCall,
  ReplicaFailure,
} from '../../../src/io/messages/peer.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';
import { IDENTITY, openTestReplica, readOne, START_WALL_MS } from '../replica/fixtures.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime, type VirtualClock } from '../../support/virtual-time.js';
import { bytes, createWorld, getOf, NO_BYTES, operationOf, placementOf, putOf } from './fixture.js';

export const NODES = ['n1', 'n2', 'n3'].map((id) => ({ id, zone: 'a' }));
const CUT: ReplicaFailure = { kind: 'unreachable', code: 'UNAVAILABLE', message: 'cut off' };
export const KEY = bytes('k');
/**
 * The deadline of requests. It is generous, because many concurrent rounds on one key can take
 * about a second.
 */
const DEADLINE_MS = 60_000;

/**
 * Three real replicas of the key `k`, and a coordinator with its own clock on each node. Methods
 * take a node as its index, 0 to 2. A node whose id is in `cut` reaches only itself.
 */
export class Cluster {
  readonly time = createVirtualTime(START_WALL_MS);
  readonly clocks = NODES.map(() => this.time.clockWithSkew(0));
  readonly cut = new Set<string>();
  prepares = 0;
  /** Proposed records, counted once for each replica that they were sent to. */
  accepts = 0;
  /** The number of prepares that were answered with a whole record. */
  promisedRecords = 0;
  reads = 0;
  /** Runs before the next call that sends a record to a replica. */
  beforeApply: (() => void) | undefined;
  /** Runs before a round receives a replica's response to its accept. */
  beforeApplied: () => void = () => {};
  readonly replicas: LocalReplica[] = [];
  readonly #coordinators: NodeCoordinator[] = [];
  #logical = 0;

  /** `via` wraps the peer through which a node calls a replica, for example to add latency. */
  static async start(via = (_from: string, peer: Peer): Peer => peer): Promise<Cluster> {
    const cluster = new Cluster();
    for (const [i, { id }] of NODES.entries()) {
      const identity = { ...IDENTITY, nodeId: id };
      const clock = cluster.clocks[i] as VirtualClock;
      const choices = { identity, clock, random: seededRandom(i + 1), horizonLagMs: 0 };
      const { replica } = await openTestReplica(createMemoryStoreOpener(), choices, cluster.time);
      cluster.replicas.push(replica);
    }
    const placement = placementOf(NODES, () => [0, 1, 2]);
    for (const [i, { id }] of NODES.entries()) {
      const own = cluster.replicas[i] as LocalReplica;
      const { coordinator } = createWorld({
        placement,
        self: id,
        time: { ...cluster.time, clock: cluster.clocks[i] as VirtualClock },
        peerOf: (to) => via(id, cluster.#peerBetween(id, to)),
        stamp: () => own.stamp(),
        observe: (version) => void own.hlc.observe(version),
      });
      cluster.#coordinators.push(coordinator);
    }
    return cluster;
  }

  /**
   * Returns a new version, as a client with a correct clock would stamp it. It also serves as a
   * request id.
   */
  id(): Version {
    this.#logical += 1;
    const wallMs = this.time.clock.wallMs();
    return { wallMs, logical: this.#logical, writerHi: 9, writerLo: 9 };
  }

  /** Hands the operation to the coordinator of the node, without advancing the time. */
  begin(node: number, operation: Operation): void {
    this.#coordinators[node]?.execute(operation);
  }

  async run(
    node: number,
    operation: Operation & { answers: NodeResponse[] },
  ): Promise<NodeResponse> {
    this.begin(node, operation);
    await this.time.until(() => operation.answers.length > 0, 60_000);
    return operation.answers[0] as NodeResponse;
  }

  /** Runs a LINEARIZABLE put. `expected` is the encoded condition of a compare-and-set. */
  put(node: number, value: string, expected: Uint8Array = NO_BYTES, id = this.id()) {
    return this.run(node, linear(value, expected, id));
  }

  /** Asks for the outcome of the request with this id. */
  outcome(node: number, id: Version): Promise<NodeResponse> {
    const asked = { level: 'LINEARIZABLE', requestId: encodeVersion(id) } as const;
    return this.run(node, operationOf('outcome', KEY, NO_BYTES, asked));
  }

  /** Runs a plain write at QUORUM that is not fresh. */
  plain(node: number, value: string, version = this.id()): Promise<NodeResponse> {
    return this.run(node, putOf('k', recordFor(value, version), { receipt: true }));
  }

  /** Runs a round that settles the key, above the ballot that the node has promised. */
  async settle(node: number): Promise<NodeResponse> {
    let answer: NodeResponse | undefined;
    const deadlineMs = this.time.clock.monotonicMs() + 10_000;
    const above = this.replicas[node]?.promises.of(KEY, hashKey(KEY, false)) ?? NO_BYTES;
    void this.#coordinators[node]?.settle(KEY, above, deadlineMs).then((given) => (answer = given));
    await this.time.until(() => answer !== undefined, 60_000);
    return answer as unknown as NodeResponse;
  }

  /** Returns the version that each replica holds. */
  async versions(): Promise<Version[]> {
    const versions: Version[] = [];
    for (const replica of this.replicas) {
      const held = await readOne({ replica, time: this.time }, KEY, 'header');
      if (held?.kind !== 'found') throw new Error(`${replica.nodeId} holds nothing`);
      versions.push(versionOf(held.header));
    }
    return versions;
  }

  /** Runs a LINEARIZABLE get, and returns the value or the error code. */
  async get(node: number): Promise<string | undefined> {
    const { code, record } = await this.run(
      node,
      getOf('k', { level: 'LINEARIZABLE', deadlineMs: DEADLINE_MS }),
    );
    if (code !== undefined) return code;
    return valueOf(record);
  }

  /** Makes one replica promise a ballot, as if a coordinator had then abandoned the round. */
  promise(node: number, ballot: Version): Promise<PrepareResponse> {
    return new Promise((resolve) => {
      const call = {
        key: KEY,
        keyHash: hashKey(KEY, false),
        ballot: encodeVersion(ballot),
        above: NO_BYTES,
        known: NO_BYTES,
        deadlineMs: Infinity,
        placementVersion: 1,
        traceparent: NO_BYTES,
        onPrepared: (_: number, answer: PrepareResponse): void => resolve(answer),
      };
      this.replicas[node]?.prepare(call, 0);
      void this.time.runReady();
    });
  }

  #withAcceptHook(call: ApplyCall): ApplyCall {
    const onApplied = (slot: number, answer: ApplyResponse): void => {
      this.beforeApplied();
      call.onApplied(slot, answer);
    };
    return Object.create(call, { onApplied: { value: onApplied } }) as ApplyCall;
  }

  #withRecordCount(call: PrepareCall): PrepareCall {
    const onPrepared = (slot: number, answer: PrepareResponse): void => {
      if (answer.kind === 'promised' && answer.record !== undefined) this.promisedRecords += 1;
      call.onPrepared(slot, answer);
    };
    return Object.create(call, { onPrepared: { value: onPrepared } }) as PrepareCall;
  }

  #peerBetween(from: string, to: string): Peer {
    const peer = this.replicas[NODES.findIndex(({ id }) => id === to)] as LocalReplica;
    const { cut, time } = this;
    const isCut = (): boolean => from !== to && (cut.has(from) || cut.has(to));
    return {
      nodeId: to,
      get connected() {
        return !isCut();
      },
      apply: (call, slot) => {
        this.beforeApply?.();
        this.beforeApply = undefined;
        if (call.source === 'accept') this.accepts += 1;
        if (isCut()) time.timers.turn(() => call.onApplied(slot, CUT));
        else peer.apply(call.source === 'accept' ? this.#withAcceptHook(call) : call, slot);
      },
      read: (call, slot, part) => {
        this.reads += 1;
        if (isCut()) time.timers.turn(() => call.onRead(slot, CUT));
        else peer.read(call, slot, part);
      },
      prepare: (call, slot) => {
        this.prepares += 1;
        if (isCut()) time.timers.turn(() => call.onPrepared(slot, CUT));
        else peer.prepare(this.#withRecordCount(call), slot);
      },
      scan: () => Promise.resolve(CUT),
      ping: () => Promise.resolve(CUT),
      callRpc: () => Promise.resolve(CUT),
    };
  }
}

export function recordFor(value: string, version: Version): Uint8Array {
  return encodeRecord(KEY, { version, tombstone: false, value: bytes(value) });
}

export function linear(value: string, expected: Uint8Array, id: Version) {
  const choices = { level: 'LINEARIZABLE', expect: expected, deadlineMs: DEADLINE_MS } as const;
  return operationOf('put', KEY, recordFor(value, id), choices);
}

export function valueOf(record: Uint8Array | undefined): string | undefined {
  const fields = record === undefined ? undefined : decodeRecord(record);
  if (fields === undefined || fields.tombstone) return undefined;
  return Buffer.from(fields.value).toString();
}
