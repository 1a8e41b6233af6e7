import { ACCESS_KEY, EMPTY_ACCESS, encodeAccess } from '../../../src/core/access/access-record.js';
import { KvError } from '../../../src/core/errors.js';
import { formatVersion } from '../../../src/core/records/version.js';
import type { Node } from '../../../src/node/create-node.js';
import type { Violation } from './evidence.js';
import { SimClient } from '../clients/client.js';
import type { SimNode } from '../world/node.js';
import { createStream } from '../world/seed.js';
import type { World } from '../world/world.js';

const POLL_MS = 20;
const CHANGE_EVERY_MS = 700;
const REACHED_WITHIN_MS = 5_000;

/** The versions below which a node must not fall in one incarnation. */
interface Floors {
  /** What had been acknowledged before the incarnation began. */
  readonly atBirth: string;
  /** What the node has reported as saved. */
  saved: string;
}

class Admin extends SimClient {
  store(text: string) {
    return this.connected().atomic(ACCESS_KEY, () => text, { timeoutMs: 1_000 });
  }
}

/**
 * Law `access-converges`. An admin changes the access record during the faults, and all nodes are
 * watched.
 */
export class AccessLaw {
  readonly violations: Violation[] = [];
  readonly #world: World;
  readonly #floors = new Map<string, Floors>();
  readonly #inForce = new WeakMap<Node, string>();
  readonly #acknowledgedAtLastLook = new Map<SimNode, string>();
  /** Each change sets another rate, by which its rules are recognized. */
  readonly #rateOf = new Map<string, number>();
  #acknowledged = '';

  constructor(world: World) {
    this.#world = world;
  }

  /** Resolves when the world has been healed. */
  async change(): Promise<void> {
    const world = this.#world;
    const stream = createStream(world.shape.seed, 'admin');
    const admin = new Admin(world, 'admin', world.shape.nodes, stream);
    this.#watch();
    await admin.connect();
    for (let perSecond = 1; world.kernel.nowMs < world.healedMs; perSecond++) {
      const roles = new Map([['shop', { read: [], write: [], perSecond }]]);
      const text = Buffer.from(encodeAccess({ ...EMPTY_ACCESS, roles })).toString();
      try {
        const changed = await admin.store(text);
        if (changed.version !== undefined) {
          this.#acknowledged = formatVersion(changed.version);
          this.#rateOf.set(this.#acknowledged, perSecond);
        }
      } catch (error) {
        if (!(error instanceof KvError)) throw error;
      }
      await admin.pause(stream.between(0, 2 * CHANGE_EVERY_MS));
    }
  }

  /** Call it when the replicas are equal. */
  async untilReached(): Promise<void> {
    const { kernel } = this.#world;
    const { nodes } = this.#world.members;
    // A damaged record of which there is no other copy stays damaged.
    if (this.#world.damagedKeys().has(Buffer.from(ACCESS_KEY).toString())) return;
    const endMs = kernel.nowMs + REACHED_WITHIN_MS;
    const isBehind = ({ node }: SimNode): boolean =>
      node?.access?.roles === undefined || node.access.savedVersion < this.#acknowledged;
    while (nodes.some(isBehind) && kernel.nowMs < endMs) await kernel.sleep(POLL_MS);
    for (const { id } of nodes.filter(isBehind)) this.#broken(`${id} lacks ${this.#acknowledged}`);
  }

  #watch(): void {
    for (const machine of this.#world.nodes) this.#checkNode(machine);
    this.#world.kernel.schedule(POLL_MS, undefined, () => this.#watch());
  }

  #checkNode(machine: SimNode): void {
    const { id, node } = machine;
    if (node?.access === undefined) return;
    const { roles, version, savedVersion } = node.access;
    const incarnation = `${id} ${Buffer.from(node.replica.incarnation).toString('hex')}`;
    const atBirth = this.#acknowledgedAtLastLook.get(machine) ?? '';
    const floors = this.#floors.get(incarnation) ?? { atBirth, saved: '' };
    this.#floors.set(incarnation, floors);
    this.#acknowledgedAtLastLook.set(machine, this.#acknowledged);
    if (roles === undefined) return;
    // A node with an old disk cannot know that it is old until it meets another one.
    const saved = this.#world.nodeLosingData === machine ? '' : floors.saved;
    for (const floor of [floors.atBirth, saved, this.#inForce.get(node) ?? '']) {
      if (version < floor) this.#broken(`${id} went back from ${floor} to ${version || 'none'}`);
    }
    const rate = this.#rateOf.get(version);
    if (rate !== undefined && rate !== roles.get('shop')?.rate?.perSecond) {
      this.#broken(`${id} follows other rules than those of ${version}`);
    }
    this.#inForce.set(node, version);
    floors.saved = savedVersion;
  }

  #broken(problem: string): void {
    if (this.violations.some((known) => known.problem === problem)) return;
    this.violations.push({ law: 'access-converges', key: '', problem, entries: [] });
  }
}
