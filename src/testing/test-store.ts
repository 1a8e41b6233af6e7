// The public entry point for application tests: an in-memory cluster with a controllable clock,
// node crashes and network partitions. See `startTestStore`.

/// <reference lib="esnext.disposable" preserve="true" />
// oxlint-disable-next-line import/no-unassigned-import -- loading it is the purpose
import '../io/node-globals.cjs';
import { checkArray, checkInteger } from '../client/api/checks.js';
import { connectThrough } from '../client/connect-through.js';
import type { Kv } from '../client/api/types/kv.js';
import type { KvDefaults } from '../client/api/types/options.js';
import type { Member } from '../core/cluster/placement.js';
import { invalidArgument, KvError } from '../core/errors.js';
import { MAX_TTL_MS } from '../core/limits.js';
import { systemClock, type Clock } from '../io/ports/clock.js';
import type { Linker } from '../io/messages/link.js';
import type { Log } from '../io/ports/log.js';
import { systemRandom } from '../io/ports/random.js';
import { sleep, systemTimers } from '../io/ports/timers.js';
import { getProcessName } from '../io/process-name.js';
import { createGrpcLinker } from '../wire/links/node-link.js';
import { TestNode } from './test-node.js';
import { checkOptions, checkStrict, DEFAULTS, listOptions } from '../client/api/unknown-options.js';

export interface TestStoreOptions {
  /** The number of nodes, 1 to 9. They are named n1, n2, ... in zones z1, z2, ... Default: 1. */
  readonly nodes?: number | undefined;
  /** Creates the cluster with key groups, as `kvctl serve --key-groups` does. Default: false. */
  readonly keyGroups?: boolean | undefined;
  /** A logger for the nodes. Default: no logging. */
  readonly log?: Log | undefined;
  /** See {@link ClientOptions.strict}. Default: true. */
  readonly strict?: true | undefined;
}

export interface TestConnectOptions extends KvDefaults {
  /**
   * Restricts the connection to these nodes, to simulate one side of a network partition. Default:
   * all nodes.
   */
  readonly nodes?: readonly string[] | undefined;
  /** See {@link ClientOptions.strict}. Default: true. */
  readonly strict?: true | undefined;
}

/** An in-memory cluster that runs in this process. */
export interface TestStore extends AsyncDisposable {
  /** A connection to all nodes. */
  readonly kv: Kv<string>;
  /** The comma-separated node addresses, for use with `connect` and `kvctl`. */
  readonly endpoints: string;
  /** Opens an independent connection, to simulate a second process. It is closed with the store. */
  connect(options?: TestConnectOptions): Promise<Kv<string>>;
  /** Returns the store's current time in Unix milliseconds. */
  now(): number;
  /**
   * Advances the clocks of all nodes and of the store's connections, so that values expire and
   * delayed jobs become due. Timeouts and locks use real time and are not affected.
   */
  advance(ms: number): Promise<void>;
  /** Simulates a crash. The node stops responding immediately, but keeps its data. */
  kill(node: string): Promise<void>;
  /** Restarts a killed node, and waits until it is serving unless other faults are still active. */
  restart(node: string): Promise<void>;
  /**
   * Partitions the network so that nodes can reach only their own group. Unlisted nodes form an
   * additional group. Replaces any previous partition.
   */
  partition(...groups: readonly (string | readonly string[])[]): void;
  /** Removes the partition, restarts killed nodes, and waits until the cluster is healthy. */
  heal(): Promise<void>;
  /** Closes the connections, stops the nodes and frees their ports. */
  close(): Promise<void>;
}

const STORE_OPTIONS = listOptions<TestStoreOptions>()(['nodes', 'keyGroups', 'log', 'strict']);
// The array must list exactly the fields of the type. The names after it are not in the type, but
// are passed on to `connect`.
const CONNECT_OPTIONS = listOptions<TestConnectOptions>()(
  [...DEFAULTS, 'nodes', 'strict'],
  'codec',
  'signal',
  'trace',
);
const MAX_NODES = 9;
const READY_TIMEOUT_MS = 30_000;
/** The pause between readiness checks grows by 1 ms each time, up to this limit. */
const MAX_READY_PAUSE_MS = 50;

/**
 * Starts an in-memory cluster for tests on free ports of 127.0.0.1. It writes no files.
 *
 * ```ts
 * await using store = await startTestStore();
 * await store.kv.put('session', 'Ada', { ttlMs: 60_000 });
 * await store.advance(60_000);
 * ```
 */
export async function startTestStore(options: TestStoreOptions = {}): Promise<TestStore> {
  checkOptions('startTestStore', STORE_OPTIONS, options);
  checkStrict(options.strict);
  const store = new InMemoryTestStore(
    checkInteger('nodes', options.nodes ?? 1, 1, MAX_NODES),
    options,
  );
  try {
    await store.open();
    return store;
  } catch (error) {
    await store.close();
    throw error;
  }
}

class InMemoryTestStore implements TestStore {
  kv!: Kv<string>;
  readonly #nodes: readonly TestNode[];
  readonly #log: Log | undefined;
  readonly #connections: Kv<string>[] = [];
  /**
   * All nodes and connections use this clock. `isShared` tells them not to measure clock offsets.
   */
  readonly #clock: Clock = { ...systemClock, wallMs: () => this.now(), isShared: true };
  /**
   * A node that is never started. A connection that is restricted to some nodes is redirected here
   * when it dials any other.
   */
  readonly #unreachableNode = new TestNode('nowhere', /* keyGroups */ false);
  #unreachableAddress = '';
  #members: readonly Member[] = [];
  /** The total time by which `advance` has moved the store's clock. */
  #advancedMs = 0;
  #isPartitioned = false;
  #closing: Promise<void> | undefined;

  constructor(count: number, { keyGroups = false, log }: TestStoreOptions) {
    if (typeof keyGroups !== 'boolean') throw invalidArgument('keyGroups', 'must be true or false');
    this.#nodes = Array.from(
      { length: count },
      (_, index) => new TestNode(`n${index + 1}`, keyGroups),
    );
    this.#log = log;
  }

  async open(): Promise<void> {
    this.#members = await Promise.all(this.#nodes.map((node) => node.listen()));
    this.#unreachableAddress = (await this.#unreachableNode.listen()).address;
    // Healing starts every node that is not running, which here means all of them.
    await this.heal();
    this.kv = await this.connect();
  }

  get endpoints(): string {
    return this.#members.map(({ address }) => address).join(',');
  }

  async connect(connectOptions: TestConnectOptions = {}): Promise<Kv<string>> {
    checkOptions('store.connect', CONNECT_OPTIONS, connectOptions);
    const { nodes, ...otherOptions } = connectOptions;
    this.#checkOpen();
    if (nodes !== undefined && nodes !== null) checkArray('nodes', nodes);
    const ids = nodes?.map((id) => this.#findNode(id).id);
    const endpoints = this.#members
      .filter(({ id }) => ids?.includes(id) ?? true)
      .map(({ address }) => address);
    const system = { clock: this.#clock, timers: systemTimers, random: systemRandom };
    const grpcLinker = createGrpcLinker(system);
    const linker: Linker = {
      open: (to, ...rest) =>
        grpcLinker.open(endpoints.includes(to) ? to : this.#unreachableAddress, ...rest),
    };
    const options = { ...otherOptions, endpoints, connectTimeoutMs: READY_TIMEOUT_MS };
    const kv = await connectThrough(options, { ...system, linker, processName: getProcessName() });
    this.#connections.push(kv);
    return kv;
  }

  now(): number {
    return systemClock.wallMs() + this.#advancedMs;
  }

  async advance(ms: number): Promise<void> {
    this.#advancedMs += checkInteger('ms', ms, 0, MAX_TTL_MS);
  }

  kill(node: string): Promise<void> {
    return this.#findNode(node).kill();
  }

  async restart(node: string): Promise<void> {
    this.#checkOpen();
    await this.#findNode(node).start(this.#members, this.#clock, this.#log);
    if (!this.#isPartitioned && this.#nodes.every(({ running }) => running !== undefined)) {
      await this.#waitUntilReady();
    }
  }

  partition(...groups: readonly (string | readonly string[])[]): void {
    const named = groups.flat().map((id) => this.#findNode(id));
    if (new Set(named).size < named.length)
      throw invalidArgument('groups', 'must not list a node twice');
    const groupOf = (id: string) => groups.findIndex((group) => [group].flat().includes(id));
    const ids = this.#nodes.map(({ id }) => id);
    for (const node of this.#nodes) {
      node.cutOffFrom(ids.filter((id) => groupOf(id) !== groupOf(node.id)));
    }
    this.#isPartitioned = new Set(ids.map(groupOf)).size > 1;
  }

  async heal(): Promise<void> {
    this.#checkOpen();
    // Without arguments, all nodes form one group, which removes the partition.
    this.partition();
    await Promise.all(this.#nodes.map((node) => node.start(this.#members, this.#clock, this.#log)));
    await this.#waitUntilReady();
  }

  close(): Promise<void> {
    return (this.#closing ??= this.#close());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #close(): Promise<void> {
    await Promise.all(this.#connections.map((kv) => kv.close()));
    await Promise.all([...this.#nodes, this.#unreachableNode].map((node) => node.close()));
  }

  /** Waits until every running node is serving and connected to all its peers. */
  async #waitUntilReady(): Promise<void> {
    const deadlineMs = systemClock.monotonicMs() + READY_TIMEOUT_MS;
    for (const node of this.#nodes) {
      for (let pauseMs = 1; ; pauseMs = Math.min(pauseMs + 1, MAX_READY_PAUSE_MS)) {
        const status = await (await node.running)?.status();
        // A killed node has no status, and is not waited for.
        if (status === undefined) break;
        const disconnectedPeer = status.peers.find(({ state }) => state !== 'connected');
        if (status.state === 'serving' && disconnectedPeer === undefined) break;
        if (systemClock.monotonicMs() > deadlineMs) {
          const reason = disconnectedPeer?.reason ?? status.reason;
          throw new KvError('TIMED_OUT', `${node.id} of the test store is not ready: ${reason}`);
        }
        await sleep(systemTimers, pauseMs);
      }
    }
  }

  #findNode(id: string): TestNode {
    const node = this.#nodes.find((each) => each.id === id);
    if (node !== undefined) return node;
    const nodeIds = this.#nodes.map((each) => each.id).join(', ');
    throw invalidArgument(
      'node',
      `${id} is not one of ${nodeIds}; the nodes option sets the number of nodes`,
    );
  }

  #checkOpen(): void {
    if (this.#closing === undefined) return;
    throw new KvError('UNAVAILABLE', 'The test store is closed.', { advice: 'Start another one.' });
  }
}
