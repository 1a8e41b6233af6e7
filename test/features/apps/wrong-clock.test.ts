// Tests a client whose clocks misbehave, against a simulated cluster. Its wall clock may be set to
// any time. While its machine sleeps, its monotonic clock stops, and its wall clock may stop too.
//
// `sim.until` returns the virtual milliseconds that it waited. `sim.wallMs` is the true time.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { startClient, type Time } from './sim-client.js';

/** Returns clocks that are off by `shift`, and timers that follow the shifted monotonic clock. */
function shifted({ clock, timers }: Time, shift: { wallMs: number; monotonicMs: number }): Time {
  const monotonicMs = () => clock.monotonicMs() + shift.monotonicMs;
  const start = (delayMs: number, action: () => void, repeats: boolean) => {
    let dueMs = monotonicMs() + delayMs;
    const fire = (): void => {
      // If the monotonic clock was stopped meanwhile, the timer is early, and waits for the rest.
      const isDue = dueMs - monotonicMs() < 0.001;
      if (isDue) dueMs = monotonicMs() + delayMs;
      if (repeats || !isDue) cancel = timers.after(dueMs - monotonicMs(), fire);
      if (isDue) action();
    };
    let cancel = timers.after(delayMs, fire);
    return () => cancel();
  };
  return {
    clock: { wallMs: () => clock.wallMs() + shift.wallMs, monotonicMs },
    timers: {
      after: (delayMs, action) => start(delayMs, action, false),
      every: (intervalMs, action) => start(intervalMs, action, true),
      turn: (action) => timers.turn(action),
      afterCallback: (action) => timers.afterCallback(action),
    },
  };
}

/** Starts a client. `shift` sets the errors of its two clocks, and the delay of its calls. */
async function clientWithClocks(sim: SimCluster) {
  const shift = { wallMs: 0, monotonicMs: 0, delayMs: 0 };
  const hooks: { onCommit?: () => void } = {};
  const { kv, process } = await startClient(
    sim,
    'wrong',
    (call, link) => {
      if (shift.delayMs === 0) link.send(call);
      else void sim.sleep(shift.delayMs).then(() => link.send(call));
      if (call.kind === 'commit') hooks.onCommit?.();
    },
    /* host */ undefined,
    (time) => shifted(time, shift),
  );
  await sim.sleep(20_000);
  /**
   * Freezes the client and its monotonic clock. The wall clock stops too, unless `running` is
   * `wall`.
   */
  const suspend = async (durationMs: number, running?: 'wall'): Promise<void> => {
    process.pause();
    await sim.sleep(durationMs);
    shift.monotonicMs -= durationMs;
    if (running !== 'wall') shift.wallMs -= durationMs;
    process.resume();
  };
  return { kv, shift, suspend, process, hooks };
}

const TTL = { ttlMs: 2_000 };
const WRITES: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  put: (kv) => kv.put('k', '1', TTL),
  batch: (kv) => kv.batch(['j', 'k'].map((key) => ({ type: 'put', key, value: '1', ...TTL }))),
  cas: (kv) => kv.cas('k', { expect: 'absent', ...TTL }, '1'),
  atomic: (kv) => kv.atomic('k', () => '1', TTL),
  counter: (kv) => kv.counter('k').add(1, TTL),
  transaction: (kv) => kv.transaction().put('j', '1').put('k', '1', TTL).commit(),
};

describe('a value lives for its time to live', () => {
  test.each(Object.entries(WRITES))(
    'if %s is the first call after a pause of both clocks',
    (_, write) =>
      withSimCluster(3, {}, async (sim) => {
        const { kv, suspend } = await clientWithClocks(sim);
        await suspend(10_000);
        await write(kv);
        // Read 200 ms before, and 200 ms after, the end of the TTL.
        await sim.sleep(1_800);
        expect(await kv.get('k')).toBe('1');
        await sim.sleep(400);
        expect(await kv.get('k')).toBeUndefined();
      }),
  );

  test('after the wall clock was changed, even by less than nodes would refuse', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, shift } = await clientWithClocks(sim);
      // The steps add up. Nodes tolerate an error of 500 ms, which the first step stays below.
      for (const stepMs of [-400, -10_000, 30_000, -19_600, -3_600_000]) {
        shift.wallMs += stepMs;
        for (const waitMs of [0, 2_100]) {
          await sim.sleep(waitMs);
          const { expiresAtMs = 0 } = await kv.put('k', 'v', { ttlMs: 300 });
          expect(Math.abs(expiresAtMs - sim.wallMs - 300)).toBeLessThan(50);
        }
      }
    }));
});

test('a write with a time to live that is delayed in the network does not overwrite a later write', () =>
  withSimCluster(3, {}, async (sim) => {
    const { kv, shift, process } = await clientWithClocks(sim);
    shift.delayMs = 700;
    const writes = Promise.all([kv.put('k', 'first', TTL), kv.put('k', 'second')]);
    shift.delayMs = 0;
    process.pause();
    await sim.sleep(750);
    process.resume();
    await writes;
    expect(await kv.get('k')).toBe('second');
  }));

test.each([true, false])(
  'a cached copy regains its values after the clock was briefly set ahead (onChange: %s)',
  (listens) =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, shift } = await clientWithClocks(sim);
      const other = await sim.connect();
      await other.put('early', 'v', { ttlMs: 60_000 });
      const known = new Map<string, string | undefined>([['early', 'v']]);
      await using copy = await kv.cached(listens ? { onChange: (k, v) => known.set(k, v) } : {});
      shift.wallMs += 3_600_000;
      await other.put('late', 'v', { ttlMs: 60_000 });
      // By the wrong clock, both values have expired. The SDK then corrects its time from the
      // cluster's.
      await sim.until(() => copy.size === 0);
      await sim.sleep(5_000);
      expect([copy.size, Object.fromEntries(copy)]).toEqual([2, { early: 'v', late: 'v' }]);
      if (listens) expect(known).toEqual(new Map(copy));
    }),
);

describe('after a pause of both clocks, the last write of a key wins', () => {
  test('in a batch', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, suspend } = await clientWithClocks(sim);
      await suspend(10_000);
      await kv.batch([
        { type: 'put', key: 'deleted', value: 'v', ...TTL },
        { type: 'delete', key: 'deleted' },
        { type: 'put', key: 'read', value: 'v', ...TTL },
        { type: 'get', key: 'read' },
      ]);
      expect(await kv.getMany(['deleted', 'read'])).toEqual([undefined, 'v']);
    }));

  test('in putMany', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, suspend } = await clientWithClocks(sim);
      await suspend(10_000);
      await kv.putMany(
        Array.from({ length: 20 }, (_, at) => ['k', `${at}`] as const),
        TTL,
      );
      expect(await kv.get('k')).toBe('19');
    }));
});

describe('after a sleep that only the wall clock shows', () => {
  test.each([
    ['lock', (kv: Kv<string>) => kv.lock('l')],
    ['leadership', (kv: Kv<string>) => kv.election('l').campaign('me')],
  ])('a %s that another client has taken is no longer reported as held', (_, take) =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, suspend } = await clientWithClocks(sim);
      const first = await take(kv);
      const second = take(await sim.connect());
      await suspend(15_000, 'wall');
      expect([first.held, (await second).held]).toEqual([false, true]);
      expect(await sim.until(() => first.signal.aborted)).toBeLessThan(50);
    }),
  );

  test('a renewal confirms a lock that nobody has taken', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, suspend, shift } = await clientWithClocks(sim);
      const lock = await kv.lock('l');
      await suspend(15_000, 'wall');
      expect(lock.held).toBe(false);
      expect(await sim.until(() => lock.held)).toBeLessThan(50);
      await sim.sleep(20_000);
      shift.wallMs += 3_600_000;
      expect([await lock.release(), lock.signal.aborted]).toEqual([true, false]);
    }));

  test('the signal of a saga fires at once if the sleep began while its lease was being taken', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv, suspend, hooks } = await clientWithClocks(sim);
      // The saga takes its lease in a transaction. The client sleeps just after sending it, for
      // longer than the lease.
      const committing = new Promise<void>((resolve) => (hooks.onCommit = resolve));
      const signals: AbortSignal[] = [];
      const run = ({ signal }: { signal: AbortSignal }) => new Promise(() => signals.push(signal));
      const begin = (on: Kv<string>) =>
        void on.saga('s', [{ name: 'wait', run }], { leaseMs: 30_000 }).run('r', 1);
      begin(kv);
      await committing;
      await sim.sleep(0.1);
      const asleep = suspend(45_000, 'wall');
      await sim.sleep(1_000);
      begin(await sim.connect());
      await asleep;
      // Only the other client has begun the step. If this client begins it after waking up, that
      // signal must fire.
      expect(signals).toHaveLength(1);
      await sim.sleep(200);
      expect(signals.filter(({ aborted }) => !aborted)).toEqual([signals[0]]);
    }));

  /** Each begins work under a lease of 30 s, and resolves with its signal. */
  const WORK: Record<string, (kv: Kv<string>) => Promise<AbortSignal>> = {
    lock: async (kv) => (await kv.lock('l', { ttlMs: 30_000 })).signal,
    async job(kv) {
      await kv.queue('q').add(1, { id: 'only' });
      return new Promise((resolve) => {
        kv.queue('q').work((_, { signal }) => new Promise(() => resolve(signal)), { onError() {} });
      });
    },
    saga: (kv) =>
      new Promise((resolve) => {
        const run = ({ signal }: { signal: AbortSignal }) => new Promise(() => resolve(signal));
        void kv.saga('s', [{ name: 'wait', run }], { leaseMs: 30_000 }).run('r', 1);
      }),
  };

  describe.each(Object.entries(WORK))('the signal of a %s', (_, begin) => {
    test.each([
      // After the name: whether another client takes over, the delay of all calls, and the time
      // limit in ms.
      ['fires at once if another client has taken over', true, 0, 200],
      ['fires soon if no node responds', false, 60_000, 1_300],
    ])('%s', (__, hasRival, delayMs, withinMs) =>
      withSimCluster(3, {}, async (sim) => {
        const { kv, suspend, shift } = await clientWithClocks(sim);
        const signal = await begin(kv);
        const asleep = suspend(45_000, 'wall');
        if (hasRival) void begin(await sim.connect());
        await asleep;
        shift.delayMs = delayMs;
        expect(await sim.until(() => signal.aborted)).toBeLessThan(withinMs);
      }),
    );

    test('does not fire if the clock was set ahead without a sleep', () =>
      withSimCluster(3, {}, async (sim) => {
        const { kv, shift } = await clientWithClocks(sim);
        const signal = await begin(kv);
        shift.wallMs += 3_600_000;
        await sim.sleep(40_000);
        expect(signal.aborted).toBe(false);
      }));
  });
});

test.each([0, 1_000])(
  'the holder of a lock that is deleted after %i ms notices that at once',
  (afterMs) =>
    withSimCluster(3, {}, async (sim) => {
      const [own, other] = [await sim.connect(), await sim.connect()];
      const lock = await own.namespace('app/').lock('l', { ttlMs: 60_000 });
      await sim.sleep(afterMs);
      expect(await other.namespace('app/').deletePrefix('')).toBe(1);
      // A holder starts to watch its key only after 200 ms.
      expect(await sim.until(() => lock.signal.aborted)).toBeLessThan(afterMs > 0 ? 50 : 300);
      // The holder's watch of its key must end too.
      await sim.until(() => sim.feeders.length === 0);
    }),
);
