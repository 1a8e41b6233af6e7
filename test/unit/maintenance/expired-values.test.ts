// While a replica is down, the horizon cannot advance, so nodes replace expired values with
// tombstones to free their space. These tests run a simulated cluster, with fast tombstone GC.
//
// `untilDisks(sim, 'tombstone tombstone old')` waits until n1, n2 and n3 hold those records.

import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { isAtOrBelow } from '../../../src/core/records/horizon.js';
import { decodeRecord } from '../../../src/core/records/record.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

const FAST_GC = { horizonEveryMs: 500, horizonLagMs: 2_000 };
const KEY = 'session/1';
const KEY_BYTES = Buffer.from(KEY);
const SHORT_LIVED = { ttlMs: 1_000, consistency: 'ALL' } as const;
const HOUR_MS = 3_600_000;

/** Returns the key's record on the disk of a node. */
function recordOn(sim: SimCluster, id: string): Uint8Array | undefined {
  return sim.machine(id).disk.holds(recordKey(KEY_BYTES));
}

function describeRecord(record: Uint8Array | undefined): string {
  const fields = record && decodeRecord(record);
  if (fields === undefined) return 'nothing';
  return fields.tombstone ? 'tombstone' : Buffer.from(fields.value).toString();
}

/** Describes what n1, n2 and n3 have on disk for the key, such as `tombstone tombstone old`. */
function disks(sim: SimCluster): string {
  return sim.world.nodes.map(({ id }) => describeRecord(recordOn(sim, id))).join(' ');
}

function untilDisks(sim: SimCluster, expected: string): Promise<number> {
  return sim.until(() => disks(sim) === expected);
}

test('an expired value is replaced while a node is down, and its older value does not return', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    await kv.put(KEY, 'old', { consistency: 'ALL' });
    sim.machine('n3').crash(/* powerLoss */ false);
    await kv.put(KEY, 'new', { ttlMs: 1_000 });
    await untilDisks(sim, 'tombstone tombstone old');
    expect(await kv.get(KEY)).toBeUndefined();
    sim.machine('n3').start();
    await untilDisks(sim, 'nothing nothing nothing');
  }));

test('a newer write that only the absent node has wins over the tombstone', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    await kv.put(KEY, 'old', SHORT_LIVED);
    await sim.sleep(10);
    await sim.store(['n3'], KEY, 'new');
    sim.machine('n3').crash(/* powerLoss */ false);
    await untilDisks(sim, 'tombstone tombstone new');
    sim.machine('n3').start();
    await untilDisks(sim, 'new new new');
    expect(await kv.get(KEY)).toBe('new');
  }));

test('the tombstone of a value below the horizon stays while a node is down, so that the value is not copied back', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    await kv.put(KEY, 'value', { ttlMs: 8_000, consistency: 'ALL' });
    const partition = partitionOf(hashKey(KEY_BYTES, /* keyGroups */ false));
    // Delete another key of the partition, so that its horizon advances past the value.
    let neighbor = 0;
    while (partitionOf(hashKey(Buffer.from(`${neighbor}`), false)) !== partition) neighbor++;
    await kv.delete(`${neighbor}`);
    await sim.sleep(5_000);
    const { committed } = sim.node('n1').replica.horizons.of(partition);
    expect(isAtOrBelow(recordOn(sim, 'n1') as Uint8Array, committed)).toBe(true);
    sim.machine('n3').crash(/* powerLoss */ false);
    await sim.sleep(10_000);
    expect(disks(sim)).toBe('tombstone tombstone value');
    sim.machine('n3').start();
    await untilDisks(sim, 'nothing nothing nothing');
  }));

test.each([
  ['one other node', ['n3']],
  ['no other node', ['n2', 'n3']],
])('a node that starts with its clock ahead and reaches %s replaces no live value', (_, down) =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    await kv.put(KEY, 'live', { ttlMs: HOUR_MS, consistency: 'ALL' });
    for (const id of ['n1', ...down]) sim.machine(id).crash(/* powerLoss */ false);
    sim.machine('n1').clock.setSkew(2 * HOUR_MS);
    sim.machine('n1').start();
    await sim.sleep(15_000);
    expect(disks(sim)).toBe('live live live');
  }),
);

test('the tombstone of a compare-and-set remembers its outcome, and the key can be taken again', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    sim.machine('n3').crash(/* powerLoss */ false);
    await kv.cas(KEY, { expect: 'absent', ttlMs: 1_000 }, 'first');
    await untilDisks(sim, 'first first nothing');
    const readTable = () => decodeRecord(recordOn(sim, 'n1') as Uint8Array)?.dedupTable?.join();
    const table = readTable();
    await untilDisks(sim, 'tombstone tombstone nothing');
    // The fallback makes the test fail if both tables are missing.
    expect(readTable() ?? 'none').toBe(table);
    await kv.cas(KEY, { expect: { value: 'first' } }, 'wrong');
    await kv.cas(KEY, { expect: 'absent' }, 'second');
    expect(await kv.get(KEY, { consistency: 'LINEARIZABLE' })).toBe('second');
  }));

test('a value whose tombstone was refused because of a promised ballot is replaced by a later pass', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    await (await sim.connect()).put(KEY, 'value', SHORT_LIVED);
    sim.machine('n3').crash(/* powerLoss */ false);
    const promises = ['n1', 'n2'].map((id) => sim.node(id).replica.promises);
    const ballot = encodeVersion({
      wallMs: sim.wallMs + 1,
      logical: 0,
      writerHi: 1,
      writerLo: 1,
    });
    for (const promised of promises) {
      // Promise a ballot above the value, and keep the node from settling that round by itself.
      promised.collectUnsettled = () => [];
      promised.raise(KEY_BYTES, hashKey(KEY_BYTES, /* keyGroups */ false), ballot);
    }
    await sim.sleep(6_000);
    expect(disks(sim)).toBe('value value value');
    // End the promises, so that the tombstone is no longer refused.
    for (const promised of promises)
      promised.endUpToHorizon(partitionOf(hashKey(KEY_BYTES, /* keyGroups */ false)), ballot);
    await untilDisks(sim, 'tombstone tombstone value');
  }));

test('values are also replaced if a connected replica keeps the horizon from moving', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    await (await sim.connect()).put(KEY, 'value', SHORT_LIVED);
    sim.machine('n3').disk.full = true;
    await untilDisks(sim, 'tombstone tombstone value');
    expect(sim.node('n1').connections.others.every(({ connected }) => connected)).toBe(true);
  }));

test('a watch receives no change when an expired value is replaced', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    sim.machine('n3').crash(/* powerLoss */ false);
    await kv.put(KEY, 'value', { ttlMs: 3_000 });
    const seen: string[] = [];
    for await (const change of kv.watch({ prefix: 'session/' })) {
      if (change.type !== 'put' && change.type !== 'delete') continue;
      // The first change is the put of KEY. The next must be that of session/2, and not a delete.
      if (seen.push(`${change.type} ${change.keyText}`) === 2) break;
      await untilDisks(sim, 'tombstone tombstone nothing');
      await kv.put('session/2', 'value');
    }
    expect(seen).toEqual(['put session/1', 'put session/2']);
  }));

test('a healthy cluster removes expired values without writing tombstones', () =>
  withSimCluster(3, FAST_GC, async (sim) => {
    const kv = await sim.connect();
    for (let i = 0; i < 50; i++) {
      await kv.put(`session/${i}`, 'value', SHORT_LIVED);
      await sim.sleep(200);
    }
    const replicas = sim.world.nodes.map(({ id }) => sim.node(id).replica);
    await sim.until(() => replicas.every(({ trees }) => trees.totals().records === 0));
    expect(sim.world.evidence().stored.filter(({ tombstone }) => tombstone)).toEqual([]);
  }));
