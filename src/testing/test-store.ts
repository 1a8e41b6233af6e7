/// <reference lib="esnext.disposable" preserve="true" />
// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '../io/node-globals.cjs';
import { connectThrough } from '../client/connect-through.js';
import type { Kv } from '../client/kv.js';
import type { KvDefaults } from '../client/options.js';
import { checkInteger } from '../client/requests/request-options.js';
import type { Member } from '../core/cluster/placement.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { MAX_TTL_MS } from '../core/limits.js';
import { systemClock, type Clock } from '../io/ports/clock.js';
import type { Linker } from '../io/messages/link.js';
import type { Log } from '../io/ports/log.js';
import { systemRandom } from '../io/ports/random.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import { createGrpcLinker } from '../wire/links/node-link.js';
import { TestNode } from './test-node.js';
import {
  checkOptions,
  DEFAULTS,
  namesOf,
  reportUnknown,
} from '../client/requests/known-options.js';

export interface TestStoreOptions {
  /** How many nodes, 1 to 9. They are n1, n2, ... in the zones z1, z2, ... Default: 1. */
  readonly nodes?: number | undefined;
  /** Gets the logs of the nodes. Default: nothing is logged. */
  readonly log?: Log | undefined;
  /** The `strict` of {@link ConnectOptions} for its connections, `kv` included. Default: false. */
  readonly strict?: boolean | undefined;
}

export interface TestConnectOptions extends KvDefaults {
  /** The only nodes that the connection reaches, as on one side of a partition. Default: all. */
  readonly nodes?: readonly string[] | undefined;
  /** Refuses unknown options, as in `connect`. Default: as the store was started. */
  readonly strict?: boolean | undefined;
}

/** A cluster inside this process, with its data in memory. */
export interface TestStore extends AsyncDisposable {
  /** A connection to all nodes. */
  readonly kv: Kv<string>;
  /** The addresses of the nodes, separated by commas, for `connect` and `kvctl`. */
  readonly endpoints: string;
  /** Another connection, as a second process would have. It is closed with the store. */
  connect(options?: TestConnectOptions): Promise<Kv<string>>;
  /** The time of the store, in milliseconds since 1970. */
  now(): number;
  /**
   * Sets the clock of all nodes and of the store's connections ahead: values expire, and delayed
   * jobs become due. Timeouts and locks measure real time, and are not affected.
   */
  advance(ms: number): Promise<void>;
  /** Ends a node. It answers nothing from the moment of the call. Its data stays. */
  kill(node: string): Promise<void>;
  /** Starts a killed node again. Unless other faults remain, waits until it serves. */
  restart(node: string): Promise<void>;
  /**
   * Lets nodes reach only those of their own group. Nodes that are not named are one more group.
   * Replaces the partition before.
   */
  partition(...groups: readonly (string | readonly string[])[]): void;
  /** Ends the partition, starts killed nodes, and waits until all nodes work together again. */
  heal(): Promise<void>;
  /** Closes the connections, ends the nodes, and frees their ports. */
  close(): Promise<void>;
}

const STORE_OPTIONS = namesOf<TestStoreOptions>()(['nodes', 'log', 'strict']);
const CONNECT_OPTIONS = namesOf<TestConnectOptions>()(
  [...DEFAULTS, 'nodes', 'strict'],
  'codec',
  'signal',
  'trace',
);
const MAX_NODES = 9;
const READY_WITHIN_MS = 30_000;

/**
 * Starts a store for a test, on free ports of 127.0.0.1. It writes no files.
 *
 * ```ts
 * await using store = await startTestStore();
 * await store.kv.put('session', 'Ada', { ttlMs: 60_000 });
 * await store.advance(60_000);
 * ```
 */
export async function startTestStore(options: TestStoreOptions = {}): Promise<TestStore> {
  checkOptions(options, 'startTestStore', STORE_OPTIONS, options);
  const store = new Store(checkInteger('nodes', options.nodes ?? 1, 1, MAX_NODES), options);
  try {
    await store.open();
    return store;
  } catch (error) {
    await store.close();
    throw error;
  }
}

class Store implements TestStore {
  kv!: Kv<string>;
  readonly #nodes: readonly TestNode[];
  readonly #log: Log | undefined;
  readonly #strict: boolean | undefined;
  readonly #connections: Kv<string>[] = [];
  readonly #clock: Clock = { ...systemClock, wallMs: () => this.now(), isShared: true };
  /** Never started. It stands in for the nodes that a connection must not reach. */
  readonly #nowhere = new TestNode('nowhere');
  #nowhereAt = '';
  #members: readonly Member[] = [];
  #aheadMs = 0;
  #isPartitioned = false;
  #closing: Promise<void> | undefined;

  constructor(count: number, { log, strict }: TestStoreOptions) {
    this.#nodes = Array.from({ length: count }, (_, index) => new TestNode(`n${index + 1}`));
    this.#log = log;
    this.#strict = strict;
  }

  async open(): Promise<void> {
    this.#members = await Promise.all(this.#nodes.map((node) => node.listen()));
    this.#nowhereAt = (await this.#nowhere.listen()).address;
    await this.heal();
    this.kv = await this.connect();
  }

  get endpoints(): string {
    return this.#members.map(({ address }) => address).join(',');
  }

  async connect(given: TestConnectOptions = {}): Promise<Kv<string>> {
    const { nodes, strict = this.#strict, ...others } = given;
    reportUnknown({ strict }, 'store.connect', CONNECT_OPTIONS, given);
    const defaults = Object.entries(others).filter(([name]) => CONNECT_OPTIONS.has(name));
    this.#checkOpen();
    const ids = nodes?.map((id) => this.#node(id).id);
    const endpoints = this.#members
      .filter(({ id }) => ids?.includes(id) ?? true)
      .map(({ address }) => address);
    const system = { clock: this.#clock, timers: systemTimers, random: systemRandom };
    const real = createGrpcLinker(system);
    const linker: Linker = {
      open: (to, ...rest) => real.open(endpoints.includes(to) ? to : this.#nowhereAt, ...rest),
    };
    const options = {
      ...Object.fromEntries(defaults),
      strict,
      endpoints,
      connectTimeoutMs: READY_WITHIN_MS,
    };
    const kv = await connectThrough(options, { ...system, linker });
    this.#connections.push(kv);
    return kv;
  }

  now(): number {
    return systemClock.wallMs() + this.#aheadMs;
  }

  async advance(ms: number): Promise<void> {
    this.#aheadMs += checkInteger('ms', ms, 0, MAX_TTL_MS);
  }

  kill(node: string): Promise<void> {
    return this.#node(node).kill();
  }

  async restart(node: string): Promise<void> {
    this.#checkOpen();
    await this.#node(node).start(this.#members, this.#clock, this.#log);
    if (!this.#isPartitioned && this.#nodes.every(({ running }) => running !== undefined)) {
      await this.#ready();
    }
  }

  partition(...groups: readonly (string | readonly string[])[]): void {
    const named = groups.flat().map((id) => this.#node(id));
    if (new Set(named).size < named.length) throw invalidArgument('groups', 'name a node twice');
    const groupOf = (id: string) => groups.findIndex((group) => [group].flat().includes(id));
    const ids = this.#nodes.map(({ id }) => id);
    for (const node of this.#nodes) {
      node.cutOffFrom(ids.filter((id) => groupOf(id) !== groupOf(node.id)));
    }
    this.#isPartitioned = new Set(ids.map(groupOf)).size > 1;
  }

  async heal(): Promise<void> {
    this.#checkOpen();
    this.partition();
    await Promise.all(this.#nodes.map((node) => node.start(this.#members, this.#clock, this.#log)));
    await this.#ready();
  }

  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    await Promise.all(this.#connections.map((kv) => kv.close()));
    await Promise.all([...this.#nodes, this.#nowhere].map((node) => node.close()));
  }

  async #ready(): Promise<void> {
    const deadlineMs = systemClock.monotonicMs() + READY_WITHIN_MS;
    for (const node of this.#nodes) {
      for (let pauseMs = 1; ; pauseMs = Math.min(pauseMs + 1, 50)) {
        const status = await (await node.running)?.status();
        if (status === undefined) break;
        const away = status.peers.find(({ state }) => state !== 'connected');
        if (status.state === 'serving' && away === undefined) break;
        if (systemClock.monotonicMs() > deadlineMs) {
          const why = away?.reason ?? status.reason;
          throw new KvError('TIMED_OUT', `${node.id} of the test store is not ready: ${why}`);
        }
        await sleep(systemTimers, pauseMs);
      }
    }
  }

  #node(id: string): TestNode {
    const node = this.#nodes.find((each) => each.id === id);
    if (node !== undefined) return node;
    const known = this.#nodes.map((each) => each.id).join(', ');
    throw invalidArgument('node', `${id} is not one of ${known}; the option nodes sets how many`);
  }

  #checkOpen(): void {
    if (this.#closing === undefined) return;
    throw new KvError('UNAVAILABLE', 'The test store is closed.', { advice: 'Start another one.' });
  }
}
