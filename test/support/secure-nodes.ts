import { mkdtempSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { loadConfig } from '../../cli/serve/config.js';
import { runNode, type RunningNode } from '../../src/node/run-node.js';
import { openUnaryClient, type UnaryClient } from '../../src/wire/client/unary-client.js';
import { CONNECTION_LIMITS, type ConnectionLimits } from '../../src/wire/tls/connection-limits.js';
import { IdentitySource } from '../../src/wire/tls/identity-source.js';
import { eventually, freePorts } from './processes.js';
import { TestCa } from './identities.js';

type Flags = Readonly<Record<string, unknown>>;

/** Nodes n1, n2, ... of the cluster `test` in this process, each with an identity file. */
export class SecureNodes implements AsyncDisposable {
  readonly folder = mkdtempSync(join(tmpdir(), 'quorate-tls-'));
  /** The logs of all nodes, as lines of JSON. */
  readonly log: string[] = [];
  readonly ids: readonly string[];
  readonly #running = new Map<string, RunningNode>();

  private constructor(
    readonly ca: TestCa,
    readonly endpoints: readonly string[],
    private readonly limits: Partial<ConnectionLimits>,
  ) {
    this.ids = endpoints.map((_, at) => `n${at + 1}`);
  }

  /** `flags` are those of `kvctl serve`. Resolves when all nodes serve clients. */
  static async start(
    size: number,
    flags: Flags = {},
    limits: Partial<ConnectionLimits> = {},
  ): Promise<SecureNodes> {
    const endpoints = (await freePorts(size)).map((port) => `127.0.0.1:${port}`);
    const nodes = new SecureNodes(await TestCa.create(), endpoints, limits);
    for (const id of nodes.ids) nodes.write(id, await nodes.ca.identity('node', id));
    await Promise.all(nodes.ids.map((id) => nodes.restart(id, flags)));
    await nodes.serving();
    return nodes;
  }

  node(id = 'n1'): RunningNode {
    return this.#running.get(id) as RunningNode;
  }

  fileOf(name: string): string {
    return join(this.folder, `${name}.pem`);
  }

  /** Replaces an identity file by one rename. Returns its path. */
  write(name: string, text: string): string {
    writeFileSync(join(this.folder, 'next'), text, { mode: 0o600 });
    renameSync(join(this.folder, 'next'), this.fileOf(name));
    return this.fileOf(name);
  }

  async restart(node: string, flags: Flags = {}): Promise<void> {
    await this.#running.get(node)?.stop();
    const members = this.ids.map((id, at) => `${id}=${this.endpoints[at]}`);
    const own = {
      cluster: 'test',
      node,
      members,
      data: join(this.folder, node),
      identity: this.fileOf(node),
    };
    const config = loadConfig({
      flags: { ...own, ...flags },
      environment: {},
      file: undefined,
      isTerminal: false,
    });
    const write = (fields: object, message: string): void =>
      void this.log.push(JSON.stringify({ node, ...fields, message }));
    const log = { debug: write, info: write, warn: write, error: write };
    const connectionLimits = { ...CONNECTION_LIMITS, ...this.limits };
    this.#running.set(node, await runNode({ ...config, connectionLimits }, log));
  }

  async serving(): Promise<void> {
    for (const [id, node] of this.#running) {
      await eventually(`${id} serves`, async () => {
        const { state, peers } = await node.status();
        return state === 'serving' && peers.every((peer) => peer.state === 'connected');
      });
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([...this.#running.values()].map((node) => node.stop()));
    rmSync(this.folder, { recursive: true, force: true });
  }
}

/** Makes unary calls on a connection of their own. An empty `identity` means no TLS. */
export async function askAs<T>(
  identity: string,
  endpoint: string,
  ask: (client: UnaryClient) => Promise<T>,
): Promise<T> {
  const source = identity === '' ? undefined : new IdentitySource(identity);
  const client = openUnaryClient(endpoint, { timeoutMs: 20_000, identity: source });
  try {
    return await ask(client);
  } finally {
    client.close();
  }
}
