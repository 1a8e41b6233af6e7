import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { sharedBytesCodec } from '../../../cli/commands/bench/bench-run.js';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { parseSetting } from '../../../src/node/settings.js';
import { isListening } from '../../../cluster/node-process.js';
import { connect, type Kv } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { kvctlOf } from '../../released/checkout.js';
import { eventually } from '../../support/eventually.js';
import { KVCTL } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import type { Launched, Processes } from './processes.js';

const PROFILER = new URL('profile-on-signal.js', import.meta.url).href;
const READY_WITHIN_MS = 120_000;

export interface QuorateOptions {
  readonly size: number;
  /** Default: 3, or the size if that is smaller. */
  readonly replication?: number;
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
  /** Further environment variables of the nodes. */
  readonly env?: NodeJS.ProcessEnv;
  /** A shell script that runs its arguments, by which the nodes are started. */
  readonly script?: string;
  /** Whether nodes and client have identities. */
  readonly secure?: boolean;
  /**
   * Where a node writes its profiles; it takes one while it is told to (profiles.ts). Absent: it
   * takes none.
   */
  readonly profileFolder?: string | undefined;
}

/**
 * Nodes of Quorate as processes of this machine, as `kvctl serve` starts them, with an SDK
 * connected to them.
 */
export class QuorateCluster {
  readonly #nodes: Launched[] = [];
  #kv: Kv<Uint8Array> | undefined;

  private constructor(
    private readonly processes: Processes,
    private readonly options: QuorateOptions,
    readonly endpoints: readonly string[],
    readonly folder: string,
  ) {}

  static async start(
    processes: Processes,
    name: string,
    options: QuorateOptions,
  ): Promise<QuorateCluster> {
    const folder = options.keptIn ?? join(processes.folder, name);
    const endpoints = options.endpoints ?? (await endpointsFor(options));
    const cluster = new QuorateCluster(processes, options, endpoints, folder);
    if (options.secure === true)
      await CaFolder.init(
        cluster.folder,
        'speed',
        parseSetting('members', cluster.#members(), 'members'),
      );
    for (let at = 0; at < options.size; at++) cluster.#launch(at);
    await Promise.all(endpoints.map((_, at) => cluster.#ready(at)));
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

  /**
   * Ends a node and starts it again. How long it took from its start until it served with all
   * others, in ms.
   */
  async restart(at: number, signal: NodeJS.Signals): Promise<number> {
    await this.processes.stop(this.#nodes[at] as Launched, signal);
    const startedMs = performance.now();
    this.#launch(at);
    await this.#ready(at);
    return performance.now() - startedMs;
  }

  kill(at: number): Promise<void> {
    return this.processes.stop(this.#nodes[at] as Launched, 'SIGKILL');
  }

  async stop(): Promise<void> {
    await this.#kv?.close();
    await Promise.all(this.#nodes.map((node) => this.processes.stop(node, 'SIGKILL')));
  }

  /** Empty without TLS. */
  identityOf(name: string): string {
    return this.options.secure === true ? join(this.folder, `${name}.pem`) : '';
  }

  #members(): string[] {
    return this.endpoints.map(
      (endpoint, i) => `n${i + 1}=${endpoint}/${this.options.zones?.[i] ?? `z${i + 1}`}`,
    );
  }

  #launch(at: number): void {
    const id = `n${at + 1}`;
    const { profileFolder, checkout, secure } = this.options;
    const isProfiled = at === 0 && profileFolder !== undefined;
    const settings = {
      node: id,
      cluster: 'speed',
      members: this.#members().join(','),
      ...(secure === true && { identity: this.identityOf(id) }),
      replication: `${this.options.replication ?? Math.min(3, this.options.size)}`,
      data: join(this.folder, id),
      'log-level': 'error',
    };
    const flags = Object.entries(settings).flatMap(([flag, value]) => [`--${flag}`, value]);
    const program = checkout === undefined ? KVCTL : kvctlOf(checkout);
    const args = [
      ...(this.options.nodeOptions?.(at) ?? []),
      ...(isProfiled ? ['--import', PROFILER] : []),
      program,
      'serve',
      ...flags,
    ];
    const shell = ['-c', this.options.script ?? 'exec "$@"', 'sh', process.execPath];
    this.#nodes[at] = this.processes.launch(id, 'sh', [...shell, ...args], {
      stdio: ['ignore', 'ignore', 'pipe'],
      env: {
        ...process.env,
        ...this.options.env,
        ...(isProfiled && { QUORATE_PROFILE_FOLDER: profileFolder }),
      },
    });
  }

  /** Resolves when the node serves and hears every other. */
  async #ready(at: number): Promise<void> {
    // Connect the client only after that. After a failed attempt it would wait for a second.
    await eventually(
      `n${at + 1} listens`,
      () => isListening({ host: '127.0.0.1', port: Number(this.endpoints[at]?.split(':')[1]) }),
      READY_WITHIN_MS,
    );
    const identity =
      this.options.secure === true ? new IdentitySource(this.identityOf('admin')) : undefined;
    const client = openUnaryClient(this.endpoints[at] as string, { timeoutMs: 1_000, identity });
    const isReady = async () => {
      try {
        const { state, peers } = await client.status();
        return (
          state === 'serving' &&
          peers.length === this.options.size - 1 &&
          peers.every((peer) => peer.state === 'connected')
        );
      } catch {
        return false;
      }
    };
    try {
      await eventually(`n${at + 1} serves`, isReady, READY_WITHIN_MS);
    } finally {
      client.close();
    }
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
