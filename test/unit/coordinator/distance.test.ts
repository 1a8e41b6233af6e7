// The effects of network latency, in a simulated cluster: the round trips of each operation, and
// the features that adapt to distance.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { LockQueues } from '../../../src/coordinator/watch/lock-queues.js';
import type { Kv } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { ROOT } from '../../support/paths.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const PAGE = join(ROOT, 'cluster/docs/networks.md');
const ROUND_TRIP_MS = 120;
/** The machines of the simulation: three nodes, and then the client. */
const NODES = [0, 1, 2];
const CLIENT = 3;
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

/**
 * The operations in the table of round trips in networks.md, by the first cell of their row. The
 * keys `a` and `b` have values, and are not contended.
 */
const OPERATIONS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  '`get` at `ONE`': (kv) => kv.get('a', { consistency: 'ONE' }),
  '`put` at `ONE`': (kv) => kv.put('a', '', { consistency: 'ONE' }),
  '`get`': (kv) => kv.get('a'),
  '`put`': (kv) => kv.put('a', ''),
  '`delete`': (kv) => kv.delete('a'),
  '`getMany`': (kv) => kv.getMany(['a', 'b']),
  'a page of `scan`': (kv) => kv.scan()[Symbol.asyncIterator]().next(),
  '`LINEARIZABLE` `get`': (kv) => kv.get('a', LINEARIZABLE),
  '`LINEARIZABLE` `put`': (kv) => kv.put('a', '', LINEARIZABLE),
  '`cas`': (kv) => kv.cas('a', { expect: { value: 'old' } }, ''),
  '`atomic` of one key': (kv) => kv.atomic('a', () => ''),
  '`lock`, if it is free': (kv) => kv.lock('c'),
  "a transaction's commit": (kv) => kv.transaction().put('a', '').put('b', '').commit(),
  'a transaction with one `getMany`': (kv) =>
    kv.transaction(async (tx) => {
      await tx.getMany(['a', 'b']);
      tx.put('a', '');
      tx.put('b', '');
    }),
  '`atomic` of two keys': (kv) => kv.atomic(['a', 'b'], () => ['', '']),
};

/** Puts a round trip of `roundTripMs` between each of `some` machines and each of the `others`. */
function setDistance(
  { world }: SimCluster,
  some: readonly number[],
  others: readonly number[],
  roundTripMs = ROUND_TRIP_MS,
): void {
  for (const one of some) {
    for (const other of others.filter((each) => each !== one)) {
      world.network.delay(one, other, roundTripMs / 2);
      world.network.delay(other, one, roundTripMs / 2);
    }
  }
}

/**
 * Returns the round trips that each operation takes if the `far` machines are distant from the
 * nodes.
 */
function roundTripsFrom(far: readonly number[]): Promise<number[]> {
  return withSimCluster(3, {}, async (sim) => {
    setDistance(sim, far, NODES);
    const connected = await sim.connect();
    const counts = [];
    for (const [name, operation] of Object.entries(OPERATIONS)) {
      const kv = connected.namespace(name);
      await kv.putMany(['a', 'b'].map((key) => [key, 'old'] as const));
      // Let the writes above finish on all replicas, so that they do not affect the measurement.
      await sim.sleep(2_000);
      const { wallMs } = sim;
      await operation(kv);
      counts.push(Math.round((sim.wallMs - wallMs) / ROUND_TRIP_MS));
    }
    return counts;
  });
}

test('each operation takes as many round trips as the page on networks says', async () => {
  const rows = readFileSync(PAGE, 'utf8').matchAll(/^\| (.+?) +\| (\d) +\| (\d) +\|$/gm);
  const stated = [...rows].map(([, name, client, nodes]) => [name, Number(client), Number(nodes)]);
  const [client, nodes] = [await roundTripsFrom([CLIENT]), await roundTripsFrom(NODES)];
  expect(stated).toEqual(Object.keys(OPERATIONS).map((name, at) => [name, client[at], nodes[at]]));
});

test('a scan of a distant cluster takes larger pages', () =>
  withSimCluster(3, {}, async (sim) => {
    const near = await sim.connect();
    await near.putMany(Array.from({ length: 8_000 }, (_, i) => [`k${i}`, ''] as const));
    setDistance(sim, [CLIENT], NODES);
    const far = await sim.connect();
    const { wallMs } = sim;
    let keys = 0;
    for await (const _ of far.scan()) keys++;
    // With the default of 1,000 keys per page, this would take eight round trips. Pages grow to
    // 4,000.
    expect([keys, Math.round((sim.wallMs - wallMs) / ROUND_TRIP_MS)]).toEqual([8_000, 2]);
  }));

test('a write does not abort a transaction that only waits for distant nodes', () =>
  withSimCluster(3, {}, async (sim) => {
    setDistance(sim, NODES, NODES, /* roundTripMs */ 400);
    const [one, other] = [await sim.connect(), await sim.connect()];
    // Let the nodes measure each other's response times.
    for (let i = 0; i < 60; i++) await other.put(`warm ${i}`, '', LINEARIZABLE);
    const commit = one.transaction().put('a', '').put('b', '').commit();
    // Write both keys while the commit is in progress, just over one round trip after it began.
    await sim.sleep(450);
    await Promise.all([
      commit,
      other.put('a', 'later', LINEARIZABLE),
      other.put('b', 'later', LINEARIZABLE),
    ]);
    expect(await one.getMany(['a', 'b'], LINEARIZABLE)).toEqual(['later', 'later']);
  }));

test('a lock fails after waitMs if a round trip takes most of its time to live', () =>
  withSimCluster(3, {}, async (sim) => {
    setDistance(sim, [CLIENT], NODES);
    const kv = await sim.connect();
    const locking = kv.lock('short', { ttlMs: 1.5 * ROUND_TRIP_MS, waitMs: 1_000 });
    await expect(Promise.race([locking, sim.sleep(5_000)])).rejects.toMatchObject({
      code: 'TIMED_OUT',
      message: expect.stringContaining('a longer ttlMs') as string,
      advice: expect.stringContaining('time to live') as string,
    });
    expect(await kv.lock('short', { ttlMs: 10_000, waitMs: 1_000 })).toMatchObject({ held: true });
  }));

test('each time that a distant waiter misses its turn for a lock and returns, turns last twice as long', async () => {
  const time = createVirtualTime(0);
  // A node gives the waiters for a lock turns to take it, at first of 100 ms.
  // `wait(key, ticket, waitMs)` resolves when the waiter with that ticket gets its turn.
  const queues = new LockQueues(time, { listeners: new Set() }, /* keyGroups */ false);
  const [key, distantTicket] = [Buffer.from('lock'), Uint8Array.of(1)];
  const turnsMs: number[] = [];
  for (let round = 0; round < 3; round++) {
    await queues.wait(key, distantTicket, 5_000);
    const sinceMs = time.clock.monotonicMs();
    // The distant waiter has its turn, and never uses it. Measure how long the next waiter waits.
    void queues
      .wait(key, Uint8Array.of(2, round), 5_000)
      .then(() => turnsMs.push(time.clock.monotonicMs() - sinceMs));
    await time.advance(900);
  }
  expect(turnsMs).toEqual([100, 200, 400]);
});
