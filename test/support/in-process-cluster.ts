import { mkdirSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { loadConfig } from '../../cli/commands/serve/config.js';
import type { Settings } from '../../cli/options/settings.js';
import { systemClock } from '../../src/io/ports/clock.js';
import { runMemoryNode, runNode, type RunningNode } from '../../src/node/run-node.js';
import type { SettingName } from '../../src/node/settings.js';
import { InjectedFaults } from '../../src/wire/links/link-faults.js';
import type { FaultSettings, NodeStatusReport } from '../../src/wire/messages/reports.js';
import { CONNECTION_LIMITS, type ConnectionLimits } from '../../src/wire/tls/connection-limits.js';
import { TestCa } from './identities.js';
import { MemoryDisk } from './memory-disk.js';
import { freePorts } from './ports.js';
import { untilReady } from './readiness.js';
import { removeTempFolder, tempFolder } from './temp-folder.js';
import { askAs, settingsFor } from './unary-calls.js';

/** Flags of `kvctl serve`, by their names without the leading dashes. */
type Flags = Readonly<Partial<Record<SettingName, unknown>>>;

interface ClusterOptions {
  /** Gives each node an identity file from the cluster's `ca`. */
  readonly tls?: boolean;
  /** Replaces LevelDB with each node's `disk`, and allows `inject`. Nodes are small and quick. */
  readonly inMemory?: boolean;
  readonly limits?: Partial<ConnectionLimits>;
  /** The zone of each node. Default: z1, z2, ... */
  readonly zones?: readonly string[];
  /** For the first start of each node. Later starts take their own. */
  readonly flags?: Flags;
}

const IN_MEMORY_FLAGS = { 'grace-ms': 0, 'max-drift-ms': 500, 'unsafe-faults': true };
const IN_MEMORY_GOSSIP_MS = 500;

/** A node in this process, with real sockets and real time. */
export class InProcessNode {
  /** Used only with the option `inMemory`. */
  readonly disk = new MemoryDisk();
  readonly #faults = new InjectedFaults();
  #running: RunningNode | undefined;
  #identityFile = '';

  constructor(
    readonly id: string,
    readonly endpoint: string,
    private readonly ownFlags: Flags,
    private readonly options: ClusterOptions,
    private readonly logLines: string[],
  ) {}

  /** Stops the node if it runs, and starts it. Resolves when it listens. */
  async start(flags: Flags = {}): Promise<void> {
    await this.stop();
    const { inMemory = false, limits } = this.options;
    this.#identityFile = (flags.identity ?? this.ownFlags.identity) as string;
    const config = loadConfig({
      flags: { ...this.ownFlags, ...(inMemory && IN_MEMORY_FLAGS), ...flags },
      environment: {},
      file: undefined,
      isTerminal: false,
    });
    // The node measures the free space of this folder, but creates it only for LevelDB.
    if (inMemory) mkdirSync(config.data, { recursive: true });
    const overrides = inMemory && {
      timing: { ...config.timing, gossipMs: IN_MEMORY_GOSSIP_MS },
      memory: undefined,
    };
    const write = (fields: object, message: string): void =>
      void this.logLines.push(JSON.stringify({ node: this.id, ...fields, message }));
    const options = {
      ...config,
      connectionLimits: { ...CONNECTION_LIMITS, ...limits },
      ...overrides,
    };
    const log = { debug: write, info: write, warn: write, error: write };
    const ports = { clock: systemClock, opener: this.disk.opener(), faults: this.#faults };
    this.#running = await (inMemory ? runMemoryNode(options, ports, log) : runNode(options, log));
  }

  async status(): Promise<NodeStatusReport> {
    if (this.#running === undefined) throw new Error(`${this.id} was never started`);
    return this.#running.status();
  }

  /** Calls `Cluster.Init` with the node's own identity, which has the rights of an admin. */
  initialize(): Promise<void> {
    return askAs(this.#identityFile, this.endpoint, (client) => client.initialize());
  }

  /** Works only with the option `inMemory`. */
  inject(faults: Partial<FaultSettings>): void {
    this.#faults.settings = { ...this.#faults.settings, ...faults };
  }

  async stop(): Promise<void> {
    await this.#running?.stop();
  }
}

/**
 * Nodes n1, n2, ... of the cluster `test` in zones z1, z2, ..., all in this process. Their data
 * folders are named after them, and lie in `folder`.
 */
export class InProcessCluster implements AsyncDisposable {
  readonly folder = tempFolder();
  /** The logs of all nodes, as lines of JSON. */
  readonly log: string[] = [];
  readonly nodes: readonly InProcessNode[];
  readonly settings: Settings;

  private constructor(
    readonly endpoints: readonly string[],
    readonly ca: TestCa,
    options: ClusterOptions,
  ) {
    const members = endpoints.map(
      (endpoint, i) => `n${i + 1}=${endpoint}/${options.zones?.[i] ?? `z${i + 1}`}`,
    );
    this.nodes = endpoints.map((endpoint, i) => {
      const node = `n${i + 1}`;
      const identity = options.tls ? this.fileOf(node) : '';
      const flags = { cluster: 'test', node, members, data: join(this.folder, node), identity };
      return new InProcessNode(node, endpoint, flags, options, this.log);
    });
    this.settings = settingsFor(endpoints);
  }

  /** Starts a cluster, and waits until it is ready. */
  static async start(size: number, options: ClusterOptions = {}): Promise<InProcessCluster> {
    const cluster = await InProcessCluster.create(size, options);
    try {
      for (const node of cluster.nodes) await node.start(options.flags);
      await cluster.ready();
      return cluster;
    } catch (error) {
      await cluster[Symbol.asyncDispose]();
      throw error;
    }
  }

  /** Like `start`, but lets the caller fill the data folders and start the nodes. */
  static async create(size: number, options: ClusterOptions = {}): Promise<InProcessCluster> {
    const endpoints = (await freePorts(size)).map((port) => `127.0.0.1:${port}`);
    const cluster = new InProcessCluster(endpoints, await TestCa.create(), options);
    if (options.tls) {
      for (const { id } of cluster.nodes) cluster.write(id, await cluster.ca.identity('node', id));
    }
    return cluster;
  }

  node(id = 'n1'): InProcessNode {
    const node = this.nodes.find((each) => each.id === id);
    if (node === undefined) throw new Error(`no node ${id}`);
    return node;
  }

  ready(): Promise<void> {
    return untilReady(this.nodes);
  }

  /** The path of the identity file with this name. */
  fileOf(name: string): string {
    return join(this.folder, `${name}.pem`);
  }

  /** Replaces an identity file by one rename. Returns its path. */
  write(name: string, text: string): string {
    writeFileSync(join(this.folder, 'next'), text, { mode: 0o600 });
    renameSync(join(this.folder, 'next'), this.fileOf(name));
    return this.fileOf(name);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const { disk } of this.nodes) disk.isHung = false;
    await Promise.all(this.nodes.map((node) => node.stop()));
    removeTempFolder(this.folder);
  }
}
