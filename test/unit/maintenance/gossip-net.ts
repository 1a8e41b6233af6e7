import type { MemberStatus, GossipUpdate } from '../../../src/core/cluster/membership.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type {
  Peer,
  PingResponse,
  PingRequest,
  ReplicaFailure,
} from '../../../src/io/messages/peer.js';
import { Gossip } from '../../../src/maintenance/gossip/gossip.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { Kernel } from '../../sim/world/kernel.js';
import { MachineClock, SimProcess } from '../../sim/world/process.js';
import { createStream, type Stream } from '../../sim/world/seed.js';

export interface NetShape {
  readonly nodes: number;
  readonly seed?: number;
  readonly intervalMs?: number;
  /** The probability that a message is lost. */
  readonly lossChance?: number;
  /** The seeds that a node asks if it cannot reach a member. */
  readonly seedsOf?: (id: string) => readonly string[];
}

/** Messages that left a machine (requests and answers), and their bytes. */
export interface Cost {
  messages: number;
  bytes: number;
}

const ONE_WAY_MS = 0.5;
const NOT_CONNECTED: ReplicaFailure = failure('unreachable', 'not connected');
const NO_ANSWER: ReplicaFailure = failure('failed', 'no answer in time');

/**
 * Nodes that only gossip, with virtual time, on a network that loses messages, delays them, and
 * can be cut.
 */
export class GossipNet {
  readonly kernel = new Kernel();
  readonly hosts: Host[];
  readonly cost: Cost = { messages: 0, bytes: 0 };
  /** Each time that a node began to treat a member as dead, as `node: member`. */
  readonly deaths: string[] = [];
  lossChance: number;
  /** Which machine listens at which address. */
  readonly hostsByAddress = new Map<string, Host>();
  readonly #network: Stream;
  readonly #cuts = new Set<string>();

  constructor(readonly shape: NetShape) {
    const { nodes, seed = 1, lossChance = 0 } = shape;
    this.lossChance = lossChance;
    this.#network = createStream(seed, 'network');
    const members = Array.from({ length: nodes }, (_, i) => memberOf(`n${i + 1}`, 1));
    this.hosts = members.map(({ id }, i) => new Host(this, id, i, members));
  }

  get intervalMs(): number {
    return this.shape.intervalMs ?? 1_000;
  }

  host(id: string): Host {
    const host = this.hosts.find((one) => one.id === id);
    if (host === undefined) throw new Error(`there is no ${id}`);
    return host;
  }

  at(address: string): Host | undefined {
    const host = this.hostsByAddress.get(address);
    return host?.running === true ? host : undefined;
  }

  /** Runs the scenario to its end. */
  run<T>(scenario: () => Promise<T>): Promise<T> {
    return this.kernel.run(scenario);
  }

  startAll(): void {
    for (const host of this.hosts) host.start();
  }

  /** Lets this many gossip rounds pass. */
  pass(rounds: number): Promise<void> {
    return this.kernel.sleep(rounds * this.intervalMs);
  }

  /**
   * Returns how many rounds pass until the condition holds, to a quarter of a round. Throws after
   * `limit` rounds.
   */
  async roundsUntil(holds: () => boolean, limit: number): Promise<number> {
    for (let quarters = 0; quarters <= limit * 4; quarters++) {
      if (holds()) return quarters / 4;
      await this.pass(1 / 4);
    }
    throw new Error(`does not hold after ${limit} rounds`);
  }

  /** Cuts one direction between two nodes. */
  cut(from: string, to: string): void {
    this.#cuts.add(`${from}>${to}`);
  }

  /** Cuts these nodes off from all others, in both directions. */
  isolate(ids: readonly string[]): void {
    for (const { id } of this.hosts) {
      if (ids.includes(id)) continue;
      for (const inside of ids) {
        this.cut(id, inside);
        this.cut(inside, id);
      }
    }
  }

  heal(): void {
    this.#cuts.clear();
    this.lossChance = 0;
  }

  loses(from: string, to: string): boolean {
    return this.#cuts.has(`${from}>${to}`) || this.#network.chance(this.lossChance);
  }

  isCut(a: string, b: string): boolean {
    return this.#cuts.has(`${a}>${b}`) || this.#cuts.has(`${b}>${a}`);
  }

  /** Returns the distinct statuses that the running nodes have for a member. */
  statusesOf(of: string): readonly MemberStatus[] {
    const statuses = this.hosts
      .filter((host) => host.running && host.id !== of)
      .map((host) => host.belief(of).status);
    return [...new Set(statuses)].sort();
  }

  /**
   * Whether all running nodes have the same beliefs, and believe each running node to be alive at
   * its address.
   */
  get agrees(): boolean {
    return this.hosts.every(({ id, running, address }) =>
      this.hosts.every((host) => {
        if (!host.running || host.id === id) return true;
        const belief = host.belief(id);
        return running
          ? belief.status === 'alive' && belief.address === address
          : belief.status === 'dead';
      }),
    );
  }
}

/** One machine. Its process can stop and start. */
export class Host {
  readonly clock: MachineClock;
  /** The address from the next start on. */
  address: string;
  process: SimProcess | undefined;
  gossip: Gossip | undefined;
  /** The status that requests should assume for each member, once gossip has reported one. */
  readonly reportedStatuses = new Map<string, MemberStatus>();
  #incarnations = 0;

  constructor(
    readonly net: GossipNet,
    readonly id: string,
    readonly index: number,
    /** The member list with which the node starts. */
    public members: readonly Member[],
  ) {
    this.clock = new MachineClock(net.kernel, 1_000 * index);
    this.address = memberOf(id, 1).address;
  }

  get running(): boolean {
    return this.process?.alive === true;
  }

  start(): void {
    const { net, id, index, clock, members } = this;
    for (const [address, host] of net.hostsByAddress)
      if (host === this) net.hostsByAddress.delete(address);
    net.hostsByAddress.set(this.address, this);
    const stream = createStream(net.shape.seed ?? 1, `${id}/${++this.#incarnations}`);
    const process = new SimProcess(net.kernel, id, index, clock, stream);
    const peers = members
      .filter((member) => member.id !== id)
      .map((member) => new NetPeer(net, this, process, member.id, member.address));
    this.process = process;
    this.reportedStatuses.clear();
    const gossip = new Gossip({
      nodeId: id,
      members: members.map((member) =>
        member.id === id ? { ...member, address: this.address } : member,
      ),
      peers,
      intervalMs: net.intervalMs,
      clock,
      timers: process.timers,
      random: stream,
      log: silentLog,
      onRound: () => {},
      onPong: () => {},
      onPingEnded: () => {},
      isRecognized: (nodeId) => peers.some((peer) => peer.nodeId === nodeId && peer.connected),
      onStatus: (nodeId, status) => {
        this.reportedStatuses.set(nodeId, status);
        if (status === 'dead') net.deaths.push(`${id}: ${nodeId}`);
      },
      onMoved: (nodeId, address) => {
        const peer = peers.find((one) => one.nodeId === nodeId);
        if (peer !== undefined) peer.address = address;
      },
      seeds: () => net.shape.seedsOf?.(id) ?? [],
      askSeed: async (address) => {
        const seed = net.at(address)?.gossip;
        return seed === undefined ? NOT_CONNECTED : { kind: 'reply', members: seed.updates };
      },
    });
    this.gossip = gossip;
    gossip.start();
    // Like a real connection, each peer notices when the other node has started or stopped.
    process.timers.every(net.intervalMs / (net.hosts.length > 20 ? 1 : 10), () => {
      for (const peer of peers) peer.checkConnection(() => gossip.onConnected(peer.nodeId));
    });
  }

  kill(): void {
    this.process?.kill(false);
  }

  pause(): void {
    this.process?.pause();
  }

  resume(): void {
    this.process?.resume();
  }

  /** Returns the latest gossip update that this node has about a member. */
  belief(of: string): GossipUpdate {
    const belief = this.gossip?.updates.find(({ nodeId }) => nodeId === of);
    if (belief === undefined) throw new Error(`${this.id} knows no ${of}`);
    return belief;
  }
}

/** The peer from one run of a node to another node. */
class NetPeer implements Peer {
  #wasConnected = false;

  constructor(
    readonly net: GossipNet,
    readonly owner: Host,
    readonly process: SimProcess,
    readonly nodeId: string,
    public address: string,
  ) {}

  get connected(): boolean {
    return this.#wasConnected;
  }

  /** A paused or disconnected node still seems connected; one that has stopped does not. */
  checkConnection(onConnected: () => void): void {
    const { net, owner, nodeId } = this;
    const isThere = net.at(this.address)?.id === nodeId;
    const isOpen = isThere && (this.#wasConnected || !net.isCut(owner.id, nodeId));
    const isNew = isOpen && !this.#wasConnected;
    this.#wasConnected = isOpen;
    if (isNew) onConnected();
  }

  ping(request: PingRequest, deadlineMs: number): Promise<PingResponse | ReplicaFailure> {
    return this.#call(
      bytesOf(request.gossipUpdates),
      deadlineMs,
      ({ id, clock, gossip }): Promise<PingResponse> =>
        Promise.resolve({
          kind: 'pong',
          nodeId: id,
          wallMs: clock.wallMs(),
          hlc: ZERO_VERSION,
          quarantined: false,
          commitCounter: 0,
          incarnation: NO_BYTES,
          placementVersion: 1,
          gossipUpdates: gossip?.handlePing(request) ?? [],
        }),
    );
  }

  callRpc(kind: string, request: object, deadlineMs: number): Promise<never> {
    const leftMs = deadlineMs - this.owner.clock.monotonicMs();
    const reply = async ({ gossip, clock }: Host): Promise<object> => {
      if (gossip === undefined) return NOT_CONNECTED;
      if (kind === 'members') return { kind: 'reply', members: gossip.updates };
      const { target } = request as { readonly target: string };
      return {
        kind: 'reply',
        reached: await gossip.probeOnBehalf(target, clock.monotonicMs() + leftMs),
      };
    };
    return this.#call(40, deadlineMs, reply) as Promise<never>;
  }

  apply(): void {
    throw new Error('gossip writes nothing');
  }

  prepare(): void {
    throw new Error('gossip promises nothing');
  }

  read(): void {
    throw new Error('gossip reads nothing');
  }

  scan(): Promise<never> {
    throw new Error('gossip scans nothing');
  }

  #call<T extends object>(
    bytes: number,
    deadlineMs: number,
    serve: (host: Host) => Promise<T>,
  ): Promise<T | ReplicaFailure> {
    const { net, owner, process, nodeId } = this;
    const host = net.at(this.address);
    if (!this.connected || host === undefined) return Promise.resolve(NOT_CONNECTED);
    const server = host.process as SimProcess;
    return new Promise((resolve) => {
      const late = process.post(deadlineMs - owner.clock.monotonicMs(), () => resolve(NO_ANSWER));
      net.cost.messages++;
      net.cost.bytes += bytes;
      if (net.loses(owner.id, nodeId)) return;
      const carryBack = (answer: T): void => {
        net.cost.messages++;
        net.cost.bytes +=
          'gossipUpdates' in answer ? bytesOf(answer.gossipUpdates as readonly GossipUpdate[]) : 40;
        if (net.loses(nodeId, owner.id)) return;
        process.post(ONE_WAY_MS, () => {
          late.action = undefined;
          resolve(answer);
        });
      };
      server.post(ONE_WAY_MS, () => {
        void serve(host).then(carryBack);
      });
    });
  }
}

const NO_BYTES = new Uint8Array(0);

/** Approximate size on the wire. */
function bytesOf(gossipUpdates: readonly GossipUpdate[]): number {
  let bytes = 24;
  for (const { nodeId, address } of gossipUpdates) bytes += nodeId.length + address.length + 14;
  return bytes;
}

function memberOf(id: string, place: number): Member {
  return { id, address: `${id}.${place}:7101`, zone: 'a' };
}

function failure(kind: 'unreachable' | 'failed', message: string): ReplicaFailure {
  return { kind, code: kind === 'failed' ? 'TIMED_OUT' : 'UNAVAILABLE', message };
}
