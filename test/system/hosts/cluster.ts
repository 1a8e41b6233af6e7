import { join } from 'node:path';
import { KVCTL, kvctlOk } from '../../support/kvctl.js';
import type { Host } from './host.js';
import type { Network } from './network.js';
import type { Program } from './program.js';

export const PORT = 7101;
const METRICS_PORT = 9101;
const READY_URL = `http://localhost:${METRICS_PORT}/health/ready`;
const IDS = ['n1', 'n2', 'n3'];
const MEMBERS = IDS.map((id, index) => `${id}=${id}:${PORT}/z${index + 1}`).join(',');

/** A node on a host of the same name. */
export class HostedNode {
  /** Its latest process. */
  program: Program | undefined;

  constructor(
    readonly host: Host,
    readonly folder: string,
    /** Its settings, which may be changed before a start. */
    readonly env: NodeJS.ProcessEnv,
  ) {}

  get id(): string {
    return this.host.name;
  }

  get endpoint(): string {
    return `${this.id}:${PORT}`;
  }

  start(): Program {
    return (this.program = this.host.start([process.execPath, KVCTL, 'serve'], {
      QUORATE_NODE: this.id,
      QUORATE_MEMBERS: MEMBERS,
      QUORATE_DATA: this.folder,
      QUORATE_LISTEN: `[::]:${PORT}`,
      QUORATE_INSECURE: String(this.env['QUORATE_IDENTITY'] === undefined),
      QUORATE_METRICS_PORT: `[::]:${METRICS_PORT}`,
      ...this.env,
    }));
  }

  async stop(signal?: NodeJS.Signals): Promise<void> {
    await this.program?.stop(signal);
  }

  get isListening(): boolean {
    return this.host.listensOn(PORT);
  }

  /** Waits until the node is ready. If its cluster is new, initializes it, as an operator would. */
  async ready(withinMs?: number): Promise<void> {
    try {
      // `node.listening` is too early: the metrics port logs it before the node has a status.
      await this.program?.says('node.started', withinMs);
      await this.#initializeIfAwaited(withinMs);
      await this.host.untilHttpOk(READY_URL, withinMs);
    } catch (cause) {
      throw new Error(`${this.id} is not ready:\n${this.program?.output.slice(-3_000)}`, { cause });
    }
  }

  async #initializeIfAwaited(withinMs = 45_000): Promise<void> {
    if (!(await this.host.sh(`curl --silent ${READY_URL}`)).includes('cluster init')) return;
    // On its own host, the node's name may resolve to an address at which it does not listen.
    const endpoints = `${this.host.address.replace(/.*:.*/, '[$&]')}:${PORT}`;
    const flags = ['--endpoints', endpoints, '--wait', `${withinMs}ms`];
    // It is refused if the node has only lost its disk. Any other failure leaves the node unready.
    await this.host.start([process.execPath, KVCTL, 'cluster', 'init', ...flags], {
      QUORATE_IDENTITY: this.env['QUORATE_IDENTITY'] ?? '',
    }).ended;
  }

  /**
   * The sum of the samples of a metric. With `label`, of those that have this text in their labels.
   */
  async metric(name: string, label = ''): Promise<number> {
    const text = await this.host.sh(`curl --silent http://localhost:${METRICS_PORT}/metrics`);
    const samples = text.matchAll(new RegExp(`^${name}\\{.*${label}.*\\} (\\S+)$`, 'gm'));
    return [...samples].reduce((sum, [, value]) => sum + Number(value), 0);
  }
}

export type ThreeNodes = readonly [HostedNode, HostedNode, HostedNode];

/** Makes the hosts n1, n2 and n3, with their data in `folder`. The name `nodes` stands for all. */
export async function addNodes(network: Network, folder = network.folder): Promise<ThreeNodes> {
  const add = async (id: string) => new HostedNode(await network.add(id), join(folder, id), {});
  const nodes = [await add('n1'), await add('n2'), await add('n3')] as const;
  await network.name(
    'nodes',
    nodes.map(({ host }) => host),
  );
  return nodes;
}

/** As {@link addNodes}, and waits until all three serve. */
export async function startNodes(network: Network, env = {}): Promise<ThreeNodes> {
  const nodes = await addNodes(network);
  for (const node of nodes) {
    Object.assign(node.env, env);
    node.start();
  }
  for (const node of nodes) await node.ready();
  return nodes;
}

/** Turns TLS on for the next start of the nodes. Returns the identity file of an admin. */
export async function issueIdentities(
  nodes: readonly HostedNode[],
  folder: string,
): Promise<string> {
  const identities = join(folder, 'identities');
  const init = ['cert', 'init', 'quorate', '--in', identities, '--members', MEMBERS];
  await kvctlOk(init);
  for (const { id, env } of nodes) env['QUORATE_IDENTITY'] = join(identities, `${id}.pem`);
  return join(identities, 'admin.pem');
}
