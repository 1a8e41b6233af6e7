// Tests the SDK's locks and elections against fake nodes, in virtual time.
//
// A node's `behavior` says how it treats calls, unless `cluster.script` has an entry for the next
// call. A call that hangs gets no response, but takes effect if `stores` is set. `cluster.kill(kv)`
// drops all further calls of a connection, as if its process had died. `runUntilResolved` advances
// the time until a promise resolves, and `runUntilSettled` returns the promise's value or error.
// The lock `jobs` is stored under the key `lock/jobs`.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { KvError } from '../../../src/core/errors.js';
import type { Leader, Leadership, Lock } from '../../../src/client/api/types/linearizable.js';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { FakeCluster, SERVE, type Behavior } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

/** Allows for the few round trips that a call takes in addition to any waiting. */
const SLACK_MS = 20;
const HANG: Behavior = { kind: 'hang', stores: false };

function setAllNodes(cluster: FakeCluster, behavior: Behavior): void {
  for (const node of cluster.nodes) node.behavior = behavior;
}

/** The result of a promise, and how long it took in virtual time. */
async function timed<T>(cluster: FakeCluster, promise: Promise<T>) {
  const startMs = cluster.time.clock.monotonicMs();
  const ended = await runUntilSettled(cluster, promise, 100_000);
  return { ended, tookMs: cluster.time.clock.monotonicMs() - startMs };
}

describe('a lock', () => {
  test("is tried for as long as the Kv's timeout, so that tryLock works on a slow cluster", async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect({ timeoutMs: 3_000 });
    setAllNodes(cluster, { kind: 'serve', delayMs: 800 });
    expect(await runUntilResolved(cluster, kv.tryLock('jobs'))).toHaveProperty('held', true);
    expect(await runUntilResolved(cluster, kv.tryLock('jobs'))).toBeUndefined();

    // Even with a shorter timeout, tryLock waits half a second for the cluster.
    setAllNodes(cluster, { kind: 'serve', delayMs: 200 });
    const hasty = kv.with({ timeoutMs: 100 });
    expect(await runUntilResolved(cluster, hasty.tryLock('free'))).toHaveProperty('held', true);

    setAllNodes(cluster, HANG);
    const { ended, tookMs } = await timed(cluster, kv.with({ timeoutMs: 2_000 }).tryLock('other'));
    expect(ended).toMatchObject({ code: 'TIMED_OUT' });
    expect(tookMs).toBeLessThan(2_100);
  });

  test('stays taken for its ttlMs after its holder has died, and is then free at once, as a leadership is', async () => {
    const cluster = new FakeCluster();
    const [dead, other] = [await cluster.connect(), await cluster.connect()];
    await runUntilResolved(cluster, dead.lock('jobs', { ttlMs: 3_000 }));
    const electionOfDead = dead.election('chief', { ttlMs: 3_000 });
    await runUntilResolved(cluster, electionOfDead.campaign('dead'));
    cluster.kill(dead);
    await cluster.time.advance(2_900);
    const early = await runUntilSettled(cluster, other.lock('jobs', { waitMs: 0 }));
    expect(early).toMatchObject({ code: 'TIMED_OUT' });
    await cluster.time.advance(200);
    const observed = other.election('chief').observe()[Symbol.asyncIterator]();
    // The value undefined means that there is no leader.
    expect(await runUntilResolved(cluster, observed.next())).toEqual({
      done: false,
      value: undefined,
    });
    for (const taking of [
      other.lock('jobs', { waitMs: 0 }),
      other.election('chief').campaign('other', { waitMs: 0 }),
    ]) {
      const { ended, tookMs } = await timed<Lock | Leadership>(cluster, taking);
      expect(ended).toHaveProperty('held', true);
      expect(tookMs).toBeLessThan(SLACK_MS);
    }
  });

  test("is taken over from a dead holder, even if nodes do not report the lock's age", async () => {
    const cluster = new FakeCluster();
    cluster.reportsLockAges = false;
    const [dead, other] = [await cluster.connect(), await cluster.connect()];
    await runUntilResolved(cluster, dead.lock('jobs', { ttlMs: 1_000 }));
    cluster.kill(dead);
    await cluster.time.advance(5_000);
    const { ended, tookMs } = await timed(cluster, other.lock('jobs'));
    expect(ended).toHaveProperty('held', true);
    expect(tookMs).toBeGreaterThanOrEqual(1_000);
  });

  test('is waited for until waitMs has passed, even if no majority responds', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const noMajority = { kind: 'refuse', code: 'NO_QUORUM', outcome: 'none' } as const;
    for (const behavior of [HANG, noMajority]) {
      setAllNodes(cluster, behavior);
      for (const ttlMs of [1_000, 10_000, 3_600_000]) {
        const { ended, tookMs } = await timed(cluster, kv.lock('jobs', { ttlMs, waitMs: 700 }));
        expect(ended).toBeInstanceOf(KvError);
        expect(tookMs).toBeGreaterThanOrEqual(690);
        expect(tookMs).toBeLessThan(700 + SLACK_MS);
      }
    }
    setAllNodes(cluster, SERVE);
    await runUntilResolved(cluster, kv.lock('held'));
    for (const waitMs of [0, 1, 250, 1_000]) {
      const { tookMs } = await timed(cluster, kv.lock('held', { waitMs }));
      expect(tookMs).toBeLessThan(waitMs + SLACK_MS);
    }
  });

  test('has one holder at a time, with growing tokens, whatever happens to calls and holders', async () => {
    const trouble = fc.constantFrom<Behavior>(
      SERVE,
      SERVE,
      { kind: 'serve', delayMs: 150 },
      HANG,
      { kind: 'hang', stores: true },
      { kind: 'refuse', code: 'UNAVAILABLE', outcome: 'unknown', stores: true },
      { kind: 'refuse', code: 'NO_QUORUM', outcome: 'none' },
    );
    const anyEnding = fc.constantFrom('releases', 'dies');
    await fc.assert(
      fc.asyncProperty(
        fc.array(trouble, { maxLength: 60 }),
        fc.array(anyEnding, { minLength: 4, maxLength: 4 }),
        async (script, endings) => {
          const cluster = new FakeCluster();
          const tokens: string[] = [];
          let holders = 0;
          let maxHolders = 0;
          const hold = async (kv: Kv<string>, ending: string): Promise<void> => {
            const lock = await kv.lock('jobs', { ttlMs: 1_000 });
            tokens.push(lock.token);
            maxHolders = Math.max(maxHolders, ++holders);
            // Works until it is done or the lock is lost.
            await new Promise<void>((resolve) => {
              // Longer than ttlMs, so that the lock must be renewed.
              cluster.time.timers.after(1_700, resolve);
              lock.signal.addEventListener('abort', () => resolve());
            });
            holders--;
            if (ending === 'releases') await lock.release().catch(() => undefined);
            else cluster.kill(kv);
          };
          const kvs = await Promise.all(endings.map(() => cluster.connect()));
          cluster.script = [...script];
          const all = Promise.all(endings.map((ending, at) => hold(kvs[at] as Kv<string>, ending)));
          await runUntilResolved(cluster, all, 120_000);
          expect(maxHolders).toBe(1);
          expect(tokens).toHaveLength(4);
          expect([...tokens].sort()).toEqual(tokens);
          expect(new Set(tokens).size).toBe(4);
        },
      ),
      { seed: 21, numRuns: 40 },
    );
  });

  test('is renewed while it is held, and lost in time if it cannot be renewed', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const lock = await runUntilResolved(cluster, kv.lock('jobs', { ttlMs: 1_000 }));
    await cluster.time.advance(5_000);
    expect(lock.held).toBe(true);
    const other = await cluster.connect();
    const heldByTwo: boolean[] = [];
    const waiting = other.lock('jobs').then((taken) => {
      heldByTwo.push(lock.held, !lock.signal.aborted);
      return taken;
    });
    // The holder can no longer renew the lock.
    setAllNodes(cluster, HANG);
    await cluster.time.until(() => lock.signal.aborted, 1_000);
    expect(lock.held).toBe(false);
    expect(lock.signal.reason).toMatchObject({ code: 'TIMED_OUT' });
    setAllNodes(cluster, SERVE);
    const taken = await runUntilResolved(cluster, waiting);
    expect(heldByTwo).toEqual([false, false]);
    expect(taken.token > lock.token).toBe(true);
    // Too late: another holder has the lock now.
    expect(await runUntilResolved(cluster, lock.release())).toBe(false);
    await cluster.time.advance(3_000);
    expect(taken.held).toBe(true);
  });

  test('is free at once after its release, which does not fire its signal', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const lock = await runUntilResolved(cluster, kv.lock('jobs', { ttlMs: 60_000 }));
    expect(await runUntilResolved(cluster, lock.release())).toBe(true);
    expect({ held: lock.held, aborted: lock.signal.aborted }).toEqual({
      held: false,
      aborted: false,
    });
    const startMs = cluster.time.clock.monotonicMs();
    await runUntilResolved(cluster, kv.lock('jobs'));
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(SLACK_MS);
  });

  test('reports on release that it was lost, if its time had run out', async () => {
    const cluster = new FakeCluster();
    const { clock } = cluster.time;
    let stoppedMs = 0;
    const processClock = {
      skewMs: 0,
      wallMs: () => clock.wallMs(),
      monotonicMs: () => clock.monotonicMs() + stoppedMs,
    };
    const kv = await cluster.connect({}, processClock);
    const lock = await runUntilResolved(cluster, kv.lock('jobs', { ttlMs: 1_000 }));
    // As if the process had been paused: no timer has fired yet.
    stoppedMs = 1_000;
    expect(lock.held).toBe(false);
    expect(await runUntilResolved(cluster, lock.release())).toBe(false);
    expect(await runUntilResolved(cluster, kv.get('lock/jobs'))).toBeUndefined();
  });

  test('shows the description of its holder while it is held', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.lock('jobs', { as: 'db1:4711', ttlMs: 1_000 }));
    await cluster.time.advance(3_000);
    const record = await runUntilResolved(cluster, kv.get('lock/jobs'));
    expect(JSON.parse(record ?? '')).toMatchObject({ value: 'db1:4711', ttlMs: 1_000 });
  });

  test('is lost when its record is removed, and is not taken again', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const lock = await runUntilResolved(cluster, kv.lock('jobs', { ttlMs: 3_000 }));
    await runUntilResolved(cluster, kv.delete('lock/jobs', { consistency: 'LINEARIZABLE' }));
    // The holder notices at its next renewal.
    await cluster.time.until(() => lock.signal.aborted, 1_100);
    expect(await runUntilResolved(cluster, kv.get('lock/jobs'))).toBeUndefined();
  });

  test('is waited for until waitMs has passed or the signal fires', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.lock('jobs'));
    const waited = await runUntilSettled(cluster, kv.lock('jobs', { waitMs: 1_000 }));
    expect(waited).toMatchObject({ code: 'TIMED_OUT', outcome: 'none' });
    const controller = new AbortController();
    cluster.time.timers.after(500, () => controller.abort('enough'));
    const left = kv.lock('jobs', { signal: controller.signal });
    expect(await runUntilSettled(cluster, left)).toMatchObject({
      code: 'CANCELLED',
      cause: 'enough',
    });
  });

  test('that was taken after its caller stopped waiting is released', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    setAllNodes(cluster, { kind: 'hang', stores: true });
    const controller = new AbortController();
    cluster.time.timers.after(50, () => controller.abort('enough'));
    const left = kv.lock('jobs', { ttlMs: 60_000, signal: controller.signal });
    expect(await runUntilSettled(cluster, left)).toMatchObject({ code: 'CANCELLED' });
    setAllNodes(cluster, SERVE);
    // A node loses a call only together with its connection.
    for (const isUp of [false, true]) for (const node of cluster.nodes) node.setUp(isUp);
    const startMs = cluster.time.clock.monotonicMs();
    await runUntilResolved(cluster, kv.lock('jobs'));
    // Far sooner than the first lock's ttlMs, so that lock has been released.
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(10_000);
  });

  // The shortest ttlMs is 100.
  test.each([
    ['', {}],
    ['jobs', { ttlMs: 99 }],
    ['jobs', { waitMs: -1 }],
    ['jobs', { signal: 'stop' as never }],
  ] as const)('is refused with the name %j and the options %j', async (name, options) => {
    const kv = await new FakeCluster().connect();
    const error = await kv.lock(name, options).catch((thrown: unknown) => thrown);
    expect(error).toBeInstanceOf(KvError);
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT' });
  });

  test('is refused if its key holds a value that is not a lock', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await runUntilResolved(cluster, kv.put('lock/jobs', 'mine'));
    const error = await runUntilSettled<Lock>(cluster, kv.lock('jobs'));
    expect(error).toMatchObject({ code: 'INVALID_ARGUMENT' });
  });
});

describe('an election', () => {
  test('goes to another candidate when its leader resigns, or soon back to the same candidate if there is no other', async () => {
    const cluster = new FakeCluster();
    const [a, b] = [await cluster.connect(), await cluster.connect()];
    const electionOfA = a.election('chief');
    for (let term = 0; term < 20; term++) {
      const led = await runUntilResolved(cluster, electionOfA.campaign('a'));
      const next = b.election('chief').campaign('b');
      await cluster.time.advance(100);
      await runUntilResolved(cluster, led.resign());
      const again = electionOfA.campaign('a');
      const ledByB = await runUntilResolved(cluster, next);
      await runUntilResolved(cluster, ledByB.resign());
      await runUntilResolved(cluster, (await runUntilResolved(cluster, again)).resign());
    }
    const { tookMs } = await timed(cluster, electionOfA.campaign('a'));
    // A leader that has resigned pauses briefly, to give other candidates a chance.
    expect(tookMs).toBeLessThan(200 + SLACK_MS);
  });

  test.each([null, 'stop', { signal: 'stop' }])(
    'refuses to be observed with the options %j',
    async (options) => {
      const kv = await new FakeCluster().connect();
      expect(() => kv.election('chief').observe(options as never)).toThrow(KvError);
    },
  );

  test('hands over when its leader resigns or dies, and every observer sees each leader once', async () => {
    const cluster = new FakeCluster();
    const [a, b, c] = await Promise.all([0, 1, 2].map(() => cluster.connect()));
    if (a === undefined || b === undefined || c === undefined) throw new Error('not connected');
    const seen: (Leader | undefined)[] = [];
    const stop = new AbortController();
    const observing = (async () => {
      for await (const leader of c.election('chief').observe({ signal: stop.signal })) {
        seen.push(leader);
      }
    })();
    await cluster.time.advance(500);
    const electionOfA = a.election('chief', { ttlMs: 1_000 });
    const first = await runUntilResolved(cluster, electionOfA.campaign('a'));
    await cluster.time.advance(2_000);
    const campaignOfB = b.election('chief', { ttlMs: 1_000 }).campaign('b');
    await cluster.time.advance(2_000);
    expect(await runUntilResolved(cluster, first.resign())).toBe(true);
    const second = await runUntilResolved(cluster, campaignOfB);
    await cluster.time.advance(1_000);
    cluster.kill(b);
    const third = await runUntilResolved(cluster, electionOfA.campaign('a'));
    await cluster.time.advance(500);
    stop.abort();
    await runUntilResolved(cluster, observing);
    expect(second.signal.aborted).toBe(true);
    expect(first.token < second.token && second.token < third.token).toBe(true);
    const leaders = seen.filter((leader) => leader !== undefined);
    expect(seen[0]).toBeUndefined();
    expect(leaders).toEqual([
      { value: 'a', token: first.token },
      { value: 'b', token: second.token },
      { value: 'a', token: third.token },
    ]);
  });
});
