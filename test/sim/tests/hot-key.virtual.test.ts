// Many callers make LINEARIZABLE requests on one key, so the coordinator batches them into shared
// Paxos rounds. These tests cover throughput, fairness, failover and the versions of such requests.
//
// A law is a guarantee that the simulation checks. The law `version-order` requires that versions
// follow the order in which writes took effect. `around(Class, 'method', f)` replaces a method
// until the test ends, and passes `f` the original method, the arguments and the instance.
// `letDefectPassAssertions` turns off the product's own assertions, so that a law must detect a
// planted defect.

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
/** An overload lasts `OVERLOAD_MS`, and starts new calls every `STEP_MS`. */
const STEP_MS = 20;
const OVERLOAD_MS = 10_000;
/** The rate is not measured at the start of an overload. */
const WARM_UP_MS = 2_000;
/** The latencies of one data center. */
const DATA_CENTER = {
  tempo: { delayMs: 0.3, grainMs: 0, tailChance: 0 },
  disk: { syncMs: 1, readMs: 0.1, walkMs: 0.5, openMs: 20 },
};

const put: Work = (kv) => kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });
/** A connection can have many compare-and-sets of one key in flight, unlike puts. */
const cas: Work = (kv) => kv.cas('hot', { expect: 'absent' }, 'v');
const lock: Work = async (kv) => (await kv.lock('hot', { waitMs: 5_000 })).release();

/** Starts three healthy nodes. The client at index i is on host 3 + i. */
async function withCluster(
  clients: number,
  body: (world: World, kvs: Kv<string>[]) => Promise<void>,
): Promise<void> {
  const drawn = drawShape({ seed: 1, nodes: 3, clients });
  const members = drawn.members.map((member, at) => ({ ...member, zone: `z${at + 1}` }));
  const shape = { ...drawn, ...DATA_CENTER, members, replication: 3, skewMs: 0 };
  const world = new World(shape, new Trace(0), ['quorum'], undefined);
  await world.kernel.run(async () => {
    for (const node of world.nodes) node.start();
    await world.kernel.sleep(3_000);
    const kvs: Kv<string>[] = [];
    for (let at = 0; at < clients; at++)
      kvs.push((await world.addClient(3 + at))['kv'] as Kv<string>);
    await body(world, kvs);
  });
}

/** Has `callers` callers repeat `call` for `forMs`. Returns the successes per second. */
async function measureRate(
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
  { name: 'LINEARIZABLE puts', work: put, callers: 128, nodeDelayMs: 60, connections: 1, load: 10 },
  { name: 'LINEARIZABLE puts', work: put, callers: 128, nodeDelayMs: 60, connections: 8, load: 10 },
  {
    name: 'LINEARIZABLE puts',
    work: put,
    callers: 128,
    nodeDelayMs: 60,
    connections: 32,
    load: 10,
  },
  { name: 'locks', work: lock, callers: 16, nodeDelayMs: 0, connections: 8, load: 10 },
])(
  '$name of one key from $connections connections keep 70 % of their peak rate when $load times that rate is offered',
  async ({ work, callers, nodeDelayMs, connections, load }) => {
    await withCluster(connections, async (world, kvs) => {
      const { kernel, network } = world;
      for (const from of NODES)
        for (const to of NODES) if (from !== to) network.delay(from, to, nodeDelayMs);
      let [nextConnection, begun, ended, successes] = [0, 0, 0, 0];
      const call = () => work(kvs[nextConnection++ % connections] as Kv<string>);
      // Warm up, and then measure the peak rate.
      await measureRate(world, /* callers */ 1, 2_000, call);
      const peakRate = await measureRate(world, callers, 3_000, call);
      for (let ms = STEP_MS; ms <= OVERLOAD_MS; ms += STEP_MS) {
        if (ms === WARM_UP_MS) successes = 0;
        for (; begun < (ms * load * peakRate) / 1_000; begun++) {
          void call()
            .then(
              () => successes++,
              () => {},
            )
            .finally(() => ended++);
        }
        await kernel.sleep(STEP_MS);
      }
      expect((successes * 1_000) / (OVERLOAD_MS - WARM_UP_MS)).toBeGreaterThan(0.7 * peakRate);
      // Every call must end by its timeout.
      await kernel.sleep(DEFAULT_TIMEOUT_MS + 100);
      expect(ended).toBe(begun);
    });
  },
);

// The distant client uses another coordinator if it is in another zone, or of an earlier release.
describe.each(['the same', 'another'])('through %s coordinator', (which) => {
  test.each([50, 150])(
    'a client %s ms away is not starved by near clients that write the same key at full speed',
    async (awayMs) => {
      await withCluster(2, async (world, [near, far]) => {
        const farHost = 4;
        for (const node of NODES) {
          world.network.delay(farHost, node, awayMs);
          world.network.delay(node, farHost, awayMs);
        }
        const zone = which === 'another' ? 'z2' : 'z1';
        const [nearRate, farRate] = await Promise.all([
          measureRate(world, /* callers */ 16, 2_000, () =>
            put(near?.with({ zone: 'z1' }) as Kv<string>),
          ),
          measureRate(world, /* callers */ 1, 2_000, () => put(far?.with({ zone }) as Kv<string>)),
        ]);
        expect(nearRate).toBeGreaterThan(200);
        // A write of the distant client takes less than three of its round trips.
        expect(farRate).toBeGreaterThan(1_000 / (6 * awayMs));
      });
    },
  );
});

/**
 * Freezes the key's coordinator while the callers write. Returns the error codes of the writes that
 * failed, plus `too slow` if the last write ended over 300 ms after the callers stopped.
 */
async function failuresAfterFreeze(
  connections: number,
  callers: number,
  work = cas,
): Promise<string[]> {
  const codes = new Set<string>();
  await withCluster(connections, async ({ kernel, network, nodes }, kvs) => {
    // With different delays, the connections find the node silent at different times.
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
    // The coordinator's last rounds take effect, but their responses do not arrive.
    for (const at of kvs.keys()) network.delay(coordinator, 3 + at, 60_000);
    await kernel.sleep(100);
    nodes[coordinator]?.pause();
    await Promise.all(writing);
    if (kernel.nowMs - untilMs > 300) codes.add('too slow');
  });
  return [...codes];
}

describe('when the coordinator of a hot key freezes', () => {
  test.each([
    [1, 256],
    [4, 256],
    [12, 600],
  ])(
    'no compare-and-set fails with %i connections and %i callers',
    async (connections, callers) => {
      expect(await failuresAfterFreeze(connections, callers)).toEqual([]);
    },
  );

  test('no put fails', async () => {
    expect(await failuresAfterFreeze(/* connections */ 12, /* callers */ 600, put)).toEqual([]);
  });

  test('the planted defect "the key stores no writer tables" makes writes fail', async () => {
    // Writer tables let a new coordinator recognize retries that the key's deduplication table no
    // longer lists.
    around(WriterTables, 'encode', () => new Uint8Array());
    expect(await failuresAfterFreeze(/* connections */ 4, /* callers */ 256)).toContain('REFUSED');
  });
});

async function lawsBroken(seed: number, faults?: FaultName[]): Promise<Law[]> {
  const options = { seed, nodes: 3, clients: 5, faultsMs: 1_000, workloads: ['one-key'] } as const;
  const shape = { ...DATA_CENTER, thinkMs: 1, skewMs: 0, upgrades: false };
  const { violations, isVoid } = await run({ ...options, shape, ...(faults && { faults }) });
  // A void run has too few successful operations to prove anything.
  expect(isVoid).toBe(false);
  return lawsOf(violations);
}

describe('when requests of all kinds share the rounds of one key', () => {
  test.each([1, 2])('all laws hold in seed %i', async (seed) => {
    expect(await lawsBroken(seed)).toEqual([]);
  });

  test('the planted defect "two additions share a version that a read has seen" violates version-order', async () => {
    letDefectPassAssertions();
    // `markExposed` notes that a request has seen a version, so that no later write may share that
    // version. The defect skips this for reads. Only writes call `peekNext` first, which tells them
    // apart.
    let isWrite = false;
    around(BatchVersions, 'peekNext', (next, given) => {
      isWrite = true;
      return next(...given);
    });
    around(BatchVersions, 'markExposed', (reveal) => {
      if (isWrite) reveal();
      isWrite = false;
    });
    // About one seed in four has the interleaving that shows the defect.
    let laws: Law[] = [];
    for (let seed = 3; seed < 20 && laws.length === 0; seed++) laws = await lawsBroken(seed, []);
    expect(laws).toEqual(['version-order']);
  });

  test('the planted defect "a stamp is used for several writes" violates version-order', async () => {
    letDefectPassAssertions();
    around(BatchVersions, 'markUsed', (use, [version]) =>
      version === undefined ? use(version) : undefined,
    );
    expect(await lawsBroken(/* seed */ 2, /* faults */ [])).toEqual(['version-order']);
  });

  test('the planted defect "a write gets a stamp that is too old" violates version-order', async () => {
    letDefectPassAssertions();
    around(BatchVersions, 'peekNext', (next, given) => {
      const version = next(...given);
      return version && { ...version, wallMs: version.wallMs - 100 };
    });
    expect(await lawsBroken(/* seed */ 2, /* faults */ [])).toContain('version-order');
  });
});
