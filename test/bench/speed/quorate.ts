import {
  copyFileSync,
  existsSync,
  linkSync,
  mkdirSync,
  readdirSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { sharedBytesCodec } from '../../../cli/commands/bench/bench-run.js';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { parseSetting } from '../../../src/node/settings.js';
import { connect, type Kv } from '../../../src/index.js';
import { kvctlOf } from '../../released/checkout.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { untilReady } from '../../support/readiness.js';
import type { Launched, Processes } from './processes.js';

const REBUILT_WITHIN_MS = 3_600_000;
const REBUILD_POLL_MS = 200;

export interface QuorateOptions {
  readonly size: number;
  /** Default: 3, or the size if that is smaller. */
  readonly replication?: number;
  readonly cells?: boolean;
  readonly keyGroups?: boolean;
  /** Where the nodes listen. Default: free ports. */
  readonly endpoints?: readonly string[];
  /** The zone of each node. Default: a zone for each. */
  readonly zones?: readonly string[];
  /** Further options of Node.js, for the node with this index. */
  readonly nodeOptions?: (at: number) => readonly string[];
  /** A built checkout, whose nodes and SDK are used in place of this build's. */
  readonly checkout?: string;
  /** A folder for the data that outlives the benchmark. The nodes go on with what it holds. */
  readonly keptIn?: string | undefined;
  /** The folder of a stopped cluster. The nodes start on a copy of it. */
  readonly copyOf?: string;
  /** Further environment variables of the nodes. */
  readonly env?: NodeJS.ProcessEnv;
  /** A shell script that runs its arguments, by which the nodes are started. */
  readonly script?: string;
  /** Whether nodes and client have identities. */
  readonly secure?: boolean;
}

/**
 * Nodes of Quorate as processes of this machine, as `kvctl serve` starts them, with an SDK
 * connected to them.
 */
export class QuorateCluster {
  readonly #cluster: ProcessCluster;
  readonly #nodes: Launched[] = [];
  #kv: Kv<Uint8Array> | undefined;

  private constructor(
    private readonly processes: Processes,
    private readonly options: QuorateOptions,
    readonly endpoints: readonly string[],
    readonly folder: string,
  ) {
    const { size, replication = Math.min(3, size), checkout } = options;
    const flags = ['--cluster', 'speed', '--replication', `${replication}`, '--log-level', 'error'];
    if (options.cells) flags.push('--cells');
    if (options.keyGroups) flags.push('--key-groups');
    const program = checkout === undefined ? KVCTL : kvctlOf(checkout);
    this.#cluster = new ProcessCluster(endpoints, flags, program, folder, options.zones);
    for (const [at, node] of this.#cluster.nodes.entries()) {
      node.nodeOptions = options.nodeOptions?.(at) ?? [];
      node.env = options.env ?? {};
      node.clientIdentity = this.identityOf('admin');
      if (options.secure) node.args = [...node.args, '--identity', this.identityOf(node.id)];
    }
  }

  static async start(
    processes: Processes,
    name: string,
    options: QuorateOptions,
  ): Promise<QuorateCluster> {
    const folder = options.keptIn ?? join(processes.folder, name);
    const endpoints = options.endpoints ?? (await endpointsFor(options));
    if (options.copyOf !== undefined) copyData(options.copyOf, folder);
    const cluster = new QuorateCluster(processes, options, endpoints, folder);
    if (options.secure === true)
      await CaFolder.init(
        cluster.folder,
        'speed',
        parseSetting('members', cluster.#cluster.members, 'members'),
      );
    await Promise.all(endpoints.map((_, at) => cluster.#launch(at)));
    cluster.#kv = await cluster.connect();
    return cluster;
  }

  /** One more SDK, which the caller closes. */
  async connect(): Promise<Kv<Uint8Array>> {
    const { checkout } = this.options;
    const sdk =
      checkout === undefined
        ? { connect }
        : ((await import(join(checkout, 'dist/src/index.js'))) as { connect: typeof connect });
    const identity = this.identityOf('admin');
    return sdk.connect({ endpoints: this.endpoints, identity, codec: sharedBytesCodec });
  }

  get kv(): Kv<Uint8Array> {
    if (this.#kv === undefined) throw new Error('not connected');
    return this.#kv;
  }

  get pids(): readonly number[] {
    return this.#nodes.map(({ pid }) => pid);
  }

  /** The errors that the nodes have logged. */
  get log(): string {
    return this.#cluster.nodes.map(({ log }) => log).join('');
  }

  /** Restarts a node. Returns the milliseconds from its start until it is ready. */
  async restart(at: number, signal: NodeJS.Signals): Promise<number> {
    await this.processes.stop(this.#nodes[at] as Launched, signal);
    const startedMs = performance.now();
    await this.#launch(at);
    return performance.now() - startedMs;
  }

  /** Restarts a node without its data. Returns the time until it serves, and its keys by then. */
  async rebuild(at: number): Promise<{ keys: number; seconds: number }> {
    const node = this.#cluster.node(`n${at + 1}`);
    await this.kill(at);
    rmSync(join(this.folder, node.id), { recursive: true });
    const startedMs = performance.now();
    this.#nodes[at] = this.processes.adopt(node.id, node.launch(this.options.script));
    const isServing = async (): Promise<boolean> => {
      // Frequent status calls would slow the node down.
      await sleep(REBUILD_POLL_MS);
      return (await node.status().catch(() => undefined))?.state === 'serving';
    };
    await eventually(`${node.id} is rebuilt`, isServing, REBUILT_WITHIN_MS);
    const seconds = (performance.now() - startedMs) / 1_000;
    return { keys: (await node.status()).contents?.keys ?? 0, seconds };
  }

  kill(at: number): Promise<void> {
    return this.processes.stop(this.#nodes[at] as Launched, 'SIGKILL');
  }

  async stop(signal: NodeJS.Signals = 'SIGKILL'): Promise<void> {
    await this.#kv?.close();
    await Promise.all(this.#nodes.map((node) => this.processes.stop(node, signal)));
  }

  /** Empty without TLS. */
  identityOf(name: string): string {
    return this.options.secure === true ? join(this.folder, `${name}.pem`) : '';
  }

  /** Starts a node, and resolves when it serves and is connected to all the others. */
  #launch(at: number): Promise<void> {
    const node = this.#cluster.node(`n${at + 1}`);
    this.#nodes[at] = this.processes.adopt(node.id, node.launch(this.options.script));
    return untilReady([node], this.#cluster.nodes);
  }
}

/** LevelDB never changes a table, so copies can share their tables, and the page cache of those. */
function copyData(from: string, to: string): void {
  mkdirSync(to);
  for (const entry of readdirSync(from, { withFileTypes: true })) {
    const copyFile = entry.name.endsWith('.ldb') ? linkSync : copyFileSync;
    (entry.isDirectory() ? copyData : copyFile)(join(from, entry.name), join(to, entry.name));
  }
}

/** Nodes that start on a folder again get the addresses that they had. */
async function endpointsFor({ size, keptIn }: QuorateOptions): Promise<string[]> {
  const free = (await freePorts(size)).map((port) => `127.0.0.1:${port}`);
  if (keptIn === undefined) return free;
  const file = join(keptIn, 'endpoints');
  mkdirSync(keptIn, { recursive: true });
  if (!existsSync(file)) writeFileSync(file, free.join());
  return readFileSync(file, 'utf8').split(',');
}
