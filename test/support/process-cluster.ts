import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import type { UnaryClient } from '../../src/wire/client/unary-client.js';
import type { NodeStatusReport } from '../../src/wire/messages/reports.js';
import { keepLast, KVCTL } from './kvctl.js';
import { freePorts } from './ports.js';
import { untilReady } from './readiness.js';
import { removeTempFolder, tempFolder } from './temp-folder.js';
import { askAs } from './unary-calls.js';

/** A node in a process of its own. */
export class NodeProcess {
  log = '';
  /** The script of `sh` that starts the node. It must end by running `exec "$@"`, or a variant. */
  script = 'exec "$@"';
  /** The identity file with which `ask` and `status` connect, if the node uses TLS. */
  clientIdentity = '';
  /** Options of Node.js itself. */
  nodeOptions: readonly string[] = [];
  /** Environment variables, in addition to those of this process. */
  env: NodeJS.ProcessEnv = {};
  #child: ChildProcess | undefined;

  constructor(
    readonly id: string,
    readonly endpoint: string,
    /** The arguments of `kvctl serve`. A later option overrides an earlier one. */
    public args: readonly string[],
    /** The path of `kvctl.js`, which may be that of another release. */
    public program = KVCTL,
  ) {}

  get pid(): number {
    if (this.#child?.pid === undefined) throw new Error(`${this.id} does not run`);
    return this.#child.pid;
  }

  /** Whether the process has exited. False again once `ended` or `stop` has returned. */
  get hasExited(): boolean {
    return (this.#child?.exitCode ?? this.#child?.signalCode ?? null) !== null;
  }

  /** Starts the process, and does not wait for the node. */
  launch(script = this.script): ChildProcess {
    const command = [
      process.execPath,
      ...this.nodeOptions,
      this.program,
      'serve',
      ...keepLast(this.args),
    ];
    const child = spawn('sh', ['-c', script, 'sh', ...command], {
      stdio: ['ignore', 'ignore', 'pipe'],
      env: { ...process.env, ...this.env },
    });
    child.stderr.setEncoding('utf8').on('data', (text: string) => {
      this.log += text;
    });
    this.#child = child;
    return child;
  }

  /** Makes unary calls to the node, on a connection of their own. */
  ask<T>(calls: (client: UnaryClient) => Promise<T>): Promise<T> {
    return askAs(this.clientIdentity, this.endpoint, calls);
  }

  status(): Promise<NodeStatusReport> {
    return this.ask((client) => client.status());
  }

  initialize(): Promise<void> {
    return this.ask((client) => client.initialize());
  }

  /** Resolves with the exit code once the process has ended, or with null if a signal ended it. */
  async ended(): Promise<number | null> {
    const child = this.#child;
    if (child === undefined) return null;
    if (!this.hasExited) await once(child, 'exit');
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

/**
 * Nodes n1, n2, ... of the cluster `test` in zones z1, z2, ..., each in a process of its own. Their
 * data folders are named after them, and lie in `folder`.
 */
export class ProcessCluster implements AsyncDisposable {
  readonly nodes: readonly NodeProcess[];
  /** The value of `--members`. */
  readonly members: string;

  /** Unlike `create`, adds neither the cluster's name nor `--unsafe-faults` to `flags`. */
  constructor(
    readonly endpoints: readonly string[],
    flags: readonly string[],
    program: string,
    readonly folder = tempFolder(),
    zones: readonly string[] = endpoints.map((_, i) => `z${i + 1}`),
  ) {
    this.members = endpoints.map((endpoint, i) => `n${i + 1}=${endpoint}/${zones[i]}`).join();
    this.nodes = endpoints.map((endpoint, i) => {
      const id = `n${i + 1}`;
      const own = ['--node', id, '--members', this.members, '--data', join(this.folder, id)];
      return new NodeProcess(id, endpoint, [...own, ...flags], program);
    });
  }

  /** Starts a cluster, and waits until it is ready. `flags` are those of `kvctl serve`. */
  static async start(
    size: number,
    flags: readonly string[] = [],
    program = KVCTL,
  ): Promise<ProcessCluster> {
    return (await ProcessCluster.create(size, flags, program)).launch();
  }

  /** Like `start`, but lets the caller adjust the nodes before it calls `launch`. */
  static async create(
    size: number,
    flags: readonly string[] = [],
    program = KVCTL,
  ): Promise<ProcessCluster> {
    const endpoints = (await freePorts(size)).map((port) => `127.0.0.1:${port}`);
    return new ProcessCluster(
      endpoints,
      ['--cluster', 'test', '--unsafe-faults', ...flags],
      program,
    );
  }

  /** Starts all nodes, and waits until they are ready. Disposes of the cluster if that fails. */
  async launch(): Promise<this> {
    for (const node of this.nodes) node.launch();
    try {
      await this.ready();
      return this;
    } catch (error) {
      await this[Symbol.asyncDispose]();
      throw error;
    }
  }

  node(id = 'n1'): NodeProcess {
    const node = this.nodes.find((each) => each.id === id);
    if (node === undefined) throw new Error(`no node ${id}`);
    return node;
  }

  ready(): Promise<void> {
    return untilReady(this.nodes);
  }

  /** Stops those of these nodes that run, starts them, and waits until the cluster is ready. */
  async restart(nodes = this.nodes): Promise<void> {
    await Promise.all(nodes.map((node) => node.stop()));
    for (const node of nodes) node.launch();
    await this.ready();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.stop('SIGKILL')));
    removeTempFolder(this.folder);
  }
}
