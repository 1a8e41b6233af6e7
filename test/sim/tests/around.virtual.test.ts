// A coordinator must work around a slow replica by itself. Each client here can reach only one
// node, so the SDK cannot help by choosing another coordinator. pauses.virtual.test.ts tests the
// SDK. Nodes are given by index: node 0 coordinates the requests under test. All times are virtual.

import { describe, expect, test } from 'vitest';
import { withoutStages } from '../../features/transactions/interference.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { SimNode } from '../world/node.js';
import { drawShape } from '../world/shape.js';
import { Trace } from '../world/trace.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import { World } from '../world/world.js';

/** The one-way delay of a healthy link. */
const LINK_MS = 0.2;
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

/** Three nodes on hosts 0 to 2. The client of node i is on host 3 + i, and reaches only node i. */
class PinnedCluster {
  constructor(readonly world: World) {}

  node(at: number): SimNode {
    return this.world.nodes[at] as SimNode;
  }

  async clientOf(at: number): Promise<Kv<string>> {
    const { network } = this.world;
    for (const other of [0, 1, 2]) if (other !== at) network.cut(3 + at, other);
    const client = await this.world.addClient(3 + at);
    // The simulated client's own connection of the SDK.
    return client['connected']().with({ timeoutMs: 30_000 });
  }

  /** Calls `change` for both directions between the node and each other node. */
  forEachLink(at: number, change: (from: number, to: number) => void): void {
    for (const other of [0, 1, 2].filter((one) => one !== at)) {
      change(at, other);
      change(other, at);
    }
  }

  /** Makes each link of the node take `ms` in one direction. */
  slowDown(at: number, ms: number): void {
    this.forEachLink(at, (from, to) => this.world.network.slowDown(from, to, ms / LINK_MS));
  }

  /** Has `callers` callers repeat `call` for `durationMs`. Returns the latencies, ascending. */
  async latencies(durationMs: number, callers: number, call: (i: number) => Promise<unknown>) {
    const { kernel } = this.world;
    const endMs = kernel.nowMs + durationMs;
    const latencies: number[] = [];
    let calls = 0;
    const repeat = async (): Promise<void> => {
      while (kernel.nowMs < endMs) {
        const beganMs = kernel.nowMs;
        await call(calls++);
        latencies.push(kernel.nowMs - beganMs);
        // More callers pause longer, so that the total load stays about the same.
        await kernel.sleep(callers * 3);
      }
    };
    await Promise.all(Array.from({ length: callers }, repeat));
    return latencies.sort((a, b) => a - b);
  }

  /** How many replica calls node 0 has hedged. */
  get hedges(): number {
    return this.node(0).node?.coordinator.counters.hedges ?? 0;
  }
}

async function withPinnedCluster(body: (sim: PinnedCluster) => Promise<void>): Promise<void> {
  const shape = {
    ...drawShape({ seed: 1, nodes: 3, clients: 3 }),
    replication: 3,
    skewMs: 0,
    driftRate: 0,
    tempo: { delayMs: LINK_MS, grainMs: 0, tailChance: 0 },
    disk: { syncMs: 1, readMs: 0.1, walkMs: 0.2, openMs: 20 },
    upkeep: DEFAULT_TIMING,
  };
  const world = new World(shape, new Trace(0), ['quorum'], undefined);
  await world.kernel.run(async () => {
    for (const node of world.nodes) node.start();
    await world.kernel.sleep(4_000);
    await body(new PinnedCluster(world));
  });
  expect(world.problems).toEqual([]);
}

const FAULTS = {
  'is frozen': (sim: PinnedCluster, at: number) => sim.node(at).pause(),
  'is cut off': (sim: PinnedCluster, at: number) =>
    sim.forEachLink(at, (from, to) => sim.world.network.cut(from, to)),
  'has a disk that hangs': (sim: PinnedCluster, at: number) => {
    sim.node(at).disk.slowness = 1e9;
  },
};

const scanPage = async (kv: Kv<string>): Promise<void> => {
  for await (const entry of kv.scan({ prefix: 'k', limit: 5 })) void entry;
};

/** Each kind of request: its latency limit in ms, and a function that makes the i-th request. */
const CALLS: Record<string, [number, (kv: Kv<string>, i: number) => Promise<unknown>]> = {
  get: [100, (kv, i) => kv.get(`k${i % 5}`)],
  'get at ONE': [100, (kv, i) => kv.get(`absent${i}`, { consistency: 'ONE' })],
  scan: [100, scanPage],
  'LINEARIZABLE get': [200, (kv, i) => kv.get(`k${i % 5}`, LINEARIZABLE)],
  'LINEARIZABLE put': [200, (kv, i) => kv.put(`l${i % 5}`, 'w', LINEARIZABLE)],
  transaction: [500, (kv, i) => transact(kv, `a${i % 50}`, `b${i % 50}`)],
};

function transact(kv: Kv<string>, ...keys: string[]): Promise<unknown> {
  return kv.atomic(keys, (values) => values.map((value) => `${Number(value ?? 0) + 1}`));
}

describe.each([
  ['is frozen', 1],
  ['is frozen', 2],
  ['is cut off', 1],
  ['has a disk that hangs', 0],
  ['has a disk that hangs', 1],
  ['has a disk that hangs', 2],
] as const)('while node 0 coordinates and one node %s (node %i)', (fault, victim) => {
  test('every request stays within its latency limit', async () => {
    await withPinnedCluster(async (sim) => {
      const kv = await sim.clientOf(0);
      const other = await sim.clientOf(victim === 1 ? 2 : 1);
      void sim.world.kernel.sleep(200).then(() => FAULTS[fault](sim, victim));
      const tooLong: string[] = [];
      const run = async (name: string, limitMs: number, call: (i: number) => Promise<unknown>) => {
        const longestMs = (await sim.latencies(1_000, 4, call)).at(-1) as number;
        if (longestMs > limitMs) tooLong.push(`${name}: ${Math.round(longestMs)} ms`);
      };
      await Promise.all([
        run('put', 100, (i) => other.put(`k${i % 5}`, 'v')),
        run('rival put', 200, (i) => other.put(`l${i % 5}`, 'v', LINEARIZABLE)),
        ...Object.entries(CALLS).map(([name, [ms, call]]) => run(name, ms, (i) => call(kv, i))),
      ]);
      expect(tooLong).toEqual([]);
    });
  });
});

test.each([1, 2])(
  'a second after the round trips to node %i slow to 200 ms, no p99 is above twice the healthy one',
  async (victim) => {
    await withPinnedCluster(async (sim) => {
      const kv = await sim.clientOf(0);
      const p99s = (durationMs: number) =>
        Promise.all(
          Object.values(CALLS).map(async ([, call]) => {
            const latencies = await sim.latencies(durationMs, 1, (i) => call(kv, i));
            return latencies[Math.floor(latencies.length * 0.99)] as number;
          }),
        );
      const healthy = await p99s(500);
      sim.slowDown(victim, 100);
      // The coordinator gets one second to adapt.
      await p99s(1_000);
      const slowed = await p99s(1_000);
      expect(Object.keys(CALLS).filter((_, i) => slowed[i]! > 2 * healthy[i]!)).toEqual([]);
    });
  },
);

test.each([
  { request: 'put', path: 'stage', limitMs: 100, options: {} },
  { request: 'put', path: 'intents', limitMs: 100, options: {} },
  { request: 'LINEARIZABLE put', path: 'stage', limitMs: 200, options: LINEARIZABLE },
  { request: 'LINEARIZABLE put', path: 'intents', limitMs: 200, options: LINEARIZABLE },
] as const)(
  'a $request settles the $path of a frozen coordinator within $limitMs ms',
  async ({ path, limitMs, options }) => {
    // A transaction locks its keys with one stage, or, if stages are off, with an intent on each
    // key.
    if (path === 'intents') withoutStages();
    await withPinnedCluster(async (sim) => {
      const { kernel } = sim.world;
      const [kv, abandoning] = [await sim.clientOf(0), await sim.clientOf(2)];
      transact(abandoning, 'a', 'b').catch(() => {});
      const { openRecords, stages } = sim.node(0).node!.replica;
      // Freeze the transaction's coordinator as soon as node 0 has locked both keys.
      while (openRecords.size !== 2 && stages.list().length === 0) await kernel.sleep(0.05);
      sim.node(2).pause();
      const beganMs = kernel.nowMs;
      await kv.put('a', 'v', options);
      expect(kernel.nowMs - beganMs).toBeLessThan(limitMs);
    });
  },
);

test.each(['is cut off', 'has a disk that hangs'] as const)(
  'a watch moves to another feeder within a second if its feeder %s',
  async (fault) => {
    await withPinnedCluster(async (sim) => {
      const { kernel, network } = sim.world;
      const [kv, writer] = [await sim.clientOf(0), await sim.clientOf(1)];
      const changes = kv.watch({ prefix: 'k' })[Symbol.asyncIterator]();
      const change = async (): Promise<void> => {
        await writer.put('k', 'v');
        while ((await changes.next()).value?.type !== 'put');
      };
      await change();
      // Let the watching client, on host 3, reach the other nodes too.
      for (const other of [1, 2]) network.uncut(3, other);
      // Within 8 s the SDK connects to all nodes, and each becomes able to continue the watch.
      await sim.latencies(8_000, 1, () => change().then(() => kernel.sleep(500)));
      FAULTS[fault](sim, 0);
      expect((await sim.latencies(1_000, 1, change)).at(-1)).toBeLessThan(1_000);
    });
  },
);

test('a page of a snapshot does not wait for a frozen node', async () => {
  await withPinnedCluster(async (sim) => {
    const { coordinator } = sim.node(0).node as NonNullable<SimNode['node']>;
    const { kernel } = sim.world;
    const none = new Uint8Array(0);
    const range = { gte: none, lt: none, token: none, traceparent: none, reverse: false };
    const call = { ...range, kind: 'snapshot', level: 'QUORUM', zone: '', limit: 10 } as const;
    const ask = (step: 'hold' | 'page', snapshotMs: number) =>
      coordinator.page(
        { ...call, step, snapshotMs, keysOnly: false, valuesAfterMs: 0, timeoutMs: 30_000 },
        sim.node(0).clock.monotonicMs() + 30_000,
      );
    // `hold` with the time 0 creates a snapshot, and returns its time.
    const { snapshotMs } = (await ask('hold', 0)) as { snapshotMs: number };
    await kernel.sleep(3_000);
    for (const victim of [1, 2]) {
      sim.node(victim).pause();
      const beganMs = kernel.nowMs;
      expect(await ask('page', snapshotMs)).toMatchObject({ kind: 'page' });
      expect(kernel.nowMs - beganMs).toBeLessThan(100);
      sim.node(victim).resume();
      await kernel.sleep(100);
    }
  });
});

test('no request takes 100 ms while the other two nodes are cut off in alternation', async () => {
  await withPinnedCluster(async (sim) => {
    const { network } = sim.world;
    const kv = await sim.clientOf(0);
    const longestMs = async (durationMs: number): Promise<number> => {
      const all = Object.values(CALLS).map(([, call]) =>
        sim.latencies(durationMs, 4, (i) => call(kv, i)),
      );
      return Math.max(...(await Promise.all(all)).flat());
    };
    for (const victim of [1, 2, 1]) {
      FAULTS['is cut off'](sim, victim);
      expect(await longestMs(500)).toBeLessThan(100);
      sim.forEachLink(victim, (from, to) => network.uncut(from, to));
      // Keep up the load while the node recovers.
      await longestMs(2_000);
    }
  });
});

describe.each<[string, (sim: PinnedCluster, at: number) => void]>([
  ['links', (sim, at) => sim.forEachLink(at, (from, to) => sim.world.network.delay(from, to, 200))],
  ['disks', (sim, at) => void (sim.node(at).disk.slowness = 200)],
])('when the %s of all nodes become slow at once', (_what, slowDown) => {
  test.each<[string, (kv: Kv<string>, i: number) => Promise<unknown>]>([
    ['gets', (kv, i) => kv.get(`k${i % 50}`)],
    ['gets and puts', (kv, i) => (i % 2 === 0 ? kv.put(`k${i}`, 'v') : kv.get(`k${i - 99}`))],
    ['LINEARIZABLE puts', (kv, i) => kv.put(`l${i}`, 'v', LINEARIZABLE)],
    ['scans', scanPage],
  ])('hardly any %s are hedged once the coordinator has adapted', async (_name, call) => {
    await withPinnedCluster(async (sim) => {
      const { kernel } = sim.world;
      const kv = await sim.clientOf(0);
      for (let i = 0; i < 50; i++) await call(kv, i);
      for (const at of [0, 1, 2]) slowDown(sim, at);
      let calls = 50;
      const callUpTo = (last: number) =>
        Promise.all(
          Array.from({ length: 50 }, async (_, caller) => {
            await kernel.sleep(caller / 10);
            while (calls < last) await call(kv, calls++);
          }),
        );
      // These calls teach the coordinator the new latency.
      await callUpTo(200);
      const before = sim.hedges;
      await callUpTo(600);
      // Under 3 % of these 400 calls.
      expect(sim.hedges - before).toBeLessThan(10);
    });
  });
});

test('under 1 % of requests are hedged when all links are slow and the coordinator freezes briefly', async () => {
  await withPinnedCluster(async (sim) => {
    const kv = await sim.clientOf(0);
    // The links of two nodes are all the links among three.
    for (const at of [0, 1]) sim.slowDown(at, 50);
    const calls = Object.values(CALLS).map(([, call]) => call);
    const load = () =>
      sim.latencies(3_000, 30, (i) =>
        // One request in four is a LINEARIZABLE put. The others are the plain reads of `CALLS`.
        i % 4 === 0 ? kv.put(`m${i}`, 'v', LINEARIZABLE) : calls[i % 3]!(kv, i),
      );
    await load();
    const before = sim.hedges;
    const { kernel } = sim.world;
    void kernel.sleep(1_000).then(() => sim.node(0).pause());
    void kernel.sleep(1_500).then(() => sim.node(0).resume());
    const { length } = await load();
    expect(sim.hedges - before).toBeLessThan(length / 100);
  });
});
