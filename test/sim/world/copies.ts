import { compareIncarnations } from '../../../src/core/cluster/incarnation.js';
import type { Member } from '../../../src/core/cluster/placement.js';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { idsOf } from '../../../src/core/members/member-list.js';
import type { NodeSettings } from '../../../src/maintenance/node-ports.js';
import type { Law } from '../check/laws.js';
import { SimDisk } from './disk.js';
import { SimNode } from './node.js';
import { createStream, type Stream } from './seed.js';
import type { SortedEntries } from './sorted-entries.js';
import { writeStrangeValues } from './strangers.js';
import type { World } from './world.js';

/** Where a replaced machine returns. All nodes still have this address among their seeds. */
export const FORMER_ADDRESS = 'former:7101';
const POLL_MS = 20;
/** How long an original stays down: longer than another process must wait to take its place. */
const RESTART_MS = 4_000;

const copyAddressOf = (id: string): string => `copy-of-${id}:7101`;
const atCopy = (member: Member): Member => ({ ...member, address: copyAddressOf(member.id) });

/**
 * Faults in which a node runs under a member's id, but on the wrong folder: a copy, that of a
 * former machine, or an empty mount point. Copies run on the machines of the clients. Each method
 * begins a fault, and returns the function that ends it.
 */
export class Copies {
  #running: readonly SimNode[] = [];
  #made = 0;

  constructor(private readonly world: World) {}

  hostOf(address: string): number | undefined {
    const { nodes, shape } = this.world;
    const at = [NO_ADDRESS, FORMER_ADDRESS, ...idsOf(nodes).map(copyAddressOf)].indexOf(address);
    return at < 0 ? undefined : shape.nodes + at;
  }

  /** Some or all folders are copied, and the settings of the copies have only new addresses. */
  ofCluster(stream: Stream): (() => void) | undefined {
    const { members, shape } = this.world;
    if (!this.#mayBegin) return undefined;
    const seeds = stream.pick([members.machines, members.machines.map(atCopy), []]);
    // Members that were added later need not be in the settings.
    const named = stream.pick([shape.members, members.machines]);
    const originals = stream.shuffled(members.nodes).slice(stream.below(members.nodes.length));
    const copies = originals.map((original) => {
      const settings = { ...original.parts.identity, ...original.seeded };
      return this.#copyOf(original, stream.chance(0.8) ? original.disk.backup() : undefined, {
        ...settings,
        address: copyAddressOf(original.id),
        members: settings.members.map(atCopy),
        given: named.map(atCopy),
        seeds: seeds.map(({ address }) => address),
      });
    });
    // Take the originals down for a while, so that the up-to-date copies start first.
    if (stream.chance(0.5)) for (const original of originals) this.#restart(original);
    return this.#run(copies);
  }

  /**
   * An earlier state of one folder runs at another address, with settings that name the original
   * cluster. A `former` machine has always been at that address, and the member has been rebuilt
   * since.
   */
  ofNode(stream: Stream, kind: 'copy' | 'former'): (() => void) | undefined {
    const { members, nodeLosingData } = this.world;
    if (!this.#mayBegin || nodeLosingData !== undefined || members.nodes.length < 2)
      return undefined;
    const original = stream.pick(members.nodes);
    const disk = this.world.olderBackupOf(original, stream, kind === 'former');
    if (disk === undefined || this.world.looksLikeReplacement(disk)) return undefined;
    const address = kind === 'former' ? FORMER_ADDRESS : copyAddressOf(original.id);
    const moved = (member: Member) => (member.id === original.id ? { ...member, address } : member);
    const settings = { ...original.parts.identity, ...original.seeded };
    const copy = this.#copyOf(original, disk, {
      ...settings,
      address,
      members: settings.members.map(moved),
      given: members.machines.map(moved),
    });
    if (stream.chance(0.7)) this.#restart(original);
    return this.#run([copy]);
  }

  /** Two of three replicas start on empty folders, and then on their own again. */
  lateVolumes(stream: Stream): (() => void) | undefined {
    const { members, nodes, shape, nodeLosingData } = this.world;
    if (nodeLosingData !== undefined || shape.spares > 0 || nodes.some(({ standIn }) => standIn))
      return undefined;
    const replicas = idsOf(members.layout.replicasOf(0));
    if (replicas.length !== 3) return undefined;
    const late = stream.shuffled(nodes.filter(({ id }) => replicas.includes(id))).slice(1);
    const others = nodes.filter((node) => !late.includes(node));
    const incarnations = late.map((node) => node.node?.replica.incarnation);
    if (incarnations.includes(undefined)) return undefined;
    const startOn = (diskOf: (node: SimNode) => SimDisk | undefined): void => {
      for (const node of late) {
        node.crash(true);
        node.standIn = diskOf(node);
        node.start();
      }
    };
    startOn(({ id }) => this.#newDisk(id));
    return () => {
      for (const [at, { id }] of late.entries()) {
        const isOutdated = others.some(({ node }) => {
          const known = node?.replica.peerMemory.of(id)?.incarnation;
          return known && compareIncarnations(known, incarnations[at] as Uint8Array) > 0;
        });
        if (isOutdated) this.#broken('idle-start', `the intact folder of ${id} counts as outdated`);
      }
      startOn(() => undefined);
    };
  }

  get #mayBegin(): boolean {
    const { nodes, shape } = this.world;
    return this.#running.length === 0 && nodes.length + 2 <= shape.clients;
  }

  #newDisk(id: string): SimDisk {
    const { seed, disk } = this.world.shape;
    return new SimDisk(createStream(seed, `disk ${++this.#made} beside ${id}`), disk);
  }

  #copyOf(original: SimNode, entries: SortedEntries | undefined, identity: NodeSettings): SimNode {
    const host = this.hostOf(identity.address ?? '') as number;
    const disk = this.#newDisk(original.id);
    disk.restore(entries);
    return new SimNode({
      ...original.parts,
      host,
      identity,
      getsInit: false,
      disk,
      clock: this.world.clockOf(host),
      random: createStream(this.world.shape.seed, `copy ${this.#made}`),
      onStamp: () => {},
    });
  }

  #restart(original: SimNode): void {
    original.crash(false);
    this.world.kernel.schedule(RESTART_MS, undefined, () => original.start());
  }

  #run(copies: readonly SimNode[]): () => void {
    this.#running = copies;
    for (const copy of copies) copy.start();
    const isRunning = (): boolean => this.#running === copies;
    void writeStrangeValues(this.world, copies[0] as SimNode, isRunning);
    const look = (): void => {
      const problem = isRunning() ? this.#findContact() : undefined;
      if (problem !== undefined) this.#broken('copies-apart', problem);
      else if (isRunning()) this.world.kernel.schedule(POLL_MS, undefined, look);
    };
    look();
    return () => {
      for (const copy of copies) copy.crash(true);
      this.#running = [];
    };
  }

  /**
   * Describes any contact between a copy and the original cluster. It is enough to check connected
   * peers, which alone get writes, hints and repairs, and the welcomes, which direct clients.
   */
  #findContact(): string | undefined {
    const { members, nodes } = this.world;
    const isOriginal = (at: string) => members.machines.some(({ address }) => address === at);
    for (const { id, node } of this.#running) {
      const peer = node?.connections.others.find(
        ({ nodeId, connected }) => connected && isOriginal(node.connections.addressOf(nodeId)),
      );
      if (peer) return `the copy of ${id} works with the original ${peer.nodeId}`;
      const named = node?.buildWelcome().members.find(({ address }) => isOriginal(address));
      if (named) return `the copy of ${id} sends clients to the original ${named.id}`;
    }
    for (const { id, node } of nodes) {
      const named = node?.buildWelcome().members.find(({ address }) => !isOriginal(address));
      if (named) return `${id} takes ${named.address} for ${named.id}`;
    }
    return undefined;
  }

  #broken(law: Law, problem: string): void {
    this.world.broken.push({ law, key: '', problem, entries: [] });
  }
}
