// Measures how long staged commits take, and how long other requests wait for stages. A client with
// the `zone` a, b or c prefers n1, n2 or n3 as its coordinator, and `contentsOf` scans all keys.
//
// - `onNodes('abc')` simulates n1, n2 and n3, one node per zone letter, in virtual time.
// - `transactionOf(sim, writes, checks)` builds a transaction. Undefined means deleted or absent.
// - `commitUnreleased` commits through n1, but all nodes, or the given ones, keep the stage. It
//   pauses recovery (the settling of abandoned stages), and returns the function that resumes it.
// - `stagedOn` lists the nodes with a stage on disk.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { KINDS as PAUSE_LIMITS } from '../../sim/tests/pauses.js';
import type { SimNode } from '../../sim/world/node.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { WatchRecorder } from '../watch/watch-recorder.js';
import { commit, commitUnreleased, onNodes, read, stagedOn, transactionOf } from './scenes.js';

/** A read that is faster than this has not waited for a stage to be decided. */
const NO_DELAY_MS = 30;
const ROUND_TRIP_MS = 20;

/** Returns the virtual milliseconds until `work` is done. */
async function measureMs(
  { world: { kernel } }: SimCluster,
  work: Promise<unknown>,
): Promise<number> {
  const startMs = kernel.nowMs;
  await work;
  return kernel.nowMs - startMs;
}

/** Calls `act` for both directions of each network link of the node. */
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
  down: (machine) => machine.crash(/* powerLoss */ true),
  frozen: (machine) => machine.pause(),
  'cut off': ({ id }, sim) => cutOff(sim, id),
  'unable to sync': ({ disk }) => void (disk.hangs = 'writes'),
} satisfies Record<string, (machine: SimNode, sim: SimCluster) => void>;

/** Puts the nodes `ROUND_TRIP_MS` apart, and lets them measure their response times. */
async function spreadOut(sim: SimCluster): Promise<void> {
  for (const id of ['n2', 'n3']) setRoundTrip(sim, id, ROUND_TRIP_MS);
  // Twenty reads through each node provide the samples.
  const keys = Array.from('abcdefghijklmnopqrst');
  await Promise.all(sim.world.nodes.map(({ id }) => read(sim, id, keys, { level: 'ALL' })));
}

/** Commits to the same keys repeatedly, and returns how many round trips each commit took. */
async function countRoundTrips(sim: SimCluster, commits: number): Promise<number[]> {
  const counts = [];
  while (counts.length < commits) {
    const committing = commit(sim, 'n1', transactionOf(sim, { a: '', b: '' }));
    counts.push(Math.floor((await measureMs(sim, committing)) / ROUND_TRIP_MS));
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
    // Only the first commit waits for the missing vote, for one more round trip. Not even that
    // commit waits if n3 is down, because its connection is closed.
    expect([first, new Set(rest)]).toEqual([name === 'down' ? 2 : 3, new Set([2])]);

    // End the fault, and let the nodes reconnect.
    sim.world.heal(sim.world.network.stream);
    await sim.sleep(500);
    await spreadOut(sim);
    // The coordinator needs up to two commits to notice that n3 votes in time again.
    expect((await countRoundTrips(sim, 6)).slice(2)).toEqual([1, 1, 1, 1]);
  }),
);

test('a node that is cut off with an undecided stage returns the old value at ONE without delay', () =>
  onNodes('abc', async (sim) => {
    const kv = (await sim.connect()).with({ zone: 'c', consistency: 'ONE' });
    await kv.put('a', 'old', { consistency: 'ALL' });
    const resume = await commitUnreleased(sim, transactionOf(sim, { a: 'new' }), 'n3');
    // Otherwise the SDK would turn to the other nodes.
    for (const id of ['n1', 'n2']) sim.machine(id).pause();
    resume();
    // Read at once, and again after recovery has been failing for a while.
    for (const pauseMs of [0, 300, 3_000]) {
      await sim.sleep(pauseMs);
      const reading = Promise.all([
        read(sim, 'n3', ['a'], { level: 'ONE' }),
        kv.get('a'),
        contentsOf(kv),
      ]);
      expect(await measureMs(sim, reading)).toBeLessThan(NO_DELAY_MS);
      expect(await reading).toEqual([['old'], 'old', { a: 'old' }]);
    }
    expect(stagedOn(sim)).toBe('n3');
  }));

// The number is the limit for the mean wait, in round trips. The mean is used because Paxos rounds
// of other nodes race with the commits, and back off at random.
test.each<[string, number, (kv: Kv<string>) => Promise<unknown>]>([
  ['a scan', 7, contentsOf],
  ['a get', 4, (kv) => kv.get('a')],
  ['a put', 15, (kv) => kv.put('a', '')],
  ['a LINEARIZABLE get', 40, (kv) => kv.get('a', { consistency: 'LINEARIZABLE' })],
  ['a LINEARIZABLE put', 40, (kv) => kv.put('a', '', { consistency: 'LINEARIZABLE' })],
])('continuous commits do not starve %s through any node', (_, roundTrips, request) =>
  onNodes('abc', async (sim) => {
    const kv = await sim.connect();
    await spreadOut(sim);
    void keepCommitting(sim, 'a');
    // The two streams of commits alternate, so that a scan's range always has a stage.
    await sim.sleep(ROUND_TRIP_MS / 2);
    void keepCommitting(sim, 'b');
    // Five samples, mostly through other nodes than the busy n1.
    const zones = Array.from('abcbc');
    let totalMs = 0;
    for (const zone of zones) {
      await sim.sleep(4 * ROUND_TRIP_MS);
      await sim.until(() => stagedOn(sim) === 'n1 n2 n3');
      totalMs += await measureMs(sim, request(kv.with({ zone })));
    }
    expect(totalMs / zones.length).toBeLessThan(roundTrips * ROUND_TRIP_MS);
  }),
);

test.each(Object.entries(FAULTS))(
  'reads, scans and watches pause only briefly when a busy coordinator is %s',
  (_, fault) =>
    onNodes(
      'abc',
      async (sim) => {
        const kv = (await sim.connect()).with({ zone: 'b' });
        const seen = new WatchRecorder(kv.watch({ from: 'now' }));
        // Let the watch start. Then run four streams of commits, so that the fault leaves stages.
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
          ].map((work) => measureMs(sim, work)),
        );
        // The same limit as the simulation sets for a get while a node fails.
        expect(Math.max(...pauses)).toBeLessThan(PAUSE_LIMITS.get.boundMs);
      },
      { antiEntropyMs: 1_000 },
    ),
);

test.each([
  { direction: 'forward', reverse: false, first: 'a' },
  { direction: 'reverse', reverse: true, first: 'z' },
])('in a $direction scan, only a page that reaches a staged key waits', ({ reverse, first }) =>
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
    // The fourth key from either end is the staged `m`. The scan must wait for it, not skip it.
    const longer = keysOf(4);
    await sim.sleep(100);
    resume();
    expect((await longer).at(-1)).toBe('m');
  }),
);
