// A fake cluster for unit tests of the SDK. It implements the link interface in virtual time, logs
// every call, and lets a test script how each node responds.

import type { CallSignal } from '../../../src/core/cancellation.js';
import type { ErrorCode, Outcome } from '../../../src/core/errors.js';
import { compareKeys, keyAfter } from '../../../src/core/scans/key-range.js';
import { isExpired } from '../../../src/core/records/expiry.js';
import {
  compareRecords,
  headerOf,
  extendedHeaderOf,
  isTombstone,
} from '../../../src/core/records/record.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import {
  KNOWN_FEATURES,
  SUCCESS_RESPONSE,
  type CallKind,
  type Link,
  type Linker,
  type LinkState,
  type NodeResponse,
  type NodeCall,
  type NodeFailure,
  type NodePage,
  type NodePong,
  type PageRequest,
  type RangeCall,
  type Welcome,
} from '../../../src/io/messages/link.js';
import { connectThrough } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { ConnectOptions } from '../../../src/client/api/types/options.js';
import { seededRandom } from '../../support/seeded-random.js';
import { copyCall, FakeRegister, nameOf, readAt, refusal } from './fake-register.js';
import {
  createVirtualTime,
  type VirtualClock,
  type VirtualTime,
} from '../../support/virtual-time.js';

/** What a fake node does with a call. */
export type Behavior =
  | { readonly kind: 'serve'; readonly delayMs?: number }
  /** Does not respond. Stores the write anyway if `stores` is set. */
  | { readonly kind: 'hang'; readonly stores: boolean }
  | {
      readonly kind: 'refuse';
      readonly code: ErrorCode;
      readonly outcome: Outcome;
      readonly stores?: boolean;
    }
  /** Responds to a get with a damaged record. */
  | { readonly kind: 'corrupt' };

export interface SentCall {
  readonly node: string;
  readonly kind: CallKind;
  readonly key: string;
  readonly record: Uint8Array;
  readonly timeoutMs: number;
  readonly atMs: number;
}

export const SERVE: Behavior = { kind: 'serve' };
const ROUND_TRIP_MS = 1;

/**
 * A node whose behavior a test controls. All nodes share one map of records, because replication is
 * not tested here.
 */
export class FakeNode {
  behavior: Behavior = SERVE;
  /** The behaviors for the next calls, one per call. After them, `behavior` applies. */
  script: Behavior[] = [];
  quarantined = false;
  respondsToPings = true;
  /** Round trip of pings. Does not delay the opening of links. */
  roundTripMs = ROUND_TRIP_MS;
  up = true;
  clusterId = 'cluster-1';
  clusterIdentity = 'aa';
  /** Whether it presents itself as the node of `kvctl dev`. */
  development = false;
  readonly clock: VirtualClock;
  readonly links = new Set<FakeLink>();

  constructor(
    public member: Member,
    readonly cluster: FakeCluster,
  ) {
    this.clock = cluster.time.clockWithSkew(0);
  }

  get welcome(): Welcome {
    return {
      nodeId: this.member.id,
      clusterName: this.clusterId === 'cluster-1' ? 'test' : 'other',
      clusterId: this.clusterId,
      clusterIdentity: this.clusterIdentity,
      development: this.development,
      members: this.cluster.members,
      replicationFactor: this.cluster.replicationFactor,
      placementVersion: 1,
      wallMs: this.clock.wallMs(),
      quarantined: this.quarantined,
      maxDriftMs: 500,
      maxKeyBytes: 4_096,
      maxValueBytes: 1_048_576,
      knows: KNOWN_FEATURES,
    };
  }

  /** Stops or restarts the node, which breaks or reopens its links. */
  setUp(up: boolean): void {
    this.up = up;
    for (const link of this.links) link.refresh();
  }
}

export class FakeCluster implements Linker {
  readonly time: VirtualTime;
  readonly nodes: FakeNode[];
  members: readonly Member[];
  readonly records = new Map<string, Uint8Array>();
  readonly sent: SentCall[] = [];
  readonly cancelled: string[] = [];
  readonly scans: { readonly node: string; readonly request: RangeCall }[] = [];
  readonly opened: string[] = [];
  /** The maximum length of a page, whatever the request says. */
  pageLimit = Infinity;
  /** False to make nodes decline additions, so that the SDK uses compare-and-set. */
  adds = true;
  /** Further endpoints that lead to the same nodes. */
  readonly aliases = new Map<string, string>();
  /** The behaviors for the next calls to any node. Used before the scripts of the nodes. */
  script: Behavior[] = [];
  /** False if the replicas do not know how long a lock has been unchanged. */
  reportsLockAges = true;
  /** Whether a canceled call can still get its response, as if that had already been on its way. */
  respondsAfterCancel = false;
  /** The number of calls without a response, and its highest value so far. */
  inFlight = 0;
  maxInFlight = 0;
  readonly #links: FakeLink[] = [];
  readonly #linksOf = new WeakMap<object, FakeLink[]>();
  readonly #register: FakeRegister;
  #connections = 0;

  constructor(
    count = 3,
    readonly replicationFactor = 3,
  ) {
    this.time = createVirtualTime();
    this.#register = new FakeRegister(this.records, this.time.clock);
    this.members = Array.from({ length: count }, (_, index) => ({
      id: `n${index + 1}`,
      address: `n${index + 1}:7101`,
      zone: `z${index + 1}`,
    }));
    this.nodes = this.members.map((member) => new FakeNode(member, this));
  }

  /** Moves the node to another address, and tells all nodes. */
  move(id: string, address: string): void {
    const node = this.node(id);
    node.setUp(false);
    node.links.clear();
    node.member = { ...node.member, address };
    this.members = this.nodes.map(({ member }) => member);
    node.up = true;
  }

  node(id: string): FakeNode {
    const node = this.nodes.find(({ member }) => member.id === id);
    if (node === undefined) throw new Error(`no node ${id}`);
    return node;
  }

  open(endpoint: string, onState: (state: LinkState) => void): FakeLink {
    this.opened.push(endpoint);
    const address = this.aliases.get(endpoint) ?? endpoint;
    const node = this.nodes.find(({ member }) => member.address === address);
    const link = new FakeLink(endpoint, node, this, onState);
    this.#links.push(link);
    return link;
  }

  /** Links that are not closed, also those to nodes that are down. */
  get openLinks(): readonly FakeLink[] {
    return this.#links.filter(({ closed }) => !closed);
  }

  /** Connects and waits until every link is open. `clock` is the clock of the SDK. */
  async connect<V = string>(
    options: Partial<ConnectOptions<V>> = {},
    clock = this.time.clock,
  ): Promise<Kv<V>> {
    const random = seededRandom(7 + this.#connections++);
    const links: FakeLink[] = [];
    const linker: Linker = {
      open: (endpoint, onState) => {
        const link = this.open(endpoint, onState);
        links.push(link);
        return link;
      },
    };
    const ports = { clock, timers: this.time.timers, random, linker };
    const connecting = connectThrough<V>({ endpoints: 'n1:7101', ...options }, ports);
    connecting.catch(() => undefined);
    await this.time.advance(20);
    const kv = await connecting;
    this.#linksOf.set(kv, links);
    return kv;
  }

  /** Simulates the death of the client: the nodes hear nothing more from it. */
  kill(kv: object): void {
    for (const link of this.#linksOf.get(kv) ?? []) link.isDead = true;
  }

  /** The nodes that were called, in order. */
  get route(): string[] {
    return this.sent.map(({ node }) => node);
  }

  /** Executes a call at the node's time `nowMs`, and returns the response. */
  execute(call: NodeCall, nowMs: number): NodeResponse {
    if (call.options.level === 'LINEARIZABLE') {
      const { options, ...rest } = copyCall(call);
      const add = this.adds ? options.add : 0;
      const addWithTtl = this.adds ? options.addWithTtl : 0;
      const asked = { ...rest, options: { ...options, add, addWithTtl } };
      const { lockAgeMs, ...response } = this.#register.execute(asked, nowMs);
      return lockAgeMs === undefined || !this.reportsLockAges
        ? response
        : { ...response, lockAgeMs };
    }
    if (call.kind === 'put')
      return { ...SUCCESS_RESPONSE, shadowingHeader: this.store(call.key, call.record) };
    return { ...SUCCESS_RESPONSE, record: readAt(this.records, call.key, nowMs) };
  }

  /** Stores a record unless the key has a newer one, whose header it then returns. */
  store(key: Uint8Array, record: Uint8Array): Uint8Array | undefined {
    const name = nameOf(key);
    const held = this.records.get(name);
    if (held !== undefined && compareRecords(record, held) <= 0) {
      return compareRecords(record, held) === 0 ? undefined : Uint8Array.from(headerOf(held));
    }
    this.records.set(name, record);
    return undefined;
  }
}

export class FakeLink implements Link {
  #welcome: Welcome | undefined;
  #closed = false;
  /** Drops everything that is sent. */
  isDead = false;
  readonly #pending = new Set<NodeCall>();
  readonly #hung = new WeakSet<NodeCall>();

  constructor(
    readonly endpoint: string,
    readonly node: FakeNode | undefined,
    readonly cluster: FakeCluster,
    readonly onState: (state: LinkState) => void,
  ) {
    node?.links.add(this);
    cluster.time.timers.after(ROUND_TRIP_MS, () => this.refresh());
  }

  get welcome(): Welcome | undefined {
    return this.#welcome;
  }

  get closed(): boolean {
    return this.#closed;
  }

  refresh(): void {
    if (this.#closed) return;
    if (this.node?.up === true) {
      this.#welcome = this.node.welcome;
      this.onState({ kind: 'open', welcome: this.#welcome, roundTripMs: ROUND_TRIP_MS });
      return;
    }
    this.#welcome = undefined;
    for (const call of this.#pending) {
      this.#response(call, refusal('UNAVAILABLE', 'unknown', 'the channel broke'));
    }
    this.onState({
      kind: 'closed',
      code: 'UNAVAILABLE',
      message: 'connection refused',
      fatal: false,
    });
  }

  send(call: NodeCall): void {
    if (this.isDead) return;
    const { cluster, node } = this;
    if (node === undefined || this.#welcome === undefined) {
      cluster.time.timers.turn(() => call.onResponse(refusal('UNAVAILABLE', 'none', 'not open')));
      return;
    }
    // A probe reads the successor of a key, which ends with a zero byte.
    if (call.kind === 'get' && call.key.at(-1) === 0) return this.#handleProbe(call, node);
    cluster.sent.push({
      node: node.member.id,
      kind: call.kind,
      key: Buffer.from(call.key).toString(),
      record: Uint8Array.from(call.record),
      timeoutMs: call.timeoutMs,
      atMs: cluster.time.clock.monotonicMs(),
    });
    this.#pending.add(call);
    cluster.inFlight++;
    cluster.maxInFlight = Math.max(cluster.maxInFlight, cluster.inFlight);
    const behavior = cluster.script.shift() ?? node.script.shift() ?? node.behavior;
    if (behavior.kind === 'hang') {
      this.#hung.add(call);
      if (behavior.stores && call.kind !== 'get') cluster.execute(call, this.#wallMs());
      return;
    }
    const delayMs = (behavior.kind === 'serve' ? behavior.delayMs : undefined) ?? ROUND_TRIP_MS;
    cluster.time.timers.after(delayMs, () => this.#response(call, this.#execute(call, behavior)));
  }

  /** Probes are not logged, and follow no script. A node that hangs on a call hangs on them too. */
  #handleProbe(call: NodeCall, { behavior }: FakeNode): void {
    const { timers } = this.cluster.time;
    if (behavior.kind === 'hang' || [...this.#pending].some((one) => this.#hung.has(one))) {
      timers.after(call.timeoutMs, () =>
        call.onResponse(refusal('TIMED_OUT', 'none', 'no answer')),
      );
      return;
    }
    const delayMs = (behavior.kind === 'serve' ? behavior.delayMs : undefined) ?? ROUND_TRIP_MS;
    timers.after(delayMs, () => call.onResponse(this.#execute(call, behavior)));
  }

  cancel(call: NodeCall): void {
    if (!this.#pending.has(call)) return;
    this.cluster.cancelled.push(this.node?.member.id ?? '');
    if (this.cluster.respondsAfterCancel) return;
    this.cluster.time.timers.turn(() =>
      this.#response(call, refusal('CANCELLED', 'unknown', 'cancelled')),
    );
  }

  /** Responds to all calls that are in flight on this link. */
  respondToPending(response: NodeResponse): void {
    for (const call of this.#pending) this.#response(call, response);
  }

  async fetchPage(request: PageRequest, signal?: CallSignal): Promise<NodePage | NodeFailure> {
    const { cluster, node } = this;
    if (node === undefined || this.#welcome === undefined) {
      return { kind: 'failure', code: 'UNAVAILABLE', outcome: 'none', message: 'not open' };
    }
    if (request.kind !== 'scan' && request.kind !== 'snapshot') {
      const code = node.behavior.kind === 'refuse' ? node.behavior.code : 'NOT_SUPPORTED';
      return { kind: 'failure', code, outcome: 'none', message: 'no watches' };
    }
    cluster.scans.push({ node: node.member.id, request });
    const behavior = node.script.shift() ?? node.behavior;
    const hangs = behavior.kind === 'hang';
    await new Promise<void>((resolve) => {
      const stop = (): void => {
        signal?.removeEventListener('abort', stop);
        resolve();
      };
      cluster.time.timers.after(hangs ? request.timeoutMs : ROUND_TRIP_MS, stop);
      signal?.addEventListener('abort', stop);
    });
    if (signal?.aborted === true || hangs || behavior.kind === 'refuse') {
      const code =
        signal?.aborted === true
          ? 'CANCELLED'
          : behavior.kind === 'refuse'
            ? behavior.code
            : 'TIMED_OUT';
      return { kind: 'failure', code, outcome: 'none', message: 'as told' };
    }
    return this.#page(request);
  }

  async ping(timeoutMs: number): Promise<NodePong | NodeFailure> {
    const { node, cluster } = this;
    const responds = node?.respondsToPings === true && this.#welcome !== undefined;
    await new Promise<void>((resolve) => {
      cluster.time.timers.after(responds ? node.roundTripMs / 2 : timeoutMs, resolve);
    });
    if (!responds) {
      return { kind: 'failure', code: 'TIMED_OUT', outcome: 'none', message: 'no pong' };
    }
    const wallMs = node.clock.wallMs();
    await new Promise<void>((resolve) => {
      cluster.time.timers.after(node.roundTripMs / 2, resolve);
    });
    return { kind: 'pong', wallMs, quarantined: node.quarantined, placementVersion: 1 };
  }

  close(): Promise<void> {
    this.#closed = true;
    this.#welcome = undefined;
    this.node?.links.delete(this);
    return Promise.resolve();
  }

  #response(call: NodeCall, response: NodeResponse): void {
    if (!this.#pending.delete(call)) return;
    this.cluster.inFlight--;
    call.onResponse(response);
  }

  #execute(call: NodeCall, behavior: Behavior): NodeResponse {
    if (behavior.kind === 'refuse') {
      if (behavior.stores === true) this.cluster.execute(call, this.#wallMs());
      return refusal(behavior.code, behavior.outcome, 'as told');
    }
    const response = this.cluster.execute(call, this.#wallMs());
    if (behavior.kind !== 'corrupt' || response.record === undefined) return response;
    const damaged = Uint8Array.from(response.record);
    damaged[damaged.length - 1] = (damaged.at(-1) as number) ^ 1;
    return { ...response, record: damaged };
  }

  #wallMs(): number {
    return (this.node as FakeNode).clock.wallMs();
  }

  /** The token is the key at which the next page begins. */
  #page(request: RangeCall): NodePage {
    const { gte, lt, reverse, limit, token, keysOnly } = request;
    const inRange = [...this.cluster.records]
      .map(([name, record]) => ({ key: Buffer.from(name, 'hex'), record }))
      .filter(({ key, record }) => {
        if (isTombstone(record) || isExpired(record, this.#wallMs())) return false;
        if (compareKeys(key, gte) < 0) return false;
        if (lt.length > 0 && compareKeys(key, lt) >= 0) return false;
        if (token.length === 0) return true;
        return reverse ? compareKeys(key, token) < 0 : compareKeys(key, token) >= 0;
      })
      .sort((a, b) => compareKeys(a.key, b.key) * (reverse ? -1 : 1));
    const entries = inRange.slice(0, Math.min(limit, this.cluster.pageLimit));
    const last = entries.at(-1);
    const hasMore = last !== undefined && entries.length < inRange.length;
    return {
      kind: 'page',
      entries: entries.map(({ key, record }) => ({
        key,
        record: keysOnly ? extendedHeaderOf(record) : record,
      })),
      token: hasMore ? (reverse ? last.key : keyAfter(last.key)) : new Uint8Array(0),
    };
  }
}
