// A deleted key must stay deleted when a node returns weeks later with the key's old value.
//
// The simulated client's `put` and `delete` return a version if they succeed, and its `get` returns
// '' if the key has no record. `world.disagreement()` is '' once all replicas are equal.

import { expect, test } from 'vitest';
import { ALL_RECORDS } from '../../../src/replica/store/layout.js';
import { drawShape, LONGEST_REQUEST_MS } from '../world/shape.js';
import { Trace } from '../world/trace.js';
import type { SimClient } from '../clients/client.js';
import { World } from '../world/world.js';

const WEEKS_MS = 3 * 7 * 24 * 3_600_000;
const KEY = 'key/deleted';
const QUORUM = { level: 'QUORUM' } as const;

/** Runs `body` in virtual time, with three healthy nodes and a client. */
async function withCluster(
  body: (world: World, client: SimClient) => Promise<void>,
): Promise<void> {
  const shape = {
    ...drawShape({ seed: 1, nodes: 3, clients: 1 }),
    replication: 3,
    keys: [KEY],
    skewMs: 0,
    driftRate: 0,
    upkeep: {
      gossipMs: 300,
      antiEntropyMs: 300,
      horizonEveryMs: 500,
      horizonLagMs: 2_000,
      scrubMs: 100,
      maxRequestMs: LONGEST_REQUEST_MS,
    },
  };
  const world = new World(shape, new Trace(0), ['quorum'], undefined);
  await world.kernel.run(async () => {
    for (const node of world.nodes) node.start();
    await until(world, () =>
      world.nodes.every(({ node }) => node?.replica.servingState.state === 'serving'),
    );
    await body(world, await world.addClient(/* host */ 3));
  });
  expect(world.problems).toEqual([]);
}

async function until(world: World, holds: () => boolean): Promise<void> {
  const endMs = world.kernel.nowMs + 60_000;
  while (!holds()) {
    if (world.kernel.nowMs > endMs) throw new Error('a minute was not enough');
    await world.kernel.sleep(50);
  }
}

/**
 * Advances the clocks of all machines, without writes. Setting only the wall clocks would not do:
 * nodes distrust such a jump for a day.
 */
async function letWeeksPass(world: World): Promise<void> {
  for (const host of world.hosts()) world.clockOf(host).skip(WEEKS_MS);
  await world.kernel.sleep(30_000);
}

/** The nodes that store a record of the key, whether a value or a tombstone. */
function holders(world: World): string[] {
  return world.nodes.filter(({ disk }) => disk.entries(ALL_RECORDS).length > 0).map(({ id }) => id);
}

test('a tombstone is kept for a node that is down for weeks, so its return does not revive the key', async () => {
  await withCluster(async (world, client) => {
    const away = world.nodes[2] as World['nodes'][number];
    expect(await client.put(KEY, { level: 'ALL' })).toBeDefined();
    away.crash(/* powerLoss */ false);
    expect(await client.delete(KEY, QUORUM)).toBeDefined();
    await letWeeksPass(world);
    // n3 still has the value, so n1 and n2 keep the tombstone.
    expect(holders(world)).toEqual(['n1', 'n2', 'n3']);
    away.start();
    await until(world, () => world.disagreement() === '' && holders(world).length === 0);
    expect(await client.get(KEY, { level: 'ALL' })).toBe('');
  });
});

test('restoring a folder from before a delete does not revive the key, even after the tombstone is dropped', async () => {
  await withCluster(async (world, client) => {
    const restored = world.nodes[2] as World['nodes'][number];
    expect(await client.put(KEY, { level: 'ALL' })).toBeDefined();
    const folder = restored.disk.backup();
    expect(await client.delete(KEY, QUORUM)).toBeDefined();
    await letWeeksPass(world);
    await until(world, () => holders(world).length === 0);
    restored.crash(/* powerLoss */ false);
    restored.disk.restore(folder);
    expect(holders(world)).toEqual(['n3']);
    restored.start();
    await until(world, () => world.disagreement() === '' && holders(world).length === 0);
    expect(await client.get(KEY, { level: 'ALL' })).toBe('');
  });
});
