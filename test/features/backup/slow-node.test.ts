// A snapshot must not wait for a node that is frozen, cut off or without a working disk, and a
// snapshot that its caller abandons must be released. The tests run in virtual time.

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
/** How long after a request the snapshot time is, and how long after that the snapshot closes. */
const MARGIN_MS = snapshotMarginMs(/* maxDriftMs */ 500);

type Fault = keyof typeof SILENCES;

/**
 * Connects a client for a backup. `onStep` is called before the first call of each step of a
 * snapshot, such as `hold`, with the index of the node that gets the call.
 */
async function connectBackup(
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

function injectFault({ world }: SimCluster, fault: Fault, host: number): void {
  SILENCES[fault](world, world.nodes[host % 3] as (typeof world.nodes)[number]);
}

/** Returns the result of the work, and the virtual milliseconds that it took. */
async function timed<T>({ world }: SimCluster, work: Promise<T>): Promise<[T, number]> {
  const beganMs = world.kernel.nowMs;
  return [await work, world.kernel.nowMs - beganMs];
}

function incrementAllKeys(kv: Kv<string>): Promise<unknown> {
  return kv.atomic(KEYS, (values) => values.map((value) => `${Number(value ?? 0) + 1}`));
}

/** Every transaction changes all keys, so they must have one value. */
async function expectEqualValues(snapshot: Snapshot): Promise<void> {
  const values: string[] = [];
  for await (const page of snapshot.scan(NO_BYTES, NO_BYTES, /* valuesAfterMs */ () => 0))
    values.push(...page.map(({ value = NO_BYTES }) => Buffer.from(value).toString()));
  expect(values).toEqual(KEYS.map(() => values[0]));
}

describe.each<Fault>(['frozen', 'cut off from its peers', 'unable to use its disk'])(
  'when a node is %s',
  (fault) => {
    // A new snapshot takes two margins. A node notices a cut when its connections break, after 7 s.
    const restartMs = 2 * MARGIN_MS + (fault === 'cut off from its peers' ? 7_500 : 500);
    // The third column is the position of the faulty node, counted from the snapshot's coordinator.
    // The fourth is how long the snapshot may take after the fault.
    test.each([
      ['a stage', 'the coordinator of the snapshot', 0, restartMs],
      ['a stage', 'another replica', 1, MARGIN_MS + 500],
      ['intents', 'the coordinator of the snapshot', 0, restartMs],
      ['intents', 'another replica', 1, MARGIN_MS + 500],
    ])(
      'during a transaction that uses %s, and it is %s, a snapshot is timely and consistent',
      (path, _, offset, limitMs) =>
        onQuietCluster({}, async (sim, kv) => {
          if (path === 'intents') withoutStages();
          await incrementAllKeys(kv);
          let victim = -1;
          const backup = await connectBackup(sim, (step, host) => {
            if (step === 'hold') victim = (host + offset) % 3;
          });
          const holding = holdSnapshot(backup, OPTIONS);
          // Start a transaction just before the snapshot time, and inject the fault once the
          // transaction has locked keys on the node.
          await sim.sleep(MARGIN_MS - 50);
          const counting = incrementAllKeys(kv);
          const { openRecords, stages } = sim.node(`n${victim + 1}`).replica;
          while (openRecords.size + stages.list().length === 0) await sim.sleep(0.05);
          injectFault(sim, fault, victim);
          const [snapshot, tookMs] = await timed(sim, holding);
          expect(tookMs).toBeLessThan(limitMs);
          await counting;
          await expectEqualValues(snapshot);
        }),
    );

    test.each([0, 1, 2])(
      'and has the index %i, a scan of a snapshot does not wait for it',
      (victim) =>
        onQuietCluster({}, async (sim, kv) => {
          await incrementAllKeys(kv);
          const snapshot = await holdSnapshot(connectionOf(kv), OPTIONS);
          injectFault(sim, fault, victim);
          expect((await timed(sim, expectEqualValues(snapshot)))[1]).toBeLessThan(150);
        }),
    );
  },
);

test('a snapshot is released through another node if the first coordinator freezes', () =>
  onQuietCluster({}, async (sim) => {
    const backup = await connectBackup(sim, (step, host) => {
      // `let-go` is the step that releases a snapshot.
      if (step === 'let-go') injectFault(sim, 'frozen', host);
    });
    await (await holdSnapshot(backup, OPTIONS)).release();
    await sim.sleep(10);
    const counts = sim.world.nodes.map(({ node }) => node?.replica.snapshots.count);
    // Only the frozen node still holds the snapshot.
    expect(counts.filter((count) => count === 0)).toHaveLength(2);
  }));

test('snapshots whose caller has given up do not use up the limit of four per replica', () =>
  onQuietCluster({}, async (sim, kv) => {
    for (let attempt = 0; attempt < 4; attempt++) {
      const caller = new AbortController();
      const holding = holdSnapshot(connectionOf(kv), { ...OPTIONS, signal: caller.signal });
      await sim.sleep(100);
      caller.abort(new Error('given up'));
      await expect(holding).rejects.toThrow('given up');
    }
    // Longer than the two margins that a snapshot takes.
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
    // Just before the snapshot closes, delay all messages to the client, whose host follows the
    // nodes.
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
      for await (const page of snapshot.scan(
        Buffer.from('key'),
        Buffer.from('kez'),
        /* valuesAfterMs */ () => 0,
      ))
        keys.push(...page.map(({ keyText }) => keyText));
      expect(keys).toEqual(['key']);
    }
  }));
