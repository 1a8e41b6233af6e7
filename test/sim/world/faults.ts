import { ALL_RECORDS } from '../../../src/replica/store/layout.js';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import type { SimNode } from './node.js';
import { hostsIn } from './regions.js';
import type { Stream } from './seed.js';
import { SortedEntries } from './sorted-entries.js';
import type { World } from './world.js';

/** Begins a fault, and returns a function that ends it. Undefined if it found no target. */
type Fault = (world: World, stream: Stream) => (() => void) | undefined;

/** Every fault by its name, as `--faults` takes them. */
export const FAULTS = {
  /** A node is killed at any await, and restarts with its disk. */
  crash: (world, stream) => killNode(world, stream, false),
  /** Like `crash`, but unsynced writes and outgoing messages are lost too. */
  power: (world, stream) => killNode(world, stream, true),
  /** A node is killed and restarts at once, before others have reconnected. */
  'quick-crash': (world, stream) => {
    const node = upNode(world, stream);
    node?.process?.afterEvents(1 + stream.below(60), () => {
      node.crash(false);
      node.start();
    });
    return node && (() => {});
  },
  /** A node is asked to stop, finishes what is under way, and starts again. */
  stop(world, stream) {
    const node = upNode(world, stream);
    node?.stop(stream.pick([0, 100, 2_000]));
    return node && (() => node.start());
  },
  /** A node freezes. */
  pause(world, stream) {
    const node = upNode(world, stream);
    node?.pause();
    return node && (() => node.resume());
  },
  /** A client is killed; another process takes its place. */
  'client-crash': (world, stream) => {
    const client = stream.pick(world.clients);
    client.process.afterEvents(1 + stream.below(40), () => client.crash());
    return () => {
      client.process.afterEvents(0, () => {});
      if (!client.process.alive) world.replaceClient(client);
    };
  },
  'client-pause': (world, stream) => {
    const { process } = stream.pick(world.clients);
    process.pause();
    return () => process.resume();
  },
  /**
   * A node starts with the addresses of another cluster that has the same node ids. Later it
   * restarts with the right ones.
   */
  'other-cluster': (world, stream) => world.strangers.cross(stream),
  /** Some or all folders are copied, and run as a second cluster at new addresses. */
  'copied-cluster': (world, stream) => world.copies.ofCluster(stream),
  /** A copy of one folder runs at a new address, and its settings name the other members. */
  'copied-node': (world, stream) => world.copies.ofNode(stream, 'copy'),
  /** The machine that a node had before it was rebuilt is switched on again. */
  'former-machine': (world, stream) => world.copies.ofNode(stream, 'former'),
  /** Two nodes start before their volumes are mounted, and are restarted with them. */
  'late-volumes': (world, stream) => world.copies.lateVolumes(stream),
  /** The link between two machines is cut in both directions. */
  cut(world, stream) {
    const [a, b] = twoHosts(world, stream);
    return cutWays(world, [
      [a, b],
      [b, a],
    ]);
  },
  /** The link between two machines is cut in one direction. */
  'cut-one-way': (world, stream) => {
    const [a, b] = stream.shuffled(twoHosts(world, stream));
    return cutWays(world, [[a, b]]);
  },
  /** One node is cut off from all other nodes, and half of the time from the clients too. */
  isolate(world, stream) {
    const node = stream.pick(world.nodes).host;
    const others = stream.chance(0.5) ? world.hosts() : world.nodes.map(({ host }) => host);
    return cutWays(world, crossing([node], others));
  },
  /** The network splits into two halves, with clients on both sides. */
  halves(world, stream) {
    const hosts = stream.shuffled(world.hosts());
    const half = hosts.splice(0, hosts.length >> 1);
    return cutWays(world, crossing(half, hosts));
  },
  /** One region and its clients lose their links to all other regions. */
  'region-cut': (world, stream) => cutRegion(world, stream.pick(world.shape.members).zone),
  /** All nodes of one region lose power at once. */
  'region-outage': (world, stream) => {
    const hosts = hostsIn(world, stream.pick(world.shape.members).zone);
    const nodes = world.nodes.filter(
      ({ host, process }) => hosts.includes(host) && process !== undefined,
    );
    for (const node of nodes) node.crash(true);
    return () => {
      for (const node of nodes) node.start();
    };
  },
  /** Each node reaches only its two neighbors. */
  ring(world) {
    const hosts = world.nodes.map(({ host }) => host);
    const ways = hosts.flatMap((a, i) =>
      hosts
        .filter((_, j) => Math.abs(i - j) > 1 && Math.abs(i - j) < hosts.length - 1)
        .map((b): Way => [a, b]),
    );
    return ways.length === 0 ? undefined : cutWays(world, ways);
  },
  /** Single calls and responses are lost. */
  drop: (world, stream) => setChance(world, 'dropChance', stream.pick([0.01, 0.05, 0.3])),
  /** Calls overtake each other, and so do responses. */
  reorder: (world, stream) => setChance(world, 'reorderChance', stream.pick([0.1, 0.5])),
  /** Frames arrive in pieces, cut at any byte. */
  split: (world, stream) => setChance(world, 'splitChance', stream.pick([0.1, 0.5])),
  /** Packets are lost, and each holds up its stream until it is sent again. */
  stall: (world, stream) => setChance(world, 'stallChance', stream.pick([0.002, 0.02, 0.1])),
  /** All links to and from one machine are slow. */
  delay(world, stream) {
    const host = someHost(world, stream);
    const slowness = stream.pick([5, 30, 200]);
    for (const other of world.hosts()) {
      world.network.slowDown(host, other, slowness);
      world.network.slowDown(other, host, slowness);
    }
    return () => {
      for (const other of world.hosts()) {
        world.network.slowDown(host, other, 1);
        world.network.slowDown(other, host, 1);
      }
    };
  },
  /** A connection breaks, and loses some of the data in transit. */
  reset: (world) => (world.network.reset() ? () => {} : undefined),
  /** A clock is off by less than is allowed, or by a little more. */
  skew(world, stream) {
    const clock = world.clockOf(someHost(world, stream));
    clock.setSkew(stream.between(-800, 800));
    return () => {};
  },
  /** A clock jumps, by up to minutes, either way, and is set right later. */
  jump(world, stream) {
    world.clocksSane = false;
    const clock = world.clockOf(someHost(world, stream));
    const farMs = stream.pick([2_000, 20_000, 300_000]);
    clock.setSkew(stream.between(-farMs, farMs));
    return () => clock.setSkew(stream.between(-world.shape.skewMs, world.shape.skewMs));
  },
  /** All nodes, or all but one, follow a wrong time server. Clients do so half of the time. */
  'jump-together': (world, stream) => {
    world.clocksSane = false;
    const hosts = stream.chance(0.5) ? world.hosts() : world.nodes.map(({ host }) => host);
    if (hosts.length > 2 && stream.chance(0.3)) hosts.shift();
    const farMs = stream.pick([20_000, 300_000, 3_600_000]);
    const skewMs = stream.between(-farMs, farMs);
    for (const host of hosts) world.clockOf(host).setSkew(skewMs);
    return () => {
      const { skewMs: usualMs } = world.shape;
      for (const host of hosts) {
        world.clockOf(host).setSkew(stream.between(-usualMs, usualMs));
      }
    };
  },
  /** A clock runs too fast or too slow. */
  drift(world, stream) {
    const clock = world.clockOf(someHost(world, stream));
    clock.setRate(1 + stream.between(-0.05, 0.05));
    return () => clock.setRate(1);
  },
  'disk-slow': (world, stream) => {
    const { disk } = stream.pick(world.nodes);
    disk.slowness = stream.pick([10, 100]);
    return () => {
      disk.slowness = 1;
    };
  },
  'disk-full': (world, stream) => {
    const { disk } = stream.pick(world.nodes);
    disk.full = true;
    return () => {
      disk.full = false;
    };
  },
  /** Some syncs fail. Their data may still appear when the store is reopened. */
  'disk-fail': (world, stream) => {
    const { disk } = stream.pick(world.nodes);
    disk.failureChance = stream.pick([0.02, 0.3, 1]);
    return () => {
      disk.failureChance = 0;
    };
  },
  /** One bit of one record flips. The guarantees allow this on only one replica of each key. */
  'bit-flip': (world, stream) => {
    // Together with a lost disk, this could destroy two copies of one key.
    if (world.nodeLosingData !== undefined || !world.members.mayLoseData) return undefined;
    const node = stream.pick(world.nodes);
    const flipped = node.disk.flipBit(
      (storeKey) =>
        compareKeys(storeKey, ALL_RECORDS.gte) >= 0 &&
        compareKeys(storeKey, ALL_RECORDS.lt) < 0 &&
        !world.isDamaged(storeKey),
    );
    if (flipped === undefined) return undefined;
    world.onDamage(...flipped);
    return () => {};
  },
  /** A node comes back with an empty disk. */
  'empty-disk': (world, stream) => loseData(world, stream, () => EMPTY),
  /** A node comes back with its disk as it was some time ago. */
  'old-disk': (world, stream) =>
    loseData(world, stream, (node) => world.olderBackupOf(node, stream)),
  /** A node restarts, and the checksums of its log show that data is missing. */
  'damaged-log': (world, stream) =>
    loseData(world, stream, (node) => node.disk.withoutSynced('middle', stream), 'damaged'),
  /** A disk loses its last synced writes. Only what other nodes remember reveals that. */
  'lost-tail': (world, stream) =>
    loseData(world, stream, (node) => {
      const disk = node.disk.withoutSynced('end', stream);
      return disk !== undefined && world.isKnownOlder(node, disk) ? disk : undefined;
    }),
} as const satisfies Record<string, Fault>;

export type FaultName = keyof typeof FAULTS;

export const FAULT_NAMES = Object.keys(FAULTS) as FaultName[];

/** These faults can lose writes that only one replica acknowledged, so they weaken some laws. */
const DATA_LOSS_FAULTS: ReadonlySet<FaultName> = new Set([
  'empty-disk',
  'old-disk',
  'damaged-log',
  'lost-tail',
]);

/** The faults that run copies of data folders. They need the shape `hasCopies`. */
export const COPYING: ReadonlySet<FaultName> = new Set([
  'copied-cluster',
  'copied-node',
  'former-machine',
]);

export const REGION_FAULTS: readonly FaultName[] = ['region-cut', 'region-outage'];

/**
 * These faults run only on request. `quick-crash` is a special case of `crash`, and the faults of
 * `copies.ts` and `regions.ts` have runs of their own.
 */
const ON_REQUEST: ReadonlySet<FaultName> = new Set([
  'quick-crash',
  'late-volumes',
  ...COPYING,
  ...REGION_FAULTS,
]);

/** A second cluster takes as long to simulate as the first. */
const COSTLY: ReadonlySet<FaultName> = new Set(['other-cluster']);

/**
 * The faults of a seed. Those that weaken laws occur in every third seed, and not together. Those
 * that are slow to simulate occur in every fourth.
 */
export function defaultFaults(seed: number): readonly FaultName[] {
  return FAULT_NAMES.filter((name) => {
    if (DATA_LOSS_FAULTS.has(name)) return seed % 3 === 0;
    if (name === 'jump-together') return seed % 3 === 1;
    return !ON_REQUEST.has(name) && (seed % 4 === 0 || !COSTLY.has(name));
  });
}

function setChance(
  { network }: World,
  name: `${'drop' | 'reorder' | 'split' | 'stall'}Chance`,
  chance: number,
): () => void {
  network[name] = chance;
  return () => {
    network[name] = 0;
  };
}

const EMPTY = new SortedEntries();

/** One direction of the link between two machines. */
type Way = readonly [from: number | undefined, to: number | undefined];

function cutWays(world: World, ways: readonly Way[]): () => void {
  const real = ways.filter(
    (way): way is readonly [number, number] => way[0] !== undefined && way[1] !== undefined,
  );
  for (const [from, to] of real) world.network.cut(from, to);
  return () => {
    for (const [from, to] of real) world.network.uncut(from, to);
  };
}

export function cutRegion(world: World, region: string): () => void {
  const inside = hostsIn(world, region);
  const outside = world.hosts().filter((host) => !inside.includes(host));
  return cutWays(world, crossing(inside, outside));
}

/** Both directions of every link between the two groups of machines. */
function crossing(one: readonly number[], other: readonly number[]): Way[] {
  return one.flatMap((a) =>
    other.flatMap((b): Way[] =>
      a === b
        ? []
        : [
            [a, b],
            [b, a],
          ],
    ),
  );
}

/** Picks a machine: a node half of the time, and otherwise a client. */
function someHost(world: World, stream: Stream): number {
  return stream.chance(0.5) ? stream.pick(world.nodes).host : stream.pick(world.hosts());
}

/** A node, and another machine. */
function twoHosts(world: World, stream: Stream): (number | undefined)[] {
  const { host } = stream.pick(world.nodes);
  const others = stream.chance(0.7) ? world.nodes.map((node) => node.host) : world.hosts();
  return [host, stream.shuffled(others).find((other) => other !== host)];
}

function upNode(world: World, stream: Stream): SimNode | undefined {
  const up = world.nodes.filter((node) => node.process !== undefined);
  return up.length === 0 ? undefined : stream.pick(up);
}

function killNode(world: World, stream: Stream, power: boolean): (() => void) | undefined {
  const node = upNode(world, stream);
  const process = node?.process;
  process?.afterEvents(1 + stream.below(60), () => node?.crash(power));
  return () => {
    process?.afterEvents(0, () => {});
    node?.start();
  };
}

/**
 * Makes a node lose data, within the guarantees: one node at a time, and only if its keys have
 * other replicas.
 */
function loseData(
  world: World,
  stream: Stream,
  diskOf: (node: SimNode) => SortedEntries | undefined,
  condition: 'intact' | 'damaged' = 'intact',
): (() => void) | undefined {
  if (world.nodeLosingData !== undefined || world.isAbstaining()) return undefined;
  if (world.members.layout.placement.replicas < 2 || !world.members.mayLoseData) return undefined;
  const node = upNode(world, stream);
  const disk = node && world.members.layout.has(node.id) ? diskOf(node) : undefined;
  if (node === undefined || disk === undefined) return undefined;
  world.beginDataLoss(node, disk);
  node.crash(true);
  return () => {
    node.crash(true);
    node.disk.restore(disk, condition);
    world.onDiskReplaced(node);
    node.start();
  };
}
