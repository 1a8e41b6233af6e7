// Tests that overload control and hedging do not fail or delay work that the cluster can do.
//
// A *mix* is a set of bursts of calls, with a network delay and a fault of n4 and n5. In a burst,
// the first four callbacks take `slowMs`. `findFailures` runs a mix, and returns its failures as
// `kind: CODE`, or undefined if the work would not fit into the timeout of 5 s even in sequence.
//
// The simulated network numbers its hosts from 0: first the nodes, and then the client.

import { describe, expect, test } from 'vitest';
import { RequestWindow } from '../../../src/client/requests/request-window.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { WaitQueue } from '../../../src/core/load/wait-queue.js';
import { Window } from '../../../src/core/load/window.js';
import type { Kv } from '../../../src/index.js';
import { upTo } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { drawMix, findFailures, pickKeys, type Mix } from './fitting-work.js';

const SEEDS = Number(process.env['FITTING_SEEDS'] ?? 16);
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

test('no call fails in a random mix of bursts that fits into the timeout', async () => {
  let fitting = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    const mix = drawMix(seed);
    const failures = await findFailures(mix);
    expect.soft(failures ?? [], `seed ${seed}: ${JSON.stringify(mix)}`).toEqual([]);
    if (failures !== undefined) fitting++;
  }
  expect(fitting).toBeGreaterThan(SEEDS / 2);
});

const AT_ONCE = { keys: 1, afterMs: 0, slowMs: 0 };
const HEALTHY = { delayMs: 0, fault: 'none', withoutMajority: 0 } as const;
/** Four callbacks of 700 ms make 200 quick calls wait for over half of their timeout. */
const QUICK_BEHIND_SLOW: Mix = {
  ...HEALTHY,
  bursts: [{ ...AT_ONCE, kind: 'atomic', calls: 204, slowMs: 700 }],
};
/** 300 commits without a majority are more than the commit window holds. */
const BESIDE_UNAVAILABLE_KEYS: Mix = {
  ...HEALTHY,
  fault: 'killed',
  withoutMajority: 300,
  bursts: [{ ...AT_ONCE, kind: 'transaction', calls: 10, keys: 10 }],
};

test.each([
  ['quick calls that wait behind slow calls', QUICK_BEHIND_SLOW],
  ['commits that follow commits whose replicas are killed', BESIDE_UNAVAILABLE_KEYS],
  [
    'commits that follow commits whose replicas are frozen',
    { ...BESIDE_UNAVAILABLE_KEYS, fault: 'frozen' },
  ],
] as const)('%s all succeed', async (_, mix) => {
  expect(await findFailures(mix)).toEqual([]);
});

describe('with the planted defect that', () => {
  test('a queue treats any long wait as overload, quick calls fail', async () => {
    around(WaitQueue, 'shedOldCalls', (_, [nowMs], queue) => {
      // Shed every call that has used up a quarter of its timeout of 5 s.
      for (let call; (call = queue.first) && call.deadlineMs - nowMs < 3_750; call.refuse())
        queue.delete(call);
    });
    expect(await findFailures(QUICK_BEHIND_SLOW)).toEqual(['atomic: OVERLOADED']);
  });

  test('calls keep their permits while they wait for a majority, other commits time out', async () => {
    around(RequestWindow, 'releasePermit', () => {});
    around(Window, 'leave', (leave, [ticket, nowMs]) => {
      const isWaitingForMajority = new Error().stack?.includes('onWaitingForReplicas') === true;
      if (isWaitingForMajority) kept.add(ticket);
      if (!kept.has(ticket)) leave(ticket, nowMs);
    });
    const kept = new WeakSet<object>();
    expect(await findFailures(BESIDE_UNAVAILABLE_KEYS)).toEqual(['transaction: TIMED_OUT']);
  });
});

test('the callbacks of atomic calls on many keys run for at most one time slice per event loop turn', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    // The client's clock. `kernel.fired` counts events, and so identifies the event loop turn.
    const clock = sim.world.clockOf(3);
    let [updatesInTurn, max, currentTurn] = [0, 0, NaN];
    const update = (value = '') => {
      const { fired } = sim.world.kernel;
      [updatesInTurn, currentTurn] = [fired === currentTurn ? updatesInTurn + 1 : 1, fired];
      max = Math.max(max, updatesInTurn);
      clock.skip(0.25);
      return `${value}+`;
    };
    await Promise.all(upTo(1_600).map((n) => kv.atomic(`${n % 40}`, update)));
    // A time slice of 25 ms fits 100 callbacks of 0.25 ms, and may be overrun slightly.
    expect(max).toBeLessThanOrEqual(102);
  }));

test('a commit that waits for slow replicas is not hedged while its coordinator is healthy', () =>
  withSimCluster(5, {}, async (sim) => {
    const kv = await sim.connect();
    const countSlowReplicas = (key: string) =>
      kv.preferenceOf(key).filter((id) => id >= 'n4').length;
    // n4 and n5 become slow. The key `near` has no replica on them, and `far` has two.
    const [near, far] = [0, 2].map((slow) =>
      upTo(200)
        .map(String)
        .find((key) => countSlowReplicas(key) === slow),
    );
    for (const other of upTo(3))
      for (const slow of [3, 4]) sim.world.network.delay(slow, other, 550);
    await sim.sleep(3_000);
    // Teach the SDK that commits are usually fast.
    for (let n = 0; n < 20; n++)
      await kv
        .transaction()
        .put(near as string, 'v')
        .commit();
    await kv
      .transaction()
      .put(near as string, 'v')
      .put(far as string, 'v')
      .commit();
    expect(kv.cluster().hedgedRequests).toBe(0);
  }));

// Each count is a little over two windows: 2,048 requests, or 256 commits.
test.each([
  ['gets', 4_200, (kv: Kv<string>, key: string) => kv.get(key)],
  ['puts', 4_200, (kv: Kv<string>, key: string) => kv.put(key, 'v')],
  ['commits', 600, (kv: Kv<string>, key: string) => kv.transaction().put(key, 'v').commit()],
])(
  '%s that wait for frozen replicas release their permits, so that later calls succeed within 1.6 s',
  (_, count, call) =>
    withSimCluster(5, {}, async (sim) => {
      const kv = await sim.connect();
      for (const node of sim.world.nodes.slice(3)) node.pause();
      const withoutMajority = pickKeys(kv, /* prefix */ 'lost', count, /* hasMajority */ false).map(
        (key) => call(kv, key).catch(String),
      );
      const beganMs = sim.wallMs;
      await Promise.all(
        pickKeys(kv, /* prefix */ 'well', 10, /* hasMajority */ true).map((key) => call(kv, key)),
      );
      expect(sim.wallMs - beganMs).toBeLessThan(1_600);
      await Promise.all(withoutMajority);
    }),
);

test('a commit fails over from a coordinator that is cut off from its peers, even if its key has the maximum length', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const key = 'k'.repeat(DEFAULT_LIMITS.maxKeyBytes);
    // The receipt names the coordinator that the SDK prefers for this key.
    const { receipt } = await kv.put(key, 'v', { ...LINEARIZABLE, receipt: true });
    const cut = sim.world.nodes.indexOf(sim.machine(receipt?.coordinator as string));
    for (const peer of upTo(3).filter((node) => node !== cut)) {
      sim.world.network.delay(peer, cut, 60_000);
      sim.world.network.delay(cut, peer, 60_000);
    }
    const beganMs = sim.wallMs;
    await kv.transaction().put(key, 'w').commit();
    expect(sim.wallMs - beganMs).toBeLessThan(600);
  }));

test('a request fails over from a frozen node quickly, however slow its last responses were', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const { receipt } = await kv.put('key', 'v', { ...LINEARIZABLE, receipt: true });
    const node = sim.machine(receipt?.coordinator as string);
    const delayAll = (ms: number) => {
      for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, ms);
    };
    delayAll(450);
    for (let n = 0; n < 20; n++) await kv.put('key', 'v', LINEARIZABLE);
    delayAll(0);
    await sim.sleep(2_000);
    node.pause();
    const beganMs = sim.wallMs;
    await kv.put('key', 'w', LINEARIZABLE);
    expect(sim.wallMs - beganMs).toBeLessThan(1_500);
  }));

test('a burst of commits is hedged one at a time, until the other node has completed a commit', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const { receipt } = await kv.put('key', 'v', { ...LINEARIZABLE, receipt: true });
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 50);
    sim.machine(receipt?.coordinator as string).pause();
    const commits = upTo(100).map((n) => kv.transaction().put(`${n}`, 'v').commit());
    // By the time that the first commit ends, only a few of the 100 may have been hedged.
    await Promise.race(commits);
    expect(kv.cluster().hedgedRequests).toBeGreaterThan(0);
    expect(kv.cluster().hedgedRequests).toBeLessThan(20);
    await Promise.all(commits);
  }));

test('nodes that are far apart grow their commit window until a burst of 256 commits runs at once', () =>
  withSimCluster(3, {}, async (sim) => {
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 100);
    const kv = await sim.connect();
    const burst = () =>
      Promise.all(upTo(256).map((n) => kv.transaction().put(`${n}`, 'v').commit()));
    await burst();
    const beganMs = sim.wallMs;
    await burst();
    expect(sim.wallMs - beganMs).toBeLessThan(1_000);
  }));
