import { setTimeout as sleep } from 'node:timers/promises';
import { Problem } from '../../../cluster/problem.js';
import type { Host } from '../hosts/host.js';

const SAMPLE_MS = 500;
/** A link to each of three members and three endpoints, and a new connection beside each. */
const MOST_PER_CONNECTION = 12;
/** One to each of two peers, and one from each. */
const OF_A_NODE_AT_REST = 4;
/** Longer than the longest pause between two dials. */
const QUIET_MS = 6_000;
/** A node needs its keepalive to notice a connection whose other end has gone silently. */
const AT_REST_WITHIN_MS = 90_000;

/** Finds sockets that pile up during faults, stay open after them, or are dialled for nobody. */
export class SocketCount {
  readonly #most = new Map<Host, number>();
  #sampling: NodeJS.Timeout | undefined;

  constructor(
    private readonly clients: Host,
    private readonly nodes: readonly Host[],
  ) {}

  get #hosts(): Host[] {
    return [this.clients, ...this.nodes];
  }

  begin(): void {
    this.#sampling = setInterval(() => {
      for (const host of this.#hosts)
        this.#most.set(host, Math.max(this.#most.get(host) ?? 0, host.sockets));
    }, SAMPLE_MS);
  }

  end(): void {
    clearInterval(this.#sampling);
  }

  /** Call it when all `connections` of the SDK are closed. Rejects with Problem. */
  async judge(connections: number): Promise<string> {
    this.end();
    for (const [{ name }, most] of this.#most) {
      if (most > connections * MOST_PER_CONNECTION)
        throw new Problem(`${name} had ${most} sockets, for ${connections} clients`);
    }
    const endMs = performance.now() + AT_REST_WITHIN_MS;
    for (let unrest; (unrest = await this.#unrest()).length > 0;) {
      if (performance.now() > endMs) throw new Problem(`without clients, ${unrest.join('; ')}`);
    }
    const each = (count: (host: Host) => number | undefined): string =>
      this.#hosts.map((host) => `${host.name} ${count(host)}`).join(', ');
    return `at most ${each((host) => this.#most.get(host))}; dialled ${each((host) => host.connections.dialled)}`;
  }

  /** Observes the hosts for a while, and describes any sign that they are not idle. */
  async #unrest(): Promise<string[]> {
    const before = this.#hosts.map(({ connections }) => connections.dialled);
    await sleep(QUIET_MS);
    return this.#hosts.flatMap((host, index) => {
      const { name, sockets, connections } = host;
      const dials = connections.dialled - (before[index] as number);
      const isAtRest = dials === 0 && sockets <= (host === this.clients ? 0 : OF_A_NODE_AT_REST);
      return isAtRest ? [] : [`${name} has ${sockets} sockets and has dialled ${dials} times`];
    });
  }
}
