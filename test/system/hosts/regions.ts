import { join } from 'node:path';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { eventually } from '../../support/eventually.js';
import { built } from '../../support/paths.js';
import { HostedNode } from './cluster.js';
import type { Host } from './host.js';
import type { EndFault, Network } from './network.js';
import type { Program } from './program.js';

const LOAD_MAIN = built('test/system/hosts/region-load-main.js');
export const ROUND_TRIP_MS = 80;

export interface LoadOptions {
  readonly consistency: Consistency;
  /** How many keys to write and read. Default: it goes on until it is asked for its result. */
  readonly keys?: number;
  readonly pauseMs?: number;
  readonly zone?: string;
}

/** The milliseconds that each successful request took, and the errors of the others. */
export type LoadResult = Record<'put' | 'get' | 'scan', number[]> & { readonly failures: string[] };

/** Three nodes, and a host for applications. */
class Region {
  private constructor(
    readonly zone: string,
    readonly nodes: readonly HostedNode[],
    private readonly application: Host,
  ) {}

  static async create(network: Network, zone: string): Promise<Region> {
    const nodes: HostedNode[] = [];
    for (const id of [1, 2, 3].map((number) => `${zone}${number}`))
      nodes.push(new HostedNode(await network.add(id), join(network.folder, id), {}));
    return new Region(zone, nodes, await network.add(`${zone}-app`));
  }

  get hosts(): Host[] {
    return [...this.nodes.map(({ host }) => host), this.application];
  }

  get #endpoints(): string {
    return this.nodes.map(({ endpoint }) => endpoint).join();
  }

  kvctl(...args: string[]): Program {
    return this.application.startKvctl(...args, '--endpoints', this.#endpoints);
  }

  /** Resolves once the application has connected, with a function that waits for its result. */
  async startLoad(options: LoadOptions): Promise<() => Promise<LoadResult>> {
    const settings = JSON.stringify({ ...options, zone: this.zone, endpoints: this.#endpoints });
    const program = await this.application
      .start([process.execPath, LOAD_MAIN, settings])
      .says('connected');
    return async () => JSON.parse(await program.result()) as LoadResult;
  }

  async runLoad(consistency: Consistency, keys: number): Promise<LoadResult> {
    const finish = await this.startLoad({ consistency, keys });
    return finish();
  }
}

/** A cluster of two regions that are {@link ROUND_TRIP_MS} apart. */
export class TwoRegions {
  readonly nodes: readonly HostedNode[];

  private constructor(
    private readonly network: Network,
    readonly east: Region,
    readonly west: Region,
  ) {
    this.nodes = [...east.nodes, ...west.nodes];
  }

  static async start(network: Network, replication = 6): Promise<TwoRegions> {
    const east = await Region.create(network, 'east');
    const west = await Region.create(network, 'west');
    for (const host of east.hosts) await network.delay(host, ROUND_TRIP_MS, west.hosts);
    const members = [east, west].flatMap(({ nodes, zone }) =>
      nodes.map(({ id, endpoint }) => `${id}=${endpoint}/${zone}`),
    );
    const cluster = new TwoRegions(network, east, west);
    for (const node of cluster.nodes) {
      node.env['QUORATE_MEMBERS'] = members.join();
      node.env['QUORATE_REPLICATION'] = String(replication);
      node.start();
    }
    for (const node of cluster.nodes) await node.ready();
    await eventually('the new cluster has finalized itself', () =>
      cluster.nodes.some(({ program }) => program?.output.includes('cluster.finalized')),
    );
    await cluster.untilConnected();
    return cluster;
  }

  /** Silently drops all packets between the regions. */
  async cut(): Promise<EndFault> {
    const faultEnders: EndFault[] = [];
    for (const host of this.east.hosts)
      faultEnders.push(await this.network.cut(host, this.west.hosts));
    return async () => {
      for (const endFault of faultEnders) await endFault();
    };
  }

  /** Waits until each node is connected to exactly this many others. */
  async untilConnected(peers = this.nodes.length - 1): Promise<void> {
    for (const node of this.nodes)
      await eventually(
        `${node.id} has ${peers} peers`,
        async () => (await node.metric('quorate_peer_connected')) === peers,
      );
  }

  /** Waits until all replicas are equal, and repairs nothing. Returns how long that took. */
  async untilConverged(): Promise<number> {
    const startedMs = performance.now();
    for (const node of this.nodes)
      await eventually(
        `${node.id} has delivered its hints`,
        async () => (await node.metric('quorate_hints_owed')) === 0,
      );
    let tookMs = 0;
    await eventually('all replicas are equal', async () => {
      tookMs = performance.now() - startedMs;
      return (await this.east.kvctl('verify').ended) === 0;
    });
    return tookMs;
  }
}
