import { spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface, type Interface } from 'node:readline';
import { fileURLToPath } from 'node:url';
import { eventually } from '../../support/eventually.js';
import { freePorts } from '../../support/ports.js';
import { documentsOf } from './documents.js';
import type { Launched, Processes } from './processes.js';
import type { Data, Seen, Store, Task } from './task.js';

const DRIVER = fileURLToPath(
  new URL('../../../../test/bench/speed/etcd-driver.go', import.meta.url),
);
export const GOPATH = [process.env['GOPATH'], '/usr/share/gocode'].filter(Boolean).join(':');
const NODES = [0, 1, 2];

export const HOW_TO_GET_ETCD =
  'etcd is left out. On Debian: apt-get install etcd-server golang-go golang-etcd-server-dev';

/** Undefined if etcd is missing, or Go, or the sources of etcd's client. */
export function etcdVersion(): string | undefined {
  if (!GOPATH.split(':').some((root) => existsSync(join(root, 'src/go.etcd.io/etcd/clientv3'))))
    return undefined;
  if (spawnSync('go', ['version']).status !== 0) return undefined;
  const { status, stdout } = spawnSync('etcd', ['--version'], { encoding: 'utf8' });
  return status === 0 ? /etcd Version: (\S+)/.exec(stdout)?.[1] : undefined;
}

/** One caller, who repeats an operation until it succeeds, and then begins the next. */
export interface Steady {
  /** A get is linearizable. It needs a put before it. */
  readonly operation: 'put' | 'get' | 'cas' | 'transaction' | 'get-and-cas' | 'put-and-get';
  /** How many keys it draws from. Default: 1. */
  readonly keys?: number;
  readonly durationMs: number;
  /** The deadline of one attempt. etcd's client has none of its own, and would wait forever. */
  readonly attemptMs: number;
  /** Between two attempts. Default: 1. */
  readonly pauseMs?: number;
  /** The nodes that the client knows, and takes turns to ask. Default: all. */
  readonly through?: readonly number[];
}

/**
 * Three nodes of etcd as processes of this machine, and etcd-driver.go as their client. Nodes are
 * numbered from 0. The driver does one thing at a time: await each call before the next.
 */
export class EtcdCluster implements Store {
  readonly name = 'etcd';
  readonly #nodes: Launched[] = [];
  readonly #driver: Launched;
  readonly #answers: Interface;

  private constructor(
    private readonly processes: Processes,
    private readonly folder: string,
    readonly urls: readonly string[],
    /** Where the other nodes reach each node. */
    private readonly peerUrls: readonly string[],
    private readonly script: string,
  ) {
    this.#driver = processes.launch('the driver of etcd', build(folder), urls.slice(0, 3), {
      stdio: 'pipe',
      // Less garbage collection in the client leaves more of the cores to etcd.
      env: { ...process.env, GOGC: '400' },
    });
    this.#answers = createInterface(this.#driver.child.stdout as NodeJS.ReadableStream);
  }

  /**
   * `script` is a shell script that runs its arguments, by which the nodes are started. `proxyFor`
   * returns the endpoint through which the other nodes reach a node.
   */
  static async start(
    processes: Processes,
    { script = 'exec "$@"' }: { readonly script?: string } = {},
    proxyFor = async (endpoint: string): Promise<string> => endpoint,
  ): Promise<EtcdCluster> {
    const urls = (await freePorts(2 * NODES.length)).map((port) => `http://127.0.0.1:${port}`);
    const folder = mkdtempSync(join(processes.folder, 'etcd-'));
    const peerUrls = await Promise.all(
      urls.slice(NODES.length).map(async (url) => `http://${await proxyFor(new URL(url).host)}`),
    );
    const cluster = new EtcdCluster(processes, folder, urls, peerUrls, script);
    for (const at of NODES) cluster.launch(at);
    await cluster.leader();
    return cluster;
  }

  get pids(): readonly number[] {
    return this.#nodes.map(({ pid }) => pid);
  }

  get clientPid(): number {
    return this.#driver.pid;
  }

  /** Waits until there is a leader, and returns its number. */
  async leader(): Promise<number> {
    let at = -1;
    await eventually('etcd has a leader', async () => {
      at = await this.#ask<number>({ operation: 'leader' });
      return at >= 0;
    });
    return at;
  }

  async load(data: Data, from: number): Promise<void> {
    const through = [await this.leader()];
    if (data.isJson === true) {
      const file = join(this.folder, 'documents');
      writeFileSync(file, Buffer.concat(documentsOf(data.valueBytes)));
      await this.#ask({ operation: 'documents', file });
    }
    await this.#ask({ operation: 'fill', ...data, from, inFlight: 16, through });
  }

  /** Asks the leader, which saves a hop. Any node answers a serializable read, so all are asked. */
  async run(task: Task, data: Data, durationMs: number): Promise<Seen> {
    const through = task.level === 'ONE' ? NODES : [await this.leader()];
    await this.#ask({ operation: 'shrink', through });
    return this.#ask({ ...task, ...data, durationMs, through });
  }

  /** Begins at once. `longestMs` is the longest time from a first attempt to the next success. */
  steady(caller: Steady): Promise<Seen & { readonly longestMs: number }> {
    const usual = { inFlight: 1, keys: 1, valueBytes: 256, pauseMs: 1, through: NODES };
    return this.#ask({ ...usual, ...caller });
  }

  /** Starts a node, on the data that it had. */
  launch(at: number): void {
    const settings = {
      name: `e${at}`,
      'data-dir': join(this.folder, `e${at}`),
      'listen-client-urls': this.urls[at],
      'advertise-client-urls': this.urls[at],
      'listen-peer-urls': this.urls[NODES.length + at],
      'initial-advertise-peer-urls': this.peerUrls[at],
      'initial-cluster': NODES.map((node) => `e${node}=${this.peerUrls[node]}`).join(','),
      // The largest quota that etcd's manual suggests, and its example of compaction: keep an hour.
      'quota-backend-bytes': 8 * 1024 ** 3,
      'auto-compaction-retention': 1,
      'experimental-backend-bbolt-freelist-type': 'map',
      logger: 'zap',
      'log-level': 'error',
    };
    const args = Object.entries(settings).map(([flag, value]) => `--${flag}=${value}`);
    const command = ['-c', this.script, 'sh', 'etcd', ...args];
    this.#nodes[at] = this.processes.launch(settings.name, 'sh', command, {
      stdio: ['ignore', 'ignore', 'pipe'],
    });
  }

  /** Ends a node. To pause one, send SIGSTOP to its entry of `pids`. */
  kill(at: number, signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    return this.processes.stop(this.#nodes[at] as Launched, signal);
  }

  async stop(): Promise<void> {
    const all = [this.#driver, ...this.#nodes];
    await Promise.all(all.map((each) => this.processes.stop(each, 'SIGKILL')));
    rmSync(this.folder, { recursive: true });
  }

  async #ask<Answer>(request: object): Promise<Answer> {
    this.#driver.child.stdin?.write(`${JSON.stringify(request)}\n`);
    const [line] = await Promise.race([once(this.#answers, 'line'), this.processes.broken]);
    return JSON.parse(line as string) as Answer;
  }
}

/** The first build takes about half a minute. Go's own cache makes later ones quick. */
function build(folder: string): string {
  const program = join(folder, 'driver');
  const { status, stderr } = spawnSync('go', ['build', '-ldflags=-s -w', '-o', program, DRIVER], {
    env: { ...process.env, GO111MODULE: 'off', GOPATH },
    encoding: 'utf8',
  });
  if (status !== 0) throw new Error(`the driver of etcd cannot be built: ${stderr}`);
  return program;
}
