import { SimDisk } from './disk.js';
import { stampAndPut, type UnstampedPut } from './unary-put.js';
import { SimNode, type MachineParts } from './node.js';
import { createStream, type Stream } from './seed.js';
import type { World } from './world.js';

/** The value that the other cluster writes. No client of this cluster ever writes it. */
const VALUE = Buffer.from('of another cluster');
/** As long as a client waits. */
const PUT_TIMEOUT_MS = 5_000;

/**
 * A second cluster with the same name and member list, as happens when two are started from one
 * example. It runs on the machines of the clients, and its addresses resolve to them.
 */
export class Strangers {
  readonly #world: World;
  #nodes: readonly SimNode[] = [];
  /** The wrong addresses of each misconfigured node, in either cluster. */
  readonly #wrong = new Map<SimNode, ReadonlySet<string>>();

  constructor(world: World) {
    this.#world = world;
  }

  /** The machine of the other cluster that node `id` reaches at this address by mistake, if any. */
  wrongHostOf(id: string, address: string): number | undefined {
    const node = this.#world.nodes.find((one) => one.id === id);
    const wrong = node === undefined ? undefined : this.#wrong.get(node);
    return wrong?.has(address) === true ? this.#hostOf(address) : undefined;
  }

  /**
   * Restarts a node of either cluster with addresses of the other. Returns a function to undo it.
   */
  cross(stream: Stream): (() => void) | undefined {
    const { shape, nodes } = this.#world;
    if (shape.spares > 0) return undefined;
    if (shape.nodes < 2 || shape.nodes > shape.clients || this.#wrong.size > 0) return undefined;
    if (this.#nodes.length === 0) this.#startCluster();
    // A node without a cluster identity would rightly join the cluster that it is pointed at.
    const isOther = this.#nodes.every(hasCluster) && stream.chance(0.5);
    const node = stream.pick(isOther ? this.#nodes : nodes);
    if (node.process === undefined) return undefined;
    const others = shape.members.filter(({ id }) => id !== node.id);
    const count = 1 + stream.below(others.length);
    const wrong = stream.shuffled(others).slice(0, count);
    this.#wrong.set(node, new Set(wrong.map(({ address }) => address)));
    restart(node);
    return () => {
      this.#wrong.delete(node);
      restart(node);
    };
  }

  /** Shuts the other cluster down for good. */
  end(): void {
    for (const node of this.#nodes) node.crash(true);
    this.#nodes = [];
    this.#wrong.clear();
  }

  #hostOf(address: string): number {
    const { shape } = this.#world;
    return shape.nodes + shape.members.findIndex((member) => member.address === address);
  }

  #startCluster(): void {
    this.#nodes = this.#world.nodes.map((namesake, index) => {
      const { parts } = namesake;
      const { seed, nodes, disk } = this.#world.shape;
      const host = nodes + index;
      const own: MachineParts = {
        ...parts,
        host,
        clock: this.#world.clockOf(host),
        disk: new SimDisk(createStream(seed, `disk of the other ${parts.identity.node}`), disk),
        random: createStream(seed, `the other ${parts.identity.node}`),
        hostOf: (address) =>
          this.#wrong.get(node)?.has(address) === true
            ? this.#world.hostOf(address)
            : this.#hostOf(address),
        onStamp: () => {},
      };
      const node = new SimNode(own);
      node.start();
      return node;
    });
    void writeStrangeValues(this.#world, this.#nodes[0] as SimNode, () => this.#nodes.length > 0);
  }
}

/** Writes every key through a node outside the cluster. No client may ever read these values. */
export async function writeStrangeValues(
  world: World,
  through: SimNode,
  goesOn: () => boolean,
): Promise<void> {
  const { kernel, shape } = world;
  const keys = [...shape.keys];
  while (keys.length > 0 && goesOn()) {
    const { node, clock } = through;
    if (node !== undefined) {
      const put: UnstampedPut = {
        key: Buffer.from(keys[0] as string),
        value: VALUE,
        level: 'QUORUM',
        zone: '',
        onStamp: () => {},
      };
      const written = stampAndPut(node.requests, put, clock.monotonicMs() + PUT_TIMEOUT_MS);
      // A process that is killed answers nothing.
      const answer = await Promise.race([written, kernel.sleep(PUT_TIMEOUT_MS)]);
      if (answer?.code === undefined) keys.shift();
    }
    await kernel.sleep(10);
  }
}

function hasCluster({ node }: SimNode): boolean {
  return (node?.buildWelcome().clusterIdentity ?? '') !== '';
}

function restart(node: SimNode): void {
  node.crash(false);
  node.start();
}
