// What waits for stages, and for how long. All times are virtual.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { KINDS } from '../../sim/tests/pauses.js';
import type { SimNode } from '../../sim/world/node.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { WatchRecorder } from '../watch/watch-recorder.js';
import { commit, commitUnreleased, onNodes, read, stagedOn, transactionOf } from './scenes.js';

const NEAR_MS = 20;

async function time({ world: { kernel } }: SimCluster, work: Promise<unknown>): Promise<number> {
  const startMs = kernel.nowMs;
  await work;
  return kernel.nowMs - startMs;
}

function eachWay(sim: SimCluster, id: string, act: (from: number, to: number) => void): void {
  const { host } = sim.machine(id);
  for (const other of sim.world.nodes) {
    act(host, other.host);
    act(other.host, host);
  }
}

function setRoundTrip(sim: SimCluster, id: string, ms: number): void {
  eachWay(sim, id, (from, to) => sim.world.network.delay(from, to, ms / 2));
}

function cutOff(sim: SimCluster, id: string): void {
  eachWay(sim, id, (from, to) => sim.world.network.cut(from, to));
}

/** Keeps n1 committing to these keys without a pause, until it dies or the scene ends. */
async function keepCommitting(sim: SimCluster, ...keys: string[]): Promise<void> {
  for (let i = 0; sim.machine('n1').process?.paused === false; i++)
    await commit(
      sim,
      'n1',
      transactionOf(sim, Object.fromEntries(keys.map((key) => [key, `${i}`]))),
    );
}

const FAULTS = {
  down: (machine) => machine.crash(true),
  frozen: (machine) => machine.pause(),
  'cut off': ({ id }, sim) => cutOff(sim, id),
  'unable to sync': ({ disk }) => void (disk.hangs = 'writes'),
} satisfies Record<string, (machine: SimNode, sim: SimCluster) => void>;

/** Puts the nodes 20 ms apart, and lets them measure that. */
async function spreadOut(sim: SimCluster): Promise<void> {
  for (const id of ['n2', 'n3']) setRoundTrip(sim, id, NEAR_MS);
  const keys = Array.from('abcdefghijklmnopqrst');
  await Promise.all(sim.world.nodes.map(({ id }) => read(sim, id, keys, { level: 'ALL' })));
}

/** Commits to the same keys repeatedly, and returns the near round trips that each commit took. */
async function countRoundTrips(sim: SimCluster, commits: number): Promise<number[]> {
  const counts = [];
  while (counts.length < commits) {
    const committing = commit(sim, 'n1', transactionOf(sim, { a: '', b: '' }));
    counts.push(Math.floor((await time(sim, committing)) / NEAR_MS));
    expect(await committing).toBe('applied');
  }
  return counts;
}

test.each(
  Object.entries({
    ...FAULTS,
    '200 ms away': ({ id }: SimNode, sim: SimCluster) => setRoundTrip(sim, id, 200),
  }),
)('a commit takes one round trip, and two while a replica is %s', (name, fault) =>
  onNodes('abc', async (sim) => {
    await spreadOut(sim);
    expect(await countRoundTrips(sim, 4)).toEqual([1, 1, 1, 1]);

    fault(sim.machine('n3'), sim);
    const [first, ...rest] = await countRoundTrips(sim, 15);
    // Only the first commit waits for the missing vote.
    expect([first, new Set(rest)]).toEqual([name === 'down' ? 2 : 3, new Set([2])]);

    sim.world.heal(sim.world.network.stream);
    await sim.sleep(500);
    await spreadOut(sim);
    expect((await countRoundTrips(sim, 6)).slice(2)).toEqual([1, 1, 1, 1]);
  }),
);

test('a node that is cut off with a stage returns the old value at ONE promptly', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ zone: 'c', consistency: 'ONE' });
    await kv.put('a', 'old', { consistency: 'ALL' });
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }), 'n3');
    // Otherwise the SDK would turn to the other nodes.
    for (const id of ['n1', 'n2']) sim.machine(id).pause();
    resume();
    for (const pauseMs of [0, 300, 3_000]) {
      await sim.sleep(pauseMs);
      const reading = Promise.all([
        read(sim, 'n3', ['a'], { level: 'ONE' }),
        kv.get('a'),
        contentsOf(kv),
      ]);
      expect(await time(sim, reading)).toBeLessThan(30);
      expect(await reading).toEqual([['old'], 'old', { a: 'old' }]);
    }
    expect(stagedOn(sim)).toBe('n3');
  }));

// Paxos rounds of other nodes race with the commits and back off at random, so the mean is judged.
test.each<[string, number, (kv: Kv<string>) => Promise<unknown>]>([
  ['a scan', 7, contentsOf],
  ['a get', 4, (kv) => kv.get('a')],
  ['a put', 15, (kv) => kv.put('a', '')],
  ['a LINEARIZABLE get', 40, (kv) => kv.get('a', { consistency: 'LINEARIZABLE' })],
  ['a LINEARIZABLE put', 40, (kv) => kv.put('a', '', { consistency: 'LINEARIZABLE' })],
])('ceaseless commits do not starve %s through any node', (_, roundTrips, request) =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    await spreadOut(sim);
    void keepCommitting(sim, 'a');
    // Out of step, so that the range always has a stage.
    await sim.sleep(NEAR_MS / 2);
    void keepCommitting(sim, 'b');
    const zones = Array.from('abcbc');
    let totalMs = 0;
    for (const zone of zones) {
      await sim.sleep(4 * NEAR_MS);
      await sim.until(() => stagedOn(sim) === 'n1 n2 n3');
      totalMs += await time(sim, request(kv.with({ zone })));
    }
    expect(totalMs / zones.length).toBeLessThan(roundTrips * NEAR_MS);
  }),
);

test.each(Object.entries(FAULTS))(
  'reads, scans and watches pause briefly when a busy coordinator is %s',
  (_, fault) =>
    onNodes(
      'abc',
      async (sim) => {
        const kv = (await sim.connect()).with({ zone: 'b' });
        const seen = new WatchRecorder(kv.watch({ from: 'now' }));
        await sim.sleep(1_000);
        for (const key of 'abcd') void keepCommitting(sim, key, `${key}2`);
        await sim.sleep(10);
        expect(await commit(sim, 'n1', transactionOf(sim, { last: 'new' }))).toBe('applied');
        fault(sim.machine('n1'), sim);
        expect(stagedOn(sim)).toBe('n1 n2 n3');
        const pauses = await Promise.all(
          [
            expect(kv.get('last')).resolves.toBe('new'),
            kv.getMany(['a', 'b', 'c', 'd']),
            expect(kv.get('last', { consistency: 'LINEARIZABLE' })).resolves.toBe('new'),
            expect(contentsOf(kv)).resolves.toMatchObject({ last: 'new' }),
            sim.until(() => seen.lines.includes('last=new')),
          ].map((work) => time(sim, work)),
        );
        expect(Math.max(...pauses)).toBeLessThan(KINDS.get.boundMs);
      },
      { antiEntropyMs: 1_000 },
    ),
);

test.each([
  [false, 'a'],
  [true, 'z'],
])('only a page that reaches a staged key waits (reverse: %s)', (reverse, first) =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    for (const key of 'abcxyz') await kv.put(key, 'old', { consistency: 'ALL' });
    const resume = await commitUnreleased(sim, transactionOf(sim, { m: 'new' }));
    const keysOf = async (limit: number) => {
      const keys = [];
      for await (const { keyText } of kv.scan({ limit, reverse })) keys.push(keyText);
      return keys;
    };
    expect(await keysOf(1)).toEqual([first]);
    const longer = keysOf(4);
    await sim.sleep(100);
    resume();
    expect((await longer).at(-1)).toBe('m');
  }),
);
