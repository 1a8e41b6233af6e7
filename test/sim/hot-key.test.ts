import { expect, test } from 'vitest';
import type { Kv } from '../../src/index.js';
import { drawShape } from './shape.js';
import { Trace } from './trace.js';
import { World } from './world.js';

type Work = (kv: Kv<string>) => Promise<unknown>;

const NODES = [0, 1, 2];
const STEP_MS = 20;
const STORM_MS = 10_000;

const put: Work = (kv) => kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });
const lock: Work = async (kv) => (await kv.lock('hot', { waitMs: 5_000 })).release();

/** Three nodes, all well. The client at index i is on host 3 + i. */
async function inCluster(
  clients: number,
  live: (world: World, kvs: Kv<string>[]) => Promise<void>,
): Promise<void> {
  const shape = { ...drawShape({ seed: 1, nodes: 3, clients }), replication: 3, skewMs: 0 };
  const world = new World(shape, new Trace(0), ['quorum'], undefined);
  await world.kernel.run(async () => {
    for (const node of world.nodes) node.start();
    await world.kernel.sleep(3_000);
    const kvs: Kv<string>[] = [];
    for (let at = 0; at < clients; at++)
      kvs.push((await world.addClient(3 + at))['kv'] as Kv<string>);
    await live(world, kvs);
  });
}

/** Successes a second of callers that each wait for their answer. */
async function rateOf(
  { kernel }: World,
  callers: number,
  forMs: number,
  call: () => Promise<unknown>,
): Promise<number> {
  const untilMs = kernel.nowMs + forMs;
  let successes = 0;
  const caller = async (): Promise<void> => {
    while (kernel.nowMs < untilMs)
      await call().then(() => (successes += Number(kernel.nowMs < untilMs)));
  };
  await Promise.all(Array.from({ length: callers }, caller));
  return (successes * 1_000) / forMs;
}

test.each([
  { name: 'LINEARIZABLE puts', work: put, callers: 128, apartMs: 60, connections: 1, load: 5 },
  { name: 'LINEARIZABLE puts', work: put, callers: 128, apartMs: 60, connections: 8, load: 5 },
  { name: 'locks', work: lock, callers: 16, apartMs: 0, connections: 8, load: 2 },
  { name: 'locks', work: lock, callers: 16, apartMs: 0, connections: 8, load: 10 },
])(
  '$name of one key from $connections connections keep their rate at $load times the load',
  async ({ work, callers, apartMs, connections, load }) => {
    await inCluster(connections, async (world, kvs) => {
      const { kernel, network } = world;
      for (const from of NODES)
        for (const to of NODES) if (from !== to) network.delay(from, to, apartMs);
      let [turn, begun, ended, successes] = [0, 0, 0, 0];
      const call = () => work(kvs[turn++ % connections] as Kv<string>);
      await rateOf(world, 1, 2_000, call);
      const capacity = await rateOf(world, callers, 3_000, call);
      for (let ms = STEP_MS; ms <= STORM_MS; ms += STEP_MS) {
        if (ms === STORM_MS / 2) successes = 0;
        for (; begun < (ms * load * capacity) / 1_000; begun++) {
          void call()
            .then(
              () => successes++,
              () => {},
            )
            .finally(() => ended++);
        }
        await kernel.sleep(STEP_MS);
      }
      expect((successes * 2_000) / STORM_MS).toBeGreaterThan(0.9 * capacity);
      await kernel.sleep(2_000);
      expect(ended).toBe(begun);
    });
  },
);

test.each([50, 150])(
  'a client %s ms away writes a key that near clients write at full speed',
  async (awayMs) => {
    await inCluster(2, async (world, [near, far]) => {
      for (const node of NODES) {
        world.network.delay(4, node, awayMs);
        world.network.delay(node, 4, awayMs);
      }
      const [nearRate, farRate] = await Promise.all([
        rateOf(world, 64, 4_000, () => put(near as Kv<string>)),
        rateOf(world, 1, 4_000, () => put(far as Kv<string>)),
      ]);
      expect(nearRate).toBeGreaterThan(200);
      expect(farRate).toBeGreaterThan(1_000 / (6 * awayMs));
    });
  },
);
