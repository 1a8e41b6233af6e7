import { mkdirSync } from 'node:fs';
import { join } from 'node:path';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import { eventually, freePorts, NodeProcess } from '../support/processes.js';
import { WireTap } from './wire-tap.js';

/**
 * Nodes of the release in `checkout`, as processes, each behind a tap that all others go through.
 */
export class ReleasedCluster implements AsyncDisposable {
  private constructor(
    readonly nodes: readonly NodeProcess[],
    readonly taps: readonly WireTap[],
    readonly members: string,
  ) {}

  /** Nodes n1, n2, ... in zones z1, z2, ... with data folders of those names under `folder`. */
  static async start(checkout: string, folder: string, size: number): Promise<ReleasedCluster> {
    mkdirSync(folder, { recursive: true });
    const ports = await freePorts(2 * size);
    const taps = ports.slice(size).map((port, i) => new WireTap(port, ports[i] as number));
    await Promise.all(taps.map((tap) => tap.open()));
    const members = ports
      .slice(size)
      .map((port, i) => `n${i + 1}=127.0.0.1:${port}/z${i + 1}`)
      .join(',');
    const kvctl = join(checkout, 'dist', 'cli', 'kvctl.js');
    const nodes = ports.slice(size).map((port, i) => {
      const id = `n${i + 1}`;
      const own = ['--node', id, '--members', members, '--data', join(folder, id)];
      const listen = [
        '--listen',
        `127.0.0.1:${ports[i]}`,
        '--unsafe-faults',
        '--log-format',
        'json',
      ];
      return new NodeProcess(id, `127.0.0.1:${port}`, [...own, ...listen], kvctl);
    });
    for (const node of nodes) node.launch();
    const cluster = new ReleasedCluster(nodes, taps, members);
    await cluster.serving();
    return cluster;
  }

  get endpoints(): string {
    return this.nodes.map(({ endpoint }) => endpoint).join(',');
  }

  node(id: string): NodeProcess {
    const node = this.nodes.find((each) => each.id === id);
    if (node === undefined) throw new Error(`no node ${id}`);
    return node;
  }

  async ask<T>(id: string, question: (client: UnaryClient) => Promise<T>): Promise<T> {
    const client = openUnaryClient(this.node(id).endpoint, { timeoutMs: 5_000 });
    try {
      return await question(client);
    } finally {
      client.close();
    }
  }

  /** Resolves when these nodes serve and hear each other. */
  async serving(ids: readonly string[] = this.nodes.map(({ id }) => id)): Promise<void> {
    for (const id of ids) {
      await eventually(
        `${id} serves\n${this.node(id).log}`,
        async () => {
          try {
            const { state, peers } = await this.ask(id, (client) => client.status());
            const connected = peers.filter((peer) => peer.state === 'connected').length;
            return state === 'serving' && connected >= ids.length - 1;
          } catch {
            return false;
          }
        },
        60_000,
      );
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop('SIGKILL')));
    for (const tap of this.taps) tap.close();
  }
}
