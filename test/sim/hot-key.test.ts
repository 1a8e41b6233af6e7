import { expect, test } from 'vitest';
import type { Kv } from '../../src/index.js';
import { drawShape } from './shape.js';
import { Trace } from './trace.js';
import { World } from './world.js';

type Work = (kv: Kv<string>) => Promise<unknown>;

const STEP_MS = 20;
const STORM_MS = 12_000;

/** Successes a second: of 16 callers that wait for their answers, and late in a storm. */
async function ratesOf(work: Work, connections: number, load: number) {
  const shape = {
    ...drawShape({ seed: 1, nodes: 3, clients: connections }),
    replication: 3,
    skewMs: 0,
  };
  const world = new World(shape, new Trace(0), ['quorum'], undefined);
  const { kernel } = world;
  const seen = { capacity: 0, inStorm: 0, openAfter: 0 };
  await kernel.run(async () => {
    for (const node of world.nodes) node.start();
    await kernel.sleep(3_000);
    const kvs: Kv<string>[] = [];
    while (kvs.length < connections)
      kvs.push((await world.addClient(3 + kvs.length))['kv'] as Kv<string>);
    let [begun, ended, successes] = [0, 0, 0];
    const call = async (): Promise<void> => {
      await work(kvs[begun++ % connections] as Kv<string>).then(
        () => successes++,
        () => {},
      );
      ended++;
    };
    const untilMs = kernel.nowMs + 2_000;
    const caller = async (): Promise<void> => {
      while (kernel.nowMs < untilMs) await call();
    };
    const callers = Promise.all(Array.from({ length: 16 }, caller));
    await kernel.sleep(2_000);
    seen.capacity = successes / 2;
    await callers;
    begun = ended = 0;
    for (let ms = STEP_MS; ms <= STORM_MS; ms += STEP_MS) {
      if (ms === STORM_MS / 2) successes = 0;
      while (begun < (ms * load * seen.capacity) / 1_000) void call();
      await kernel.sleep(STEP_MS);
    }
    seen.inStorm = (successes * 2_000) / STORM_MS;
    await kernel.sleep(2_000);
    seen.openAfter = begun - ended;
  });
  return seen;
}

const WORKS = {
  'LINEARIZABLE puts': (kv) => kv.put('hot', 'v', { consistency: 'LINEARIZABLE' }),
  locks: async (kv) => (await kv.lock('hot', { waitMs: 5_000 })).release(),
} satisfies Record<string, Work>;

test.each([
  ['LINEARIZABLE puts', 1, 10],
  ['locks', 8, 2],
  ['locks', 8, 10],
] as const)(
  '%s of one key from %s connections keep their rate at %s times the load',
  async (name, connections, load) => {
    const seen = await ratesOf(WORKS[name], connections, load);
    expect(seen.inStorm).toBeGreaterThan(0.9 * seen.capacity);
    expect(seen.openAfter).toBe(0);
  },
);
