import { describe, expect, test } from 'vitest';
import { RequestWindow } from '../../../src/client/requests/request-window.js';
import { DEFAULT_LIMITS } from '../../../src/core/limits.js';
import { WaitQueue } from '../../../src/core/load/wait-queue.js';
import { Window } from '../../../src/core/load/window.js';
import type { Kv } from '../../../src/index.js';
import { upTo } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import { withSimCluster } from '../../sim/world/sim-cluster.js';
import { drawMix, failuresOf, keysOf, type Mix } from './fitting-work.js';

const SEEDS = Number(process.env['FITTING_SEEDS'] ?? 16);
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

test('work that fits is done, whatever its mix', async () => {
  let fitting = 0;
  for (let seed = 1; seed <= SEEDS; seed++) {
    const mix = drawMix(seed);
    const failures = await failuresOf(mix);
    expect.soft(failures ?? [], `seed ${seed}: ${JSON.stringify(mix)}`).toEqual([]);
    if (failures !== undefined) fitting++;
  }
  expect(fitting).toBeGreaterThan(SEEDS / 2);
});

const AT_ONCE = { keys: 1, afterMs: 0, slowMs: 0 };
const HEALTHY = { delayMs: 0, fault: 'none', hopeless: 0 } as const;
const QUICK_BEHIND_SLOW: Mix = {
  ...HEALTHY,
  bursts: [{ ...AT_ONCE, kind: 'atomic', calls: 204, slowMs: 700 }],
};
const BESIDE_HOPELESS: Mix = {
  ...HEALTHY,
  fault: 'killed',
  hopeless: 300,
  bursts: [{ ...AT_ONCE, kind: 'transaction', calls: 10, keys: 10 }],
};

test.each([
  ['quick calls behind slow ones', QUICK_BEHIND_SLOW],
  ['commits beside others whose replicas are killed', BESIDE_HOPELESS],
  ['commits beside others whose replicas are frozen', { ...BESIDE_HOPELESS, fault: 'frozen' }],
] as const)('%s all succeed', async (_, mix) => {
  expect(await failuresOf(mix)).toEqual([]);
});

describe('the law sees', () => {
  test('a queue that takes a long wait for overload', async () => {
    around(WaitQueue, 'shedOldCalls', (_, [nowMs], queue) => {
      for (let call; (call = queue.first) && call.deadlineMs - nowMs < 3_750; call.refuse())
        queue.delete(call);
    });
    expect(await failuresOf(QUICK_BEHIND_SLOW)).toEqual(['atomic: OVERLOADED']);
  });

  test('calls that keep their places while they wait for a majority', async () => {
    around(RequestWindow, 'releasePermit', () => {});
    around(Window, 'leave', (leave, [ticket, nowMs]) => {
      const isWaitingForMajority = new Error().stack?.includes('onWaitingForReplicas') === true;
      if (isWaitingForMajority) kept.add(ticket);
      if (!kept.has(ticket)) leave(ticket, nowMs);
    });
    const kept = new WeakSet<object>();
    expect(await failuresOf(BESIDE_HOPELESS)).toEqual(['transaction: TIMED_OUT']);
  });
});

test('the functions of many keys leave the event loop time for other work', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const clock = sim.world.clockOf(3);
    let [inPass, most, passEvent] = [0, 0, NaN];
    const update = (value = '') => {
      const { fired } = sim.world.kernel;
      [inPass, passEvent] = [fired === passEvent ? inPass + 1 : 1, fired];
      most = Math.max(most, inPass);
      clock.skip(0.25);
      return `${value}+`;
    };
    await Promise.all(upTo(1_600).map((n) => kv.atomic(`${n % 40}`, update)));
    expect(most).toBeLessThanOrEqual(102);
  }));

test('a slow commit is not hedged while its coordinator is well', () =>
  withSimCluster(5, {}, async (sim) => {
    const kv = await sim.connect();
    const slowOf = (key: string) => kv.preferenceOf(key).filter((id) => id >= 'n4').length;
    const [near, far] = [0, 2].map((slow) =>
      upTo(200)
        .map(String)
        .find((key) => slowOf(key) === slow),
    );
    for (const other of upTo(3))
      for (const slow of [3, 4]) sim.world.network.delay(slow, other, 550);
    await sim.sleep(3_000);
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

test.each([
  ['gets', 4_200, (kv: Kv<string>, key: string) => kv.get(key)],
  ['puts', 4_200, (kv: Kv<string>, key: string) => kv.put(key, 'v')],
  ['commits', 600, (kv: Kv<string>, key: string) => kv.transaction().put(key, 'v').commit()],
])(
  '%s that wait for frozen replicas give up their places, two windows of them within 1.6 s',
  (_, count, call) =>
    withSimCluster(5, {}, async (sim) => {
      const kv = await sim.connect();
      for (const node of sim.world.nodes.slice(3)) node.pause();
      const hopeless = keysOf(kv, 'lost', count, false).map((key) => call(kv, key).catch(String));
      const beganMs = sim.wallMs;
      await Promise.all(keysOf(kv, 'well', 10, true).map((key) => call(kv, key)));
      expect(sim.wallMs - beganMs).toBeLessThan(1_600);
      await Promise.all(hopeless);
    }),
);

test('a commit of the longest key leaves a coordinator that is cut off from its peers', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const key = 'k'.repeat(DEFAULT_LIMITS.maxKeyBytes);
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

test('a request leaves a frozen node, however slow its last answers were', () =>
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

test('a burst of commits is hedged one by one, until the other node has ended one', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await sim.connect();
    const { receipt } = await kv.put('key', 'v', { ...LINEARIZABLE, receipt: true });
    for (const from of upTo(3)) for (const to of upTo(3)) sim.world.network.delay(from, to, 50);
    sim.machine(receipt?.coordinator as string).pause();
    const commits = upTo(100).map((n) => kv.transaction().put(`${n}`, 'v').commit());
    await Promise.race(commits);
    expect(kv.cluster().hedgedRequests).toBeGreaterThan(0);
    expect(kv.cluster().hedgedRequests).toBeLessThan(20);
    await Promise.all(commits);
  }));

test('nodes that are far apart widen their window until a burst of commits runs at once', () =>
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
