// Six nodes in two regions, with a real delay between the regions. `startLoad` returns a function
// that stops the load and returns its results.
//
// `runLoad(level, n)` writes and reads n keys, and returns the latencies in ms of each kind of
// request.

import { expect, test } from 'vitest';
import { Network } from './network.js';
import { ROUND_TRIP_MS, TwoRegions } from './regions.js';

const STEADY_LOAD = { consistency: 'LOCAL_QUORUM', pauseMs: 50 } as const;

test('no local request fails during a rolling restart or a cut link, and the regions converge', async () => {
  await using network = await Network.create();
  const cluster = await TwoRegions.start(network);
  const { east, west } = cluster;
  const loads = [
    await east.startLoad(STEADY_LOAD),
    await west.startLoad(STEADY_LOAD),
    await east.startLoad({ ...STEADY_LOAD, consistency: 'LOCAL_ONE' }),
  ];

  // A request that needed the other region could never be faster than the link.
  const { put, get, scan } = await east.runLoad('LOCAL_QUORUM', 30);
  for (const timesMs of [put, get, scan]) expect(Math.min(...timesMs)).toBeLessThan(ROUND_TRIP_MS);
  expect(Math.min(...(await east.runLoad('QUORUM', 3)).put)).toBeGreaterThan(ROUND_TRIP_MS);
  // The two calls of `runLoad` wrote 30 and 3 keys.
  let written = 30 + 3;

  for (const node of cluster.nodes) {
    await node.stop('SIGTERM');
    node.start();
    await node.ready();
    await cluster.untilConnected();
  }

  const heal = await cluster.cut();
  // Each node now reaches only the two others of its region.
  await cluster.untilConnected(2);
  for (const node of cluster.nodes) await node.ready();
  for (const region of [east, west]) {
    loads.push(await region.startLoad({ consistency: 'LOCAL_QUORUM', keys: 50 }));
    // A put at the default level, QUORUM, needs both regions and must fail.
    expect(await region.kvctl('put', 'global', 'x').ended).not.toBe(0);
    await region
      .kvctl('put', 'shared', region.zone, '--consistency', 'LOCAL_QUORUM', '--zone', region.zone)
      .result();
  }
  for (const finish of loads) {
    const result = await finish();
    expect(result.failures).toEqual([]);
    written += result.put.length;
  }

  await heal();
  await cluster.untilConverged();
  for (const region of [east, west]) {
    const local = ['--consistency', 'LOCAL_ONE', '--zone', region.zone];
    // West wrote `shared` last, so its value wins in both regions.
    expect(await region.kvctl('get', 'shared', ...local).result()).toContain('west');
    const exported = await region.kvctl('export', '-', ...local).result();
    // The failed QUORUM put may or may not have taken effect.
    const lines = exported.trim().split('\n');
    // The one extra key is `shared`.
    expect(lines.filter((line) => !line.includes('"global"'))).toHaveLength(written + 1);
  }
});

test('no request fails while the replication factor changes from three to six and back', async () => {
  await using network = await Network.create();
  const cluster = await TwoRegions.start(network, /* replication */ 3);
  const { east, west } = cluster;
  const loads = [
    await east.startLoad(STEADY_LOAD),
    await west.startLoad({ consistency: 'QUORUM' }),
  ];
  await east.runLoad('LOCAL_QUORUM', 300);
  for (const factor of ['6', '5', '4', '3'])
    await east.kvctl('cluster', 'replication', factor).result();
  for (const finish of loads) expect((await finish()).failures).toEqual([]);
  await cluster.untilConverged();
});
