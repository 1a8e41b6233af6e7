import { hashKey } from '../../../src/core/cluster/key-groups.js';
import type { KvError } from '../../../src/core/errors.js';
import { decodeRecord } from '../../../src/core/records/record.js';
import { DEFAULT_LIMITS, DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import { KNOWN_FEATURES, type NodeResponse } from '../../../src/io/messages/link.js';
import type { Peer, ReadResponse } from '../../../src/io/messages/peer.js';
import type { Node } from '../../../src/node/create-node.js';
import type { PeerLinkState } from '../../../src/wire/links/peer-link.js';
import { getOf, putOf, recordAt, type TestOperation } from '../../unit/coordinator/fixture.js';
import { SimDisk } from './disk.js';
import { Kernel } from './kernel.js';
import { Network } from './network.js';
import { SimNode } from './node.js';
import { MachineClock } from './process.js';
import { createStream } from './seed.js';

/**
 * Every message takes 1 ms and a disk takes no time, so events come in the order of their causes.
 */
const TEMPO = { delayMs: 0.1, grainMs: 1, tailChance: 0 };
const DISK = { syncMs: 0, readMs: 0, walkMs: 0, openMs: 0 };

/**
 * Simulated nodes that a test starts and stops one by one, as an operator does. Time passes only
 * while the test awaits one of these methods.
 */
export class ScriptedCluster {
  readonly ids: readonly string[];
  /** Wraps the peer from one node to another, for nodes that are started later. */
  via = (_from: string, peer: Peer): Peer => peer;
  /** Whether nodes that are started later need no `initialize`, as on loopback addresses. */
  initializesItself = true;
  readonly #network: Network;
  readonly #machines: readonly SimNode[];
  /** For the key `FROM TO`, the cluster that node FROM reaches by mistake when it dials node TO. */
  readonly #misrouted = new Map<string, ScriptedCluster>();

  /** `beside`: a cluster of the same name, size and ids, whose network and time this one shares. */
  constructor(size: number, replication = 3, beside?: ScriptedCluster) {
    const network = beside
      ? beside.#network
      : new Network(new Kernel(), createStream(1, 'network'), 2 * size, TEMPO);
    this.#network = network;
    this.ids = Array.from({ length: size }, (_, i) => `n${i + 1}`);
    const members = this.ids.map((id) => ({ id, address: `${id}:1`, zone: id }));
    this.#machines = this.ids.map((id, at) => {
      const host = beside ? size + at : at;
      return new SimNode({
        kernel: network.kernel,
        network,
        host,
        disk: new SimDisk(createStream(1, `disk ${host}`), DISK),
        clock: new MachineClock(network.kernel, 0),
        random: createStream(1, `node ${host}`),
        identity: {
          cluster: 'test',
          node: id,
          members,
          replication,
          maxDriftMs: DEFAULT_MAX_DRIFT_MS,
          maxValueBytes: DEFAULT_LIMITS.maxValueBytes,
          timing: DEFAULT_TIMING,
        },
        hostOf: (address) => {
          const [to = ''] = address.split(':');
          return (this.#misrouted.get(`${id} ${to}`) ?? this).#machine(to).host;
        },
        defect: { name: 'via', peer: (peer) => this.via(id, peer) },
        onStamp: () => {},
      });
    });
  }

  /** A deadline for a call that starts now. All machines have the same clock. */
  get deadlineMs(): number {
    return this.#network.kernel.nowMs + 60_000;
  }

  diskOf(id: string): SimDisk {
    return this.#machine(id).disk;
  }

  /** Undefined while the node is down. */
  running(id: string): Node | undefined {
    return this.#machine(id).node;
  }

  node(id: string): Node {
    const node = this.running(id);
    if (node === undefined) throw new Error(`${id} does not run`);
    return node;
  }

  /** `serving`, or another state and its reason. */
  servingState(id: string): string {
    const { state, reason } = this.node(id).replica.servingState;
    return state === 'serving' ? state : `${state}: ${reason}`;
  }

  linkState(from: string, to: string): PeerLinkState | undefined {
    return this.#machine(from).links?.all.find(({ nodeId }) => nodeId === to)?.state;
  }

  serves(...ids: readonly string[]): boolean {
    return ids.every((id) => this.running(id)?.replica.servingState.state === 'serving');
  }

  advance(durationMs: number): Promise<void> {
    const { kernel } = this.#network;
    return kernel.run(() => kernel.sleep(durationMs));
  }

  /** Advances until the first event after which `holds` is true, and throws after `limitMs`. */
  async until(holds: () => boolean, limitMs: number): Promise<void> {
    const { kernel } = this.#network;
    let isLate = false;
    kernel.schedule(limitMs, undefined, () => (isLate = true));
    await kernel.fireUntil(() => isLate || holds());
    if (!holds()) throw new Error(`not so after ${limitMs} ms: ${String(holds)}`);
  }

  /** Advances until these nodes serve, and a little longer, so that they have told each other. */
  async untilServing(ids: readonly string[], limitMs: number): Promise<void> {
    await this.until(() => this.serves(...ids), limitMs);
    await this.advance(20);
  }

  /** Rejects with the node's error if it does not start. */
  async start(id: string, trustFolder = false, knows = KNOWN_FEATURES): Promise<void> {
    const machine = this.#machine(id);
    machine.seeded = { trustFolder, initializesItself: this.initializesItself };
    machine.knows = knows;
    machine.start();
    await this.until(() => machine.node !== undefined || machine.process === undefined, 1_000);
    if (machine.node === undefined) {
      // The machine would try again.
      machine.crash(false);
      throw machine.startFailure;
    }
  }

  /** Runs `kvctl cluster init` against this node. Returns `created`, or the error with its code. */
  initialize(id: string): Promise<string> {
    return this.#network.kernel.run(() =>
      this.node(id)
        .init.initialize(this.deadlineMs)
        .then(
          () => 'created',
          ({ code, message }: KvError) => `${code}: ${message}`,
        ),
    );
  }

  /**
   * Skips all backoffs. Otherwise a node that has started is dialed only after its own handshake.
   */
  reconnect(): void {
    for (const link of this.#machines.flatMap(({ links }) => links?.all ?? [])) link.reconnectNow();
  }

  async stop(id: string): Promise<void> {
    const machine = this.#machine(id);
    machine.stop(0);
    await this.until(() => machine.process === undefined, 1_000);
    await this.advance(10);
  }

  /** From its next start on, `from` reaches the node `to` of `cluster` instead of its own peer. */
  misroute(from: string, to: string, cluster: ScriptedCluster): void {
    this.#misrouted.set(`${from} ${to}`, cluster);
  }

  /** Cuts the link between the two nodes, in both directions. */
  cut(one: string, other: string): void {
    const [a, b] = [this.#machine(one).host, this.#machine(other).host];
    this.#network.cut(a, b);
    this.#network.cut(b, a);
  }

  /** Writes at QUORUM, and deletes if there is no value. Returns `stored` or an error code. */
  async put(via: string, key: string, value: string | undefined): Promise<string> {
    const atMs = Math.floor(this.#network.kernel.nowMs);
    const record = recordAt(key, value ?? '', atMs, { tombstone: value === undefined });
    const { code } = await this.#execute(via, putOf(key, record, { deadlineMs: this.deadlineMs }));
    return code ?? 'stored';
  }

  /** The value at QUORUM, undefined if there is none, or an error code. */
  async get(via: string, key: string): Promise<string | undefined> {
    const { code, record } = await this.#execute(via, getOf(key, { deadlineMs: this.deadlineMs }));
    return code ?? (record && valueIn(record));
  }

  /** What this node alone holds of the key, whatever its state. */
  async held(id: string, name: string): Promise<string> {
    const key = Buffer.from(name);
    const terms = { deadlineMs: Infinity, placementVersion: 1, traceparent: new Uint8Array(0) };
    const read = (resolve: (answer: ReadResponse) => void) =>
      this.node(id).replica.whileRebuilding.read(
        { key, keyHash: hashKey(key, false), ...terms, onRead: (_, answer) => resolve(answer) },
        0,
        'record',
      );
    const answer = await this.#network.kernel.run(() => new Promise(read));
    return answer.kind === 'found' && answer.record ? valueIn(answer.record) : answer.kind;
  }

  async #execute(via: string, operation: TestOperation): Promise<NodeResponse> {
    this.node(via).coordinator.execute(operation);
    await this.until(() => operation.answers.length > 0, 5_000);
    return operation.answers[0] as NodeResponse;
  }

  #machine(id: string): SimNode {
    return this.#machines[this.ids.indexOf(id)] as SimNode;
  }
}

function valueIn(record: Uint8Array): string {
  return Buffer.from(decodeRecord(record)?.value ?? []).toString();
}
