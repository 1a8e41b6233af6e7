import { describe, expect, test } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { holdSnapshot, type Snapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { snapshotMarginMs } from '../../../src/core/scans/snapshot-time.js';
import type { NodeSnapshot } from '../../../src/io/messages/link.js';
import { SILENCES } from '../../sim/tests/pauses.js';
import { withoutStages } from '../transactions/interference.js';
import { connectTo } from '../watch/sim-watcher.js';
import { NO_BYTES, type SimCluster } from '../../sim/world/sim-cluster.js';
import { onQuietCluster } from './quiet-cluster.js';

/** Long enough that no timeout can be what ends a pause. */
const OPTIONS = { timeoutMs: 30_000, retryForMs: 60_000, pageSize: 2 };
const KEYS = ['a', 'b', 'c', 'd', 'e'];
const MARGIN_MS = snapshotMarginMs(500);

type Fault = keyof typeof SILENCES;

/** Connects a backup. `onStep` hears of the first call of each step, and of the node that gets it. */
async function backupOn(
  sim: SimCluster,
  onStep: (step: NodeSnapshot['step'], host: number) => void,
) {
  const seen = new Set<string>();
  const kv = await connectTo(sim.world, 'backup', (link, request, signal) => {
    if (request.kind === 'snapshot' && !seen.has(request.step)) {
      seen.add(request.step);
      onStep(request.step, sim.world.hostOf(link.endpoint) as number);
    }
    return link.fetchPage(request, signal);
  });
  await sim.until(() => kv.cluster().members.every(({ connected }) => connected));
  return connectionOf(kv);
}

function silence({ world }: SimCluster, fault: Fault, host: number): void {
  SILENCES[fault](world, world.nodes[host % 3] as (typeof world.nodes)[number]);
}

async function timed<T>({ world }: SimCluster, work: Promise<T>): Promise<[T, number]> {
  const beganMs = world.kernel.nowMs;
  return [await work, world.kernel.nowMs - beganMs];
}

function countUp(kv: Kv<string>): Promise<unknown> {
  return kv.atomic(KEYS, (values) => values.map((value) => `${Number(value ?? 0) + 1}`));
}

/** Every transaction changes all keys, so they must have one value. */
async function expectWhole(snapshot: Snapshot): Promise<void> {
  const values: string[] = [];
  for await (const page of snapshot.scan(NO_BYTES, NO_BYTES, () => 0))
    values.push(...page.map(({ value = NO_BYTES }) => Buffer.from(value).toString()));
  expect(values).toEqual(KEYS.map(() => values[0]));
}

describe.each<Fault>(['frozen', 'cut off from its peers', 'unable to use its disk'])(
  'when a node is %s',
  (fault) => {
    // A new snapshot takes two margins. A node notices a cut when its connections break, after 7 s.
    const restartMs = 2 * MARGIN_MS + (fault === 'cut off from its peers' ? 7_500 : 500);
    test.each([
      ['a stage', 'its coordinator', 0, restartMs],
      ['a stage', 'another replica', 1, MARGIN_MS + 500],
      ['intents', 'its coordinator', 0, restartMs],
      ['intents', 'another replica', 1, MARGIN_MS + 500],
    ])('with %s at the moment, and is %s, a snapshot is whole', (path, _, offset, limitMs) =>
      onQuietCluster({}, async (sim, kv) => {
        if (path === 'intents') withoutStages();
        await countUp(kv);
        let victim = -1;
        const backup = await backupOn(sim, (step, host) => {
          if (step === 'hold') victim = (host + offset) % 3;
        });
        const holding = holdSnapshot(backup, OPTIONS);
        await sim.sleep(MARGIN_MS - 50);
        const counting = countUp(kv);
        const { openRecords, stages } = sim.node(`n${victim + 1}`).replica;
        while (openRecords.size + stages.list().length === 0) await sim.sleep(0.05);
        silence(sim, fault, victim);
        const [snapshot, tookMs] = await timed(sim, holding);
        expect(tookMs).toBeLessThan(limitMs);
        await counting;
        await expectWhole(snapshot);
      }),
    );

    test.each([0, 1, 2])('the pages of a snapshot do not wait for it (node %i)', (victim) =>
      onQuietCluster({}, async (sim, kv) => {
        await countUp(kv);
        const snapshot = await holdSnapshot(connectionOf(kv), OPTIONS);
        silence(sim, fault, victim);
        expect((await timed(sim, expectWhole(snapshot)))[1]).toBeLessThan(150);
      }),
    );
  },
);

test('a snapshot is let go through another node if the first one freezes', () =>
  onQuietCluster({}, async (sim) => {
    const backup = await backupOn(sim, (step, host) => {
      if (step === 'let-go') silence(sim, 'frozen', host);
    });
    await (await holdSnapshot(backup, OPTIONS)).release();
    await sim.sleep(10);
    const counts = sim.world.nodes.map(({ node }) => node?.replica.snapshots.count);
    expect(counts.filter((count) => count === 0)).toHaveLength(2);
  }));

test('snapshots whose caller has given up do not use up the limit', () =>
  onQuietCluster({}, async (sim, kv) => {
    for (let attempt = 0; attempt < 4; attempt++) {
      const caller = new AbortController();
      const holding = holdSnapshot(connectionOf(kv), { ...OPTIONS, signal: caller.signal });
      await sim.sleep(100);
      caller.abort(new Error('given up'));
      await expect(holding).rejects.toThrow('given up');
    }
    await sim.sleep(3 * MARGIN_MS);
    expect(sim.world.nodes.map(({ node }) => node?.replica.snapshots.count)).toEqual([0, 0, 0]);
  }));

test('a snapshot is released if its caller gives up while the response is on its way', () =>
  onQuietCluster({}, async (sim, kv) => {
    const { network, nodes, shape } = sim.world;
    const count = () => nodes.map(({ node }) => node?.replica.snapshots.count);
    const kept = await holdSnapshot(connectionOf(kv), OPTIONS);
    const caller = new AbortController();
    const holding = holdSnapshot(connectionOf(kv), { ...OPTIONS, signal: caller.signal });
    await sim.sleep(2 * MARGIN_MS - 20);
    for (const { host } of nodes) network.delay(host, shape.nodes, 200);
    await sim.sleep(100);
    expect(count()).toEqual([2, 2, 2]);
    caller.abort(new Error('given up'));
    await expect(holding).rejects.toThrow('given up');
    await sim.sleep(100);
    expect(count()).toEqual([1, 1, 1]);
    await kept.release();
    expect(count()).toEqual([0, 0, 0]);
  }));

test('two snapshots that are requested in the same millisecond can both be read', () =>
  onQuietCluster({}, async (_, kv) => {
    await kv.put('key', 'value');
    const holding = [0, 1].map(() => holdSnapshot(connectionOf(kv), OPTIONS));
    for (const snapshot of await Promise.all(holding)) {
      const keys: string[] = [];
      for await (const page of snapshot.scan(Buffer.from('key'), Buffer.from('kez'), () => 0))
        keys.push(...page.map(({ keyText }) => keyText));
      expect(keys).toEqual(['key']);
    }
  }));
