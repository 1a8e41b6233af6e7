// What scans and snapshot pages return and cost in clusters with key groups and cells. The replicas
// are in memory, and count their calls and the keys that they read.
//
// A call to a replica can return a page of records, or only a digest of that page. At QUORUM, each
// part of a page is read from two replicas. `peer.hold` stores a record on one replica.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import type { NodePage } from '../../../src/io/messages/link.js';
import { bytes, recordAt, START_MS } from './fixture.js';
import type { MemoryPeer } from './memory-peer.js';
import { createCluster, names, type Cluster, type ScanInput } from './scan-cluster.js';

const SNAPSHOT = {
  kind: 'snapshot',
  step: 'page',
  snapshotMs: START_MS + 9,
  valuesAfterMs: 0,
} as const;
const KINDS: [string, ScanInput][] = [
  ['scan', {}],
  ['reverse scan', { reverse: true }],
  ['snapshot', SNAPSHOT],
];
const CELLS_AND_GROUPS = { cells: true, keyGroups: true };

function replicasOf({ placement, peers }: Cluster, key: string, keyGroups = true): MemoryPeer[] {
  const members = placement.preference[partitionOf(hashKey(bytes(key), keyGroups))] ?? [];
  return peers.filter(({ nodeId }) => members.some((at) => placement.members[at]?.id === nodeId));
}

/**
 * Returns `count` sorted keys, in key groups of `groupSize` keys that are named `{0}`, `{1}` and so
 * on.
 */
function keysOf(count: number, groupSize: number): string[] {
  return Array.from({ length: count }, (_, i) => `{${Math.floor(i / groupSize)}}/${i}`).sort();
}

/** Returns a cluster in which each key is on all three of its replicas. */
function createFilledCluster(
  nodes: number,
  settings: typeof CELLS_AND_GROUPS,
  keys: string[],
  value = 'v',
): Cluster {
  const cluster = createCluster(nodes, /* replicas */ 3, settings);
  for (const key of keys) {
    const record = recordAt(key, value, 1);
    for (const peer of replicasOf(cluster, key, settings.keyGroups)) peer.hold(record, key);
  }
  return cluster;
}

/**
 * Scans to the end. Returns the size of each page, the number of calls to replicas, and the number
 * of keys that the replicas read.
 */
async function measure(cluster: Cluster, input: ScanInput) {
  const pages: number[] = [];
  for (let token: Uint8Array | undefined; token?.length !== 0;) {
    const page = (await cluster.scan({ ...input, ...(token && { token }) })) as NodePage;
    pages.push(page.entries.length);
    token = page.token;
  }
  const calls = cluster.peers.flatMap(({ scans }) => scans).length;
  return { pages, calls, examined: cluster.peers.reduce((sum, peer) => sum + peer.examined, 0) };
}

/** The range of a group's keys. `0` is the character after `/`. */
function rangeOf(group: number) {
  return { gte: bytes(`{${group}}/`), lt: bytes(`{${group}}0`) };
}

describe.each(KINDS)('a %s', (_, kind) => {
  test('within a group takes two calls for each full page, while all other nodes are down', async () => {
    for (const group of [0, 1, 2, 3]) {
      const cluster = createFilledCluster(
        9,
        { ...CELLS_AND_GROUPS, cells: false },
        keysOf(400, 100),
      );
      const replicas = replicasOf(cluster, `{${group}}`);
      for (const peer of cluster.peers) peer.connected = replicas.includes(peer);
      // The group's 100 keys make three pages, and two replicas read each page.
      const cost = await measure(cluster, { ...kind, ...rangeOf(group), limit: 40 });
      expect(cost).toEqual({ pages: [40, 40, 20], calls: 6, examined: 200 });
      // The scan does need a majority of the group's own replicas.
      for (const peer of replicas.slice(1)) peer.connected = false;
      expect(await cluster.scan({ ...kind, ...rangeOf(group) })).toMatchObject({
        code: 'NO_QUORUM',
      });
    }
  });

  test.each([1, 3, 20, 100, 650])(
    'across groups of %i keys in four cells takes no more calls or reads than without groups and cells',
    async (size) => {
      const [keys, input] = [keysOf(1_250, size), { ...kind, limit: 100 }];
      const plain = await measure(
        createFilledCluster(12, { cells: false, keyGroups: false }, keys),
        input,
      );
      const grouped = await measure(createFilledCluster(12, CELLS_AND_GROUPS, keys), input);
      // The keys fill 13 pages. Each of the two groups that are larger than a page adds a short
      // page.
      expect(grouped.pages.length).toBeLessThanOrEqual(size > 100 ? 15 : 13);
      expect(grouped.calls).toBeLessThanOrEqual(size > 100 ? plain.calls / 2 : plain.calls);
      expect(grouped.examined).toBeLessThanOrEqual(plain.examined);
    },
  );

  test('across groups without cells has full pages, and reads fewer than five records for each key', async () => {
    const cluster = createFilledCluster(9, { ...CELLS_AND_GROUPS, cells: false }, keysOf(450, 50));
    const { pages, examined } = await measure(cluster, { ...kind, limit: 100 });
    expect(pages).toEqual([100, 100, 100, 100, 50]);
    expect(examined).toBeLessThan(5 * 450);
  });

  test('across groups of large values fills its pages up to their size limit', async () => {
    // Ten of these values fit in a page of 1 MiB.
    const cluster = createFilledCluster(12, CELLS_AND_GROUPS, keysOf(35, 7), 'v'.repeat(100_000));
    expect((await measure(cluster, kind)).pages).toEqual([10, 10, 10, 5]);
  });

  test('continues without a node that fails when it is asked for the rest of a page', async () => {
    const cluster = createFilledCluster(9, CELLS_AND_GROUPS, keysOf(200, 200));
    const [failing] = replicasOf(cluster, '{0}') as [MemoryPeer];
    // Its first call works, and later ones are lost before it executes them.
    failing.fate = () => (failing.scans.length > 1 ? 'is lost before' : 'works');
    const page = (await cluster.scan({ ...kind, limit: 100 })) as NodePage;
    expect([page.entries.length, failing.scans.length]).toEqual([100, 2]);
  });

  test('fails rather than skip a key that no replica can read, wherever it is in a page', async () => {
    const keys = keysOf(100, 100);
    for (const key of [keys[0], keys[99]] as string[]) {
      const cluster = createFilledCluster(9, CELLS_AND_GROUPS, keys);
      for (const peer of replicasOf(cluster, key)) peer.corrupt.add(key);
      await expect(cluster.scanAll({ ...kind, limit: 100 })).rejects.toThrow(
        kind === SNAPSHOT ? 'damaged record' : 'RECORD_CORRUPT',
      );
    }
  });

  test('returns each live key of its range once and in order, whatever one replica has missed', async () => {
    const name = fc
      .tuple(
        fc.constantFrom('a', 'a{', 'a{}', 'a{1}', 'a{1~', 'a{2}', 'a{3}', 'b{1}', '}{4}'),
        fc.oneof(fc.constantFrom('', '\0', '{5}'), fc.nat(99), fc.nat(99)),
      )
      .map((parts) => parts.join(''));
    // `missedBy` is the index of the replica that misses the write. From 3 on, none misses it.
    const write = fc.record({ key: name, tombstone: fc.boolean(), missedBy: fc.nat(5) });
    const scene = fc.record({
      writes: fc.uniqueArray(write, { selector: ({ key }) => key, minLength: 150 }),
      gte: fc.oneof(fc.constant(''), name),
      lt: fc.oneof(fc.constant(''), name),
      limit: fc.oneof(fc.integer({ min: 1, max: 5 }), fc.integer({ min: 20, max: 60 })),
      // The most entries that a replica reads in one call.
      scanWork: fc.constantFrom(3, Infinity),
      cells: fc.boolean(),
    });
    await fc.assert(
      fc.asyncProperty(scene, async ({ writes, gte, lt, limit, scanWork, cells }) => {
        const deleted = writes.filter(({ tombstone }) => tombstone).map(({ key }) => key);
        // The deleted keys first have a value everywhere, which stays on a replica that misses the
        // delete.
        const cluster = createFilledCluster(9, { ...CELLS_AND_GROUPS, cells }, deleted);
        for (const peer of cluster.peers) peer.scanWork = scanWork;
        for (const { key, tombstone, missedBy } of writes) {
          for (const [at, peer] of replicasOf(cluster, key).entries())
            if (at !== missedBy)
              peer.hold(recordAt(key, tombstone ? '' : 'v', 2, { tombstone }), key);
        }
        const expected = writes
          .filter(({ key, tombstone }) => !tombstone && key >= gte && (lt === '' || key < lt))
          .map(({ key }) => key)
          .sort();
        const found = await cluster.scanAll({ ...kind, gte: bytes(gte), lt: bytes(lt), limit });
        expect(names(found)).toEqual(kind.reverse ? expected.toReversed() : expected);
      }),
      { seed: 33, numRuns: 20 },
    );
  });
});

test('a replica that counts the keys of its own group asks one other replica for a digest', async () => {
  const cluster = createFilledCluster(6, CELLS_AND_GROUPS, keysOf(200, 20));
  const group = [0, 1, 2, 3, 4].findIndex(
    (one) => replicasOf(cluster, `{${one}}`)[0]?.nodeId === 'n1',
  );
  const page = await cluster.scan({ ...rangeOf(group), keysOnly: true, countOnly: true });
  // A count returns 2 of the group's 20 keys, and the number of the others.
  expect(page).toMatchObject({ entries: { length: 2 }, omitted: 18 });
  const scans = cluster.peers.flatMap((peer) => peer.scans);
  expect(scans.map(({ asDigest }) => asDigest)).toEqual([false, true]);
});

test('key groups do not change the cost of a scan in a cluster of three nodes', async () => {
  const keys = keysOf(300, 75);
  const costOf = (keyGroups: boolean) =>
    measure(createFilledCluster(3, { cells: false, keyGroups }, keys), { limit: 20 });
  expect(await costOf(true)).toEqual(await costOf(false));
});

test('a scan asks the members of each cell that respond fastest', async () => {
  const cluster = createFilledCluster(6, CELLS_AND_GROUPS, keysOf(100, 1));
  // The cells are n1 to n3, and n4 to n6. The pings make n2 and n4 slower than the unmeasured
  // nodes.
  for (const nodeId of ['n2', 'n4']) cluster.coordinator.recordPing(nodeId, /* roundTripMs */ 1);
  await cluster.scan();
  expect(cluster.peers.map(({ scans }) => scans.length)).toEqual([1, 0, 1, 0, 1, 1]);
});
