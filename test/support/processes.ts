import { spawn, type ChildProcess } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type Server } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { openUnaryClient } from '../../src/wire/client/unary-client.js';
import { built } from './paths.js';

/** The kvctl of this build. */
export const KVCTL = built('cli/kvctl.js');
const START_WITHIN_MS = 45_000;
const POLL_MS = 25;

/**
 * The port of a node that is down must stay free. So these ports are below those of outgoing
 * connections, and up to four test files that run at once each have a range of their own.
 */
const PORTS = 3_000;
const FIRST_PORT = 20_000 + (Number(process.env['VITEST_POOL_ID'] ?? 0) % 4) * PORTS;

/**
 * Finds free ports on 127.0.0.1. All are kept open until the last one is found, so that they
 * differ.
 */
export async function freePorts(count: number): Promise<number[]> {
  const held = new Map<number, Server>();
  while (held.size < count) {
    const port = FIRST_PORT + randomInt(PORTS);
    const server = createServer();
    const isFree = await new Promise<boolean>((resolve, reject) => {
      server.once('error', (error: NodeJS.ErrnoException) => {
        if (error.code === 'EADDRINUSE') resolve(false);
        else reject(error);
      });
      server.listen(port, '127.0.0.1', () => resolve(true));
    });
    if (isFree) held.set(port, server);
  }
  await Promise.all([...held.values()].map(closed));
  return [...held.keys()];
}

async function closed(server: Server): Promise<void> {
  server.close();
  await once(server, 'close');
}

/** Polls until `holds` returns true. Fails with `what` after `withinMs`. */
export async function eventually(
  what: string,
  holds: () => boolean | Promise<boolean>,
  withinMs = START_WITHIN_MS,
): Promise<void> {
  const deadline = performance.now() + withinMs;
  while (!(await holds())) {
    if (performance.now() > deadline) throw new Error(`not within ${withinMs} ms: ${what}`);
    await new Promise((resolve) => {
      setTimeout(resolve, POLL_MS);
    });
  }
}

/** A node in a process of its own. */
export class NodeProcess {
  log = '';
  #child: ChildProcess | undefined;

  constructor(
    readonly id: string,
    readonly endpoint: string,
    private readonly args: readonly string[],
    /** Path of `kvctl.js`, which may be that of another release. */
    public program = KVCTL,
  ) {}

  get pid(): number {
    if (this.#child?.pid === undefined) throw new Error(`${this.id} does not run`);
    return this.#child.pid;
  }

  /**
   * Starts the node. `script` runs before in `sh`, and must end with `exec "$@"`, the node's
   * command.
   */
  launch(script = 'exec "$@"'): void {
    const command = [process.execPath, this.program, 'serve', ...this.args];
    const child = spawn('sh', ['-c', script, 'sh', ...command], {
      stdio: ['ignore', 'ignore', 'pipe'],
    });
    child.stderr.setEncoding('utf8').on('data', (text: string) => {
      this.log += text;
    });
    this.#child = child;
  }

  /** Resolves with the exit code once the process has ended, or with null if a signal ended it. */
  async ended(): Promise<number | null> {
    const child = this.#child;
    if (child === undefined) return null;
    if (child.exitCode === null && child.signalCode === null) await once(child, 'exit');
    this.#child = undefined;
    return child.exitCode;
  }

  async stop(signal: NodeJS.Signals = 'SIGTERM'): Promise<number | null> {
    this.#child?.kill(signal);
    return this.ended();
  }

  /** Closes the pipe that reads the log. */
  stopReading(): void {
    this.#child?.stderr?.destroy();
  }

  signal(signal: NodeJS.Signals): void {
    process.kill(this.pid, signal);
  }
}

export class ProcessCluster implements AsyncDisposable {
  readonly endpoints: readonly string[];

  private constructor(
    readonly folder: string,
    readonly nodes: readonly NodeProcess[],
    readonly members: string,
  ) {
    this.endpoints = nodes.map(({ endpoint }) => endpoint);
  }

  /** Starts nodes n1, n2, ... in zones z1, z2, ..., and waits until all are connected. */
  static async start(
    size: number,
    extra: readonly string[] = [],
    program = KVCTL,
  ): Promise<ProcessCluster> {
    const folder = mkdtempSync(join(tmpdir(), 'quorate-test-'));
    const ports = await freePorts(size);
    const endpoints = ports.map((port) => `127.0.0.1:${port}`);
    const members = endpoints.map((at, i) => `n${i + 1}=${at}/z${i + 1}`).join(',');
    const nodes = endpoints.map((endpoint, i) => {
      const id = `n${i + 1}`;
      const own = ['--node', id, '--members', members, '--data', join(folder, id)];
      const args = [...own, '--cluster', 'test', '--unsafe-faults', ...extra];
      return new NodeProcess(id, endpoint, args, program);
    });
    const cluster = new ProcessCluster(folder, nodes, members);
    for (const node of nodes) node.launch();
    try {
      await cluster.connected();
    } catch (error) {
      await cluster[Symbol.asyncDispose]();
      throw error;
    }
    return cluster;
  }

  node(id: string): NodeProcess {
    const node = this.nodes.find((each) => each.id === id);
    if (node === undefined) throw new Error(`no node ${id}`);
    return node;
  }

  /** Waits until every node is connected to all others, and a new cluster has finalized itself. */
  async connected(): Promise<void> {
    await Promise.all(
      this.nodes.map(async (node) => {
        const client = openUnaryClient(node.endpoint, { timeoutMs: 1_000 });
        try {
          await eventually(`${node.id} connected to its peers\n${node.log}`, async () => {
            try {
              const { peers, reason } = await client.status();
              return (
                !reason.includes('is enabling its features') &&
                peers.length === this.nodes.length - 1 &&
                peers.every((p) => p.state === 'connected')
              );
            } catch {
              return false;
            }
          });
        } finally {
          client.close();
        }
      }),
    );
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop('SIGKILL')));
    rmSync(this.folder, { recursive: true, force: true });
  }
}
