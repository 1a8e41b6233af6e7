import { appendFileSync, mkdirSync } from 'node:fs';
import { resolve } from 'node:path';
import { Problem } from '../../../cluster/problem.js';
import { logFile } from '../../../cluster/state/layout.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { startHaproxy } from '../hosts/balancers.js';
import { addNodes, issueIdentities, PORT, type HostedNode } from '../hosts/cluster.js';
import type { Host } from '../hosts/host.js';
import { Network, type EndFault } from '../hosts/network.js';
import type { Program } from '../hosts/program.js';
import {
  clientIdentity,
  faultsOf,
  prepareDisks,
  type ChaosCluster,
  type ChaosClusterOptions,
  type Faults,
} from './cluster.js';
import { DISK_FAULTS, NODE_FAULTS, type Begin, type Victims } from './faults.js';
import { SocketCount } from './socket-count.js';

const LOSS_PERCENT = [1, 5, 20];
const READY_WITHIN_MS = 60_000;

const NETWORK_FAULTS: Record<string, Begin<HostedCluster>> = {
  /** Unlike a partition, it cuts off the clients too. */
  'silent host': async (cluster, stream) => {
    const { id, host } = stream.pick(cluster.nodes);
    return { what: `${id} is silent`, end: await cluster.trackFault(cluster.network.cut(host)) };
  },

  'lost packets': async (cluster, stream) => {
    const [host, percent] = [stream.pick(cluster.hosts), stream.pick(LOSS_PERCENT)];
    const end = await cluster.trackFault(cluster.network.lose(host, percent));
    return { what: `${host.name} loses ${percent} % of its packets`, end };
  },

  'changed address': async (cluster, stream) => {
    const host = stream.pick(cluster.hosts);
    await cluster.network.move(host);
    return { what: `${host.name} has moved to ${host.address}`, end: async () => {} };
  },

  'forgotten connections': async (cluster, stream) => {
    const host = stream.pick(cluster.hosts);
    await cluster.network.forgetConnections(host);
    return { what: `the connections of ${host.name} are forgotten`, end: async () => {} };
  },

  'only the balancer': async (cluster) => {
    const hosts = cluster.nodes.map(({ host }) => host);
    const end = await cluster.trackFault(cluster.network.cut(cluster.clients, hosts));
    return { what: 'the clients reach only the balancer', end };
  },
};

/** Three nodes, haproxy and the clients of this process, each on a host of its own. */
export class HostedCluster implements ChaosCluster {
  readonly members;
  readonly ids;
  readonly endpoints;
  readonly entrances;
  readonly maxSkewMs;
  readonly disks;
  readonly faults: Faults;
  readonly hosts: readonly Host[];
  readonly #conditions = new Map<string, 'running' | 'paused' | 'killed'>();
  readonly #started: { readonly id: string; readonly program: Program }[] = [];
  readonly #faultEnders = new Set<EndFault>();
  /**
   * Each node's address on a link that no fault affects. Clock skews are set through it, because
   * after a lost response the test would not know a node's skew.
   */
  readonly #controlAddresses = new Map<string, string>();
  readonly #sockets: SocketCount;

  private constructor(
    chaosOptions: ChaosClusterOptions,
    readonly network: Network,
    readonly nodes: readonly HostedNode[],
    readonly clients: Host,
    balancer: Host,
    private readonly folder: string,
  ) {
    this.members = nodes.map(({ id }, index) => ({ id, zone: `z${index + 1}` }));
    this.ids = nodes.map(({ id }) => id);
    this.endpoints = nodes.map(({ endpoint }) => endpoint);
    this.entrances = [this.endpoints, [`${balancer.name}:${PORT}`], [`nodes:${PORT}`]];
    this.maxSkewMs = chaosOptions.maxSkewMs;
    this.hosts = [...nodes.map(({ host }) => host), clients, balancer];
    const { disks, env } = prepareDisks(chaosOptions, folder, this.ids);
    this.disks = disks;
    for (const node of nodes) Object.assign(node.env, env, { QUORATE_UNSAFE_FAULTS: 'true' });
    const kinds = { ...NODE_FAULTS, ...NETWORK_FAULTS, ...(chaosOptions.disks && DISK_FAULTS) };
    this.faults = faultsOf<HostedCluster>(this, kinds);
    this.#sockets = new SocketCount(
      clients,
      nodes.map(({ host }) => host),
    );
  }

  /** `clients`: the host of this process. */
  static async start(chaosOptions: ChaosClusterOptions, clients: Host): Promise<HostedCluster> {
    const network = await Network.create();
    try {
      const folder =
        chaosOptions.folder === undefined ? network.folder : resolve(chaosOptions.folder);
      mkdirSync(folder, { recursive: true });
      const nodes = await addNodes(network, folder);
      const balancer = await network.add('balancer');
      await network.plug(clients);
      const cluster = new HostedCluster(chaosOptions, network, nodes, clients, balancer, folder);
      process.env['QUORATE_IDENTITY'] = chaosOptions.tls
        ? await issueIdentities(nodes, folder)
        : '';
      for (const { id, host } of nodes)
        cluster.#controlAddresses.set(id, await network.cable(clients, host));
      await cluster.up();
      await startHaproxy(network, balancer);
      cluster.#sockets.begin();
      return cluster;
    } catch (error) {
      await network[Symbol.asyncDispose]();
      throw error;
    }
  }

  conditionOf(id: string): ReturnType<Victims['conditionOf']> {
    const condition = this.#conditions.get(id) ?? 'killed';
    return condition === 'killed' || this.#node(id).program?.isRunning ? condition : 'died';
  }

  logOf(id: string): string {
    return this.#started.flatMap((run) => (run.id === id ? run.program.output : [])).join('\n');
  }

  async isListening(id: string): Promise<boolean> {
    return this.#node(id).isListening;
  }

  async kill(ids: readonly string[]): Promise<void> {
    for (const id of ids) this.#conditions.set(id, 'killed');
    await Promise.all(ids.map((id) => this.#node(id).stop('SIGKILL')));
  }

  async start(ids: readonly string[]): Promise<void> {
    for (const id of ids) {
      const program = this.#node(id).start();
      this.#conditions.set(id, 'running');
      this.#started.push({ id, program });
      void program.ended.then(() => appendFileSync(logFile(this.folder, id), program.output));
    }
  }

  pause(id: string): void {
    this.#node(id).program?.signal('SIGSTOP');
    this.#conditions.set(id, 'paused');
  }

  resume(id: string): void {
    this.#node(id).program?.signal('SIGCONT');
    this.#conditions.set(id, 'running');
  }

  partition(id: string, from: readonly string[], oneWay: boolean): Promise<EndFault> {
    const { host } = this.#node(id);
    const others = from.map((other) => this.#node(other).host);
    return this.trackFault(
      oneWay ? this.network.deafen(host, others) : this.network.cut(host, others),
    );
  }

  delay(id: string, delayMs: number): Promise<EndFault> {
    return this.trackFault(this.network.delay(this.#node(id).host, delayMs));
  }

  /**
   * Remembers a network fault so that `heal` can end it. Returns a function that ends only this
   * fault.
   */
  async trackFault(fault: Promise<EndFault>): Promise<EndFault> {
    const endFault = await fault;
    this.#faultEnders.add(endFault);
    return async () => {
      if (this.#faultEnders.delete(endFault)) await endFault();
    };
  }

  async heal(): Promise<void> {
    for (const endFault of this.#faultEnders) await endFault();
    this.#faultEnders.clear();
  }

  async skew(id: string, skewMs: number): Promise<void> {
    const options = { timeoutMs: 5_000, identity: clientIdentity() };
    const client = openUnaryClient(`${this.#controlAddresses.get(id)}:${PORT}`, options);
    try {
      await client.setFaults({ ...(await client.getFaults()), skewMs });
    } finally {
      client.close();
    }
  }

  async up(): Promise<void> {
    await this.start(this.ids.filter((id) => !this.#node(id).program?.isRunning));
    for (const node of this.nodes) {
      await node.ready(READY_WITHIN_MS).catch((error: unknown) => {
        throw new Problem(String(error));
      });
    }
  }

  judgeSockets(connections: number): Promise<string> {
    return this.#sockets.judge(connections);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#sockets.end();
    await this.kill(this.ids);
    await this.network[Symbol.asyncDispose]();
  }

  #node(id: string): HostedNode {
    return this.nodes[this.ids.indexOf(id)] as HostedNode;
  }
}
