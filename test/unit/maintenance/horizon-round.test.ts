// Tombstone GC with three real replicas, in rounds that n1 leads. A round's report counts the
// partitions that it `voted` on, and those whose horizon it `moved`.
//
// Its `obstacles` say why horizons wait. A vote has the replicas promise a horizon, compares them
// (`digests`), and then has them seal and commit it. `put(key, atMs)` describes a record.

import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { PARTITIONS, partitionOf, type Placement } from '../../../src/core/cluster/placement.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import type { RpcKind } from '../../../src/io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../../src/io/messages/peer.js';
import { ExchangeQueue } from '../../../src/maintenance/anti-entropy/exchange-queue.js';
import {
  HorizonRounds,
  type HorizonRoundReport,
} from '../../../src/maintenance/tombstones/horizon-round.js';
import { bytes } from '../replica/fixtures.js';
import { recordLog } from '../../support/recorded-log.js';
import { seededRandom } from '../../support/seeded-random.js';
import type { FarPeer } from './far-peer.js';
import { NODES, put, ThreeReplicas, type Held } from './three-replicas.js';

const KEY = 'k';
const PARTITION = partitionOf(hashKey(bytes(KEY), false));
/** Longer than any horizon stays behind the clock. */
const LATER_MS = 10 * 60_000;

/** The interval between rounds: so long that they normally run only when the test starts them. */
const SELDOM_MS = 1_000 * LATER_MS;

/** Every partition has the same replicas in the same order. */
function placementOf(replicas: readonly number[]): Placement {
  return {
    version: 1,
    members: NODES.map((id) => ({ id, zone: 'z', address: `${id}:1` })),
    replicas: 3,
    preference: Array.from({ length: PARTITIONS }, () => replicas),
  };
}

function deleted(key: string, atMs: number): Held {
  return { ...put(key, atMs), tombstone: true };
}

interface Cluster {
  readonly three: ThreeReplicas;
  readonly rounds: HorizonRounds;
  /** The peers from the first node to the others. */
  readonly peers: readonly [FarPeer, FarPeer];
  readonly logged: readonly string[];
  quarantined: boolean;
  run(): Promise<HorizonRoundReport>;
  /** How many records each replica has, including hidden ones. */
  records(): readonly number[];
}

async function createCluster(
  held: readonly (readonly Held[])[],
  placement = placementOf([0, 1, 2]),
): Promise<Cluster> {
  const three = await ThreeReplicas.open();
  for (const [node, records] of held.entries()) await three.hold(node, records);
  await three.time.advance(LATER_MS);
  const self = three.of(0);
  const peers = [three.far(1), three.far(2)] as const;
  const { clock, timers } = three.time;
  const log = recordLog();
  const rounds = new HorizonRounds({
    replica: self,
    exchangeQueue: new ExchangeQueue({
      ...three.ports(0),
      markBusy: () => self.treeRpcs.beginOwnComparison(),
    }),
    peerOf: (id) => (id === 'n1' ? self : peers[Number(id.slice(1)) - 2]),
    placement: () => placement,
    memberStatuses: () => [],
    confirmedWallMs: () => clock.wallMs(),
    timing: { ...DEFAULT_TIMING, horizonEveryMs: SELDOM_MS },
    clock,
    timers,
    random: seededRandom(1),
    log,
    busy: () => false,
    isQuarantined: () => cluster.quarantined,
  });
  rounds.start();
  const cluster: Cluster = {
    three,
    rounds,
    peers,
    logged: log.lines,
    quarantined: false,
    async run() {
      const report = await three.finish(rounds.work(new AbortController().signal));
      await three.time.advance(1_000);
      return report;
    },
    records: () => NODES.map((_, node) => three.of(node).trees.totals().records),
  };
  return cluster;
}

const onAllReplicas = (held: readonly Held[]) => NODES.map(() => held);

/** The committed horizon of KEY on each replica; 0 if there is none. */
function committed({ three }: Cluster): readonly number[] {
  return NODES.map((_, node) => {
    const horizon = three.of(node).horizons.of(PARTITION).committed;
    return horizon.length === 0 ? 0 : Buffer.from(horizon).readUIntBE(0, 6);
  });
}

function failOn(kind: RpcKind): (asked: string) => ReplicaFailure | undefined {
  return (asked) =>
    asked === kind
      ? { kind: 'failed', code: 'TIMED_OUT', message: 'no answer in time' }
      : undefined;
}

describe('a horizon round', () => {
  test('drops tombstones that are old enough on every replica, and no others', async () => {
    const old = [deleted('a', 1), deleted('b', 2), put('c', 3)];
    const young = [deleted('d', LATER_MS - 1_000)];
    const cluster = await createCluster(onAllReplicas([...old, ...young]));
    expect(await cluster.run()).toMatchObject({ voted: 2, moved: 2, obstacles: [] });
    expect(cluster.records()).toEqual([2, 2, 2]);
    for (const node of NODES.keys()) {
      expect([...(await cluster.three.contents(node)).keys()]).toEqual(['c', 'd']);
    }
    // Nothing is left to do.
    expect(await cluster.run()).toMatchObject({ voted: 0, moved: 0 });
  });

  test('makes the replicas equal first', async () => {
    const cluster = await createCluster([
      [put(KEY, 1)],
      [deleted(KEY, 2)],
      [put(KEY, 1), put('other', 1)],
    ]);
    // Only another replica has the tombstone. This node has nothing to drop, and does not know of
    // it yet.
    expect(await cluster.run()).toMatchObject({ voted: 0 });
    await cluster.three.hold(0, [deleted(KEY, 2)]);
    expect(await cluster.run()).toMatchObject({ voted: 1, moved: 1 });
    expect(cluster.records()).toEqual([0, 0, 1]);
  });

  test('moves no horizon while a replica cannot be reached', async () => {
    const cluster = await createCluster(onAllReplicas([deleted(KEY, 1)]));
    const [, toN3] = cluster.peers;
    toN3.connected = false;
    expect(await cluster.run()).toMatchObject({ voted: 0 });
    toN3.connected = true;
    for (const kind of ['promise-horizon', 'digests', 'seal-horizon'] as const) {
      toN3.failing = failOn(kind);
      expect(await cluster.run()).toMatchObject({ voted: 1, moved: 0 });
      expect(cluster.records()).toEqual([1, 1, 1]);
      expect(committed(cluster)).toEqual([0, 0, 0]);
    }
    toN3.failing = () => undefined;
    expect(await cluster.run()).toMatchObject({ voted: 1, moved: 1 });
    expect(cluster.records()).toEqual([0, 0, 0]);
  });

  test('finishes an earlier vote', async () => {
    const cluster = await createCluster(onAllReplicas([deleted(KEY, 1)]));
    const [, toN3] = cluster.peers;
    toN3.failing = failOn('commit-horizon');
    expect(await cluster.run()).toMatchObject({ voted: 1, moved: 0 });
    expect(cluster.records()).toEqual([0, 0, 1]);
    // The key can still be read, and nothing is copied back.
    const result = await cluster.three.exchange(0, cluster.three.far(2));
    expect(result.differences).toEqual([]);
    toN3.failing = () => undefined;
    expect(await cluster.run()).toMatchObject({ voted: 1, moved: 1 });
    expect(cluster.records()).toEqual([0, 0, 0]);
    expect(new Set(committed(cluster)).size).toBe(1);
    expect(await cluster.run()).toMatchObject({ voted: 0 });
  });

  test('does not commit a horizon if a copy arrived after the comparison', async () => {
    const cluster = await createCluster(onAllReplicas([deleted(KEY, 1)]));
    const [toN2] = cluster.peers;
    let late: Promise<void> | undefined;
    toN2.alterReply = (kind, _, reply) => {
      // The last comparison with this replica has been sent.
      if (kind === 'digests') late ??= cluster.three.hold(1, [deleted(KEY, 2)]);
      return reply;
    };
    expect(await cluster.run()).toMatchObject({ voted: 1, moved: 0 });
    await late;
    expect(committed(cluster)).toEqual([0, 0, 0]);
    // The next comparison finds the record, repairs it, and continues.
    expect(await cluster.run()).toMatchObject({ voted: 1, moved: 1 });
    expect(cluster.records()).toEqual([0, 0, 0]);
  });

  test.each([1, 2])(
    'is run by a later replica after a delay if the %i before it in the preference list run none',
    async (before) => {
      // n1, whose index is 0, comes after `before` others. It waits ten rounds for each of them.
      const order = [1, 2].toSpliced(before, 0, 0);
      const cluster = await createCluster(onAllReplicas([deleted(KEY, 1)]), placementOf(order));
      expect(await cluster.run()).toMatchObject({ voted: 0 });
      await cluster.three.time.advance(before * 9 * SELDOM_MS);
      expect(cluster.records()).toEqual([1, 1, 1]);
      await cluster.three.time.advance(before * 3 * SELDOM_MS);
      expect(cluster.records()).toEqual([0, 0, 0]);
    },
  );

  test('is not run by a node whose clock is wrong', async () => {
    const cluster = await createCluster(onAllReplicas([deleted(KEY, 1)]));
    cluster.quarantined = true;
    expect(await cluster.run()).toMatchObject({ voted: 0 });
    expect(cluster.records()).toEqual([1, 1, 1]);
  });
});

test.each(['horizons', 'promise-horizon', 'digests', 'seal-horizon'] as const)(
  'a failed "%s" request is reported as the reason why a horizon waits',
  async (kind) => {
    const cluster = await createCluster(onAllReplicas([deleted(KEY, 0)]));
    cluster.peers[0].failing = failOn(kind);
    expect(await cluster.run()).toEqual({
      voted: 1,
      // `horizons` only asks for unfinished votes, so a new vote succeeds without it.
      moved: kind === 'horizons' ? 1 : 0,
      obstacles: [expect.stringContaining('n2: ')],
    });
  },
);

test('a lasting problem is logged once, and an idle round never', async () => {
  const cluster = await createCluster(onAllReplicas([deleted(KEY, 0)]));
  for (const isFailing of [true, true, false, false]) {
    cluster.peers[0].failing = isFailing ? failOn('promise-horizon') : () => undefined;
    await cluster.run();
  }
  expect(cluster.logged.map((line) => line.split(':')[0])).toEqual([
    'horizon.waiting',
    'horizon.moved',
  ]);
});

test('a round gives up after three comparisons that find differences', async () => {
  const cluster = await createCluster([[deleted(KEY, 0)]]);
  // n2 confirms copies without storing them, so it stays different.
  cluster.peers[0].dropsApplies = true;
  expect(await cluster.run()).toMatchObject({
    moved: 0,
    obstacles: [expect.stringContaining('still differ')],
  });
  expect(cluster.peers[0].asked.filter((kind) => kind === 'promise-horizon')).toHaveLength(3);
});

test('a busy replica is asked twenty times, with pauses, and the other replicas are not compared', async () => {
  const cluster = await createCluster(onAllReplicas([deleted(KEY, 0)]));
  const askedMs: number[] = [];
  cluster.peers[0].alterReply = (kind, _, reply) => {
    if (kind === 'digests') askedMs.push(cluster.three.time.clock.monotonicMs());
    return { ...reply, busy: true };
  };
  expect((await cluster.run()).moved).toBe(0);
  expect(askedMs).toHaveLength(20);
  // The 19 pauses together take about one and a half anti-entropy intervals.
  expect((Math.max(...askedMs) - Math.min(...askedMs)) / DEFAULT_TIMING.antiEntropyMs).toBeCloseTo(
    1.5,
    0,
  );
  expect(cluster.peers[1].asked).not.toContain('digests');
});
