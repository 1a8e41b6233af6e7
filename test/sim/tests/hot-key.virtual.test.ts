import { describe, expect, test } from 'vitest';
import type { Kv, KvError } from '../../../src/index.js';
import { BatchVersions } from '../../../src/coordinator/paxos/batch-versions.js';
import { DEFAULT_TIMEOUT_MS } from '../../../src/core/limits.js';
import { WriterTables } from '../../../src/core/paxos/writer-tables.js';
import { around } from '../../features/transactions/interference.js';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { lawsOf, type Law } from '../check/laws.js';
import type { FaultName } from '../world/faults.js';
import { run } from '../run.js';
import { drawShape } from '../world/shape.js';
import { Trace } from '../world/trace.js';
import { World } from '../world/world.js';

type Work = (kv: Kv<string>) => Promise<unknown>;

const NODES = [0, 1, 2];
const STEP_MS = 20;
const STORM_MS = 10_000;
/** One data centre. */
const QUICK = {
  tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
  disk: { syncMs: 1, readMs: 0.1, walkMs: 0.5, openMs: 20 },
};

const put: Work = (kv) => kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });
/** Unlike puts, many of these are in flight from one connection. */
const cas: Work = (kv) => kv.cas('hot', { expect: 'absent' }, 'v');
const lock: Work = async (kv) => (await kv.lock('hot', { waitMs: 5_000 })).release();

/** Three nodes, all well. The client at index i is on host 3 + i. */
async function inCluster(
  clients: number,
  live: (world: World, kvs: Kv<string>[]) => Promise<void>,
): Promise<void> {
  const drawn = drawShape({ seed: 1, nodes: 3, clients });
  const members = drawn.members.map((member, at) => ({ ...member, zone: `z${at + 1}` }));
  const shape = { ...drawn, ...QUICK, members, replication: 3, skewMs: 0 };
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
  { name: 'LINEARIZABLE puts', work: put, callers: 128, apartMs: 60, connections: 1, load: 10 },
  { name: 'LINEARIZABLE puts', work: put, callers: 128, apartMs: 60, connections: 8, load: 10 },
  { name: 'LINEARIZABLE puts', work: put, callers: 128, apartMs: 60, connections: 32, load: 10 },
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
        if (ms === 2_000) successes = 0;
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
      expect((successes * 1_000) / (STORM_MS - 2_000)).toBeGreaterThan(0.7 * capacity);
      await kernel.sleep(DEFAULT_TIMEOUT_MS + 100);
      expect(ended).toBe(begun);
    });
  },
);

// An SDK of an earlier release, or one in another zone, asks another node than the near clients do.
describe.each(['the same', 'another'])('through %s coordinator', (which) => {
  test.each([50, 150])(
    'a client %s ms away writes a key that near clients write at full speed',
    async (awayMs) => {
      await inCluster(2, async (world, [near, far]) => {
        for (const node of NODES) {
          world.network.delay(4, node, awayMs);
          world.network.delay(node, 4, awayMs);
        }
        const zone = which === 'another' ? 'z2' : 'z1';
        const [nearRate, farRate] = await Promise.all([
          rateOf(world, 16, 2_000, () => put(near?.with({ zone: 'z1' }) as Kv<string>)),
          rateOf(world, 1, 2_000, () => put(far?.with({ zone }) as Kv<string>)),
        ]);
        expect(nearRate).toBeGreaterThan(200);
        expect(farRate).toBeGreaterThan(1_000 / (6 * awayMs));
      });
    },
  );
});

/** The codes of the writes that have failed; `late` if the last ones took long. */
async function failuresOf(connections: number, callers: number, work = cas): Promise<string[]> {
  const codes = new Set<string>();
  await inCluster(connections, async ({ kernel, network, nodes }, kvs) => {
    // The connections notice the silence one after the other.
    for (const at of kvs.keys())
      for (const node of NODES) network.delay(3 + at, node, 10 + 15 * (at % 4));
    const untilMs = kernel.nowMs + 900;
    const writing = Array.from({ length: callers }, async (_, n) => {
      while (kernel.nowMs < untilMs)
        await work(kvs[n % connections] as Kv<string>).catch(({ code }: KvError) =>
          codes.add(code),
        );
    });
    await kernel.sleep(200);
    const coordinator = nodes.findIndex(({ node }) => node?.coordinator.counters.rounds !== 0);
    // Its last rounds take effect, but their answers do not arrive.
    for (const at of kvs.keys()) network.delay(coordinator, 3 + at, 60_000);
    await kernel.sleep(100);
    nodes[coordinator]?.pause();
    await Promise.all(writing);
    if (kernel.nowMs - untilMs > 300) codes.add('late');
  });
  return [...codes];
}

describe('when the coordinator of a hot key freezes', () => {
  test.each([
    [1, 256],
    [4, 256],
    [12, 600],
  ])('no write fails: %i connections, %i callers', async (connections, callers) => {
    expect(await failuresOf(connections, callers)).toEqual([]);
  });

  test('no put fails', async () => {
    expect(await failuresOf(12, 600, put)).toEqual([]);
  });

  test('writes are seen to fail if the key keeps only one table', async () => {
    around(WriterTables, 'encode', () => new Uint8Array());
    expect(await failuresOf(4, 256)).toContain('REFUSED');
  });
});

async function lawsBroken(seed: number, faults?: FaultName[]): Promise<Law[]> {
  const wish = { seed, nodes: 3, clients: 5, faultsMs: 1_000, workloads: ['one-key'] } as const;
  const shape = { ...QUICK, thinkMs: 1, skewMs: 0, upgrades: false };
  const { violations, isVoid } = await run({ ...wish, shape, ...(faults && { faults }) });
  expect(isVoid).toBe(false);
  return lawsOf(violations);
}

describe('requests of all kinds that share the rounds of one key', () => {
  test.each([1, 2])('keep all laws in seed %i', async (seed) => {
    expect(await lawsBroken(seed)).toEqual([]);
  });

  test('are seen to lose an addition if a read between two does not end the changes', async () => {
    letDefectPassAssertions();
    // Only a write asks for a version, and a write still ends them.
    let isWrite = false;
    around(BatchVersions, 'peekNext', (next, given) => {
      isWrite = true;
      return next(...given);
    });
    around(BatchVersions, 'markExposed', (reveal) => {
      if (isWrite) reveal();
      isWrite = false;
    });
    // It takes a coincidence, which about one seed in four has.
    let laws: Law[] = [];
    for (let seed = 3; seed < 20 && laws.length === 0; seed++) laws = await lawsBroken(seed, []);
    expect(laws).toEqual(['version-order']);
  });

  test('are seen to get one version if it is not used up', async () => {
    letDefectPassAssertions();
    around(BatchVersions, 'markUsed', (use, [version]) =>
      version === undefined ? use(version) : undefined,
    );
    expect(await lawsBroken(2, [])).toEqual(['version-order']);
  });

  test('are seen to get falling versions if a write gets a stamp that is too old', async () => {
    letDefectPassAssertions();
    around(BatchVersions, 'peekNext', (next, given) => {
      const version = next(...given);
      return version && { ...version, wallMs: version.wallMs - 100 };
    });
    expect(await lawsBroken(2, [])).toContain('version-order');
  });
});
