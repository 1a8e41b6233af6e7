import { mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { bytesCodec, connect } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { eventually, freePorts, NodeProcess } from '../../support/processes.js';
import { FaultyDisk, faultyDisksIn } from './faulty-disk.js';

export interface DiskNode {
  readonly process: NodeProcess;
  readonly disk: FaultyDisk;
}

/** Real nodes with the least memory, each on a disk that can fail. */
export class DiskCluster implements AsyncDisposable {
  private constructor(
    private readonly root: string,
    private readonly script: string,
    readonly nodes: readonly [DiskNode, ...DiskNode[]],
  ) {}

  static async start(size: number, prepare?: (disk: FaultyDisk) => void): Promise<DiskCluster> {
    const root = realpathSync(mkdtempSync(join(tmpdir(), 'quorate-disk-')));
    const variables = Object.entries(faultyDisksIn(root)).map(
      ([name, value]) => `${name}='${value}'`,
    );
    const endpoints = (await freePorts(size)).map((port) => `127.0.0.1:${port}`);
    const members = endpoints.map((at, i) => `n${i + 1}=${at}`).join(',');
    const nodes = endpoints.map((endpoint, i) => {
      const [id, data] = [`n${i + 1}`, join(root, `n${i + 1}`)];
      const flags = { node: id, members, data, memory: '192MiB', replication: size };
      const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
      return { process: new NodeProcess(id, endpoint, args), disk: new FaultyDisk(data) };
    });
    const script = `ulimit -c 0; exec env ${variables.join(' ')} "$@"`;
    const cluster = new DiskCluster(root, script, nodes as [DiskNode]);
    for (const { disk } of nodes) prepare?.(disk);
    try {
      await cluster.start();
      return cluster;
    } catch (error) {
      await cluster[Symbol.asyncDispose]();
      throw error;
    }
  }

  get endpoints(): string[] {
    return this.nodes.map(({ process }) => process.endpoint);
  }

  connect(timeoutMs = 30_000) {
    return connect({
      endpoints: this.endpoints,
      codec: bytesCodec,
      timeoutMs,
      connectTimeoutMs: 30_000,
    });
  }

  launch({ process }: DiskNode, flags = ''): void {
    process.launch(`${this.script} ${flags}`);
  }

  /** Starts the nodes, and waits until they are in that state. */
  async start(nodes: readonly DiskNode[] = this.nodes, state = 'serving'): Promise<void> {
    for (const node of nodes) this.launch(node);
    await Promise.all(nodes.map((node) => this.until(node, state)));
  }

  /** Also turns the logs into tables. */
  async restart(nodes: readonly DiskNode[] = this.nodes, state = 'serving'): Promise<void> {
    await Promise.all(nodes.map(({ process }) => process.stop()));
    await this.start(nodes, state);
  }

  async until({ process }: DiskNode, state: string): Promise<void> {
    const client = openUnaryClient(process.endpoint, { timeoutMs: 5_000 });
    const isThere = () =>
      client.status().then(
        (report) => report.state === state,
        () => false,
      );
    await eventually(`${process.id} is ${state}`, isThere, 120_000)
      .catch((cause: unknown) => Promise.reject(new Error(`${String(cause)}\n${process.log}`)))
      .finally(() => client.close());
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.nodes.map(({ process }) => process.stop('SIGKILL')));
    rmSync(this.root, { recursive: true, force: true });
  }
}
