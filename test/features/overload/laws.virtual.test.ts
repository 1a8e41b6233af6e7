// Tests three rules for where the SDK's calls wait. Planted defects show that each check can fail.
// Each check runs on three simulated nodes, and returns the violations:
//
// - `findLostLeases` holds each kind of lease under a load, and returns the lost kinds, as `job`.
// - `findOvertakenCalls` makes single calls during a burst, and returns those that waited behind
//   a later request, as `get`.
// - `findSteadyLoadProblems` keeps 200 calls running, and reports those that fail or are slow.
//
// `withConditions` limits the nodes to `capacity` requests a second, from when the test calls
// `applyConditions`.

import { describe, expect, test } from 'vitest';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { CallLimiter } from '../../../src/client/patterns/call-limiter.js';
import { Renewals } from '../../../src/client/patterns/renewals.js';
import { RequestState } from '../../../src/client/requests/request-state.js';
import { RequestWindow } from '../../../src/client/requests/request-window.js';
import { all, upTo } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import {
  LEASE_MS,
  LOADS,
  findErrorsBesideBurst,
  findSteadyLoadProblems,
  findLostLeases,
  findOvertakenCalls,
  findStatesOfEndedJobs,
  withConditions,
} from './laws.js';
import { callAtRate } from './storm.js';

/** Round-trip times in ms between the client and the nodes. */
const NEAR_AND_FAR = [0, 100];

describe('other calls on its connection never cost a holder its lease', () => {
  describe.each(NEAR_AND_FAR)('with a round trip of %i ms', (roundTripMs) => {
    test.each(Object.entries(LOADS))('each kind of lease is kept beside %s', async (_, load) => {
      expect(await findLostLeases(load, roundTripMs)).toEqual([]);
    });
  });

  test('the result of a job does not wait behind a burst of transactions', async () => {
    const states = await findStatesOfEndedJobs();
    expect(states).toEqual(['dead', 'delayed']);
  });

  test('with the planted defect that renewals share the window of other calls, a lease is lost', async () => {
    around(RequestState, 'limitsOf', (limitsOf) => limitsOf(/* keepsLease */ false));
    expect(await findLostLeases(LOADS['a burst of transactions'])).not.toEqual([]);
  });

  test('with the planted defect that a failed renewal waits for the next period, a lease is lost', async () => {
    const lost = await findLostLeases((kv, sim) => {
      const lastMs = new Map<Renewals, number>();
      around(Renewals, 'renewNow', (renewNow, _, renewals) => {
        // A period is a third of the lease.
        const dueMs = Math.max((lastMs.get(renewals) ?? 0) + LEASE_MS / 3, sim.wallMs);
        lastMs.set(renewals, dueMs);
        void sim.sleep(dueMs - sim.wallMs).then(renewNow);
      });
      return LOADS['renewals that are shed for two periods'](kv, sim);
    });
    expect(lost).toContain('job');
  });
});

describe('a call of one request never waits for a permit behind a later request', () => {
  test.each(NEAR_AND_FAR)('none is overtaken with a round trip of %i ms', async (roundTripMs) => {
    expect(await findOvertakenCalls(roundTripMs)).toEqual([]);
  });

  test('with the planted defect that all requests of an older call go first, a get is overtaken', async () => {
    around(RequestWindow, 'acquirePermit', (acquirePermit, [request, nowMs]) => {
      const startedMs = request.deadlineMs - (request.callTimeoutMs ?? 0);
      acquirePermit(Object.defineProperty(request, 'startedMs', { value: startedMs }), nowMs);
    });
    expect(await findOvertakenCalls(/* roundTripMs */ 0)).toContain('get');
  });
});

describe.each([
  'stream delete',
  'saga',
  'saga whose steps do not wait',
  'saga that has finished before',
])('a %s is limited only by the requests that it makes', (kind) => {
  test.each([20, 100, 1_000])(
    'a light, steady load is not held up with a round trip of %i ms',
    async (roundTripMs) => {
      expect(await findSteadyLoadProblems(kind, roundTripMs)).toEqual([]);
    },
  );

  test('with the planted defect that a fixed number of calls run at a time, the check fails', async () => {
    around(CallLimiter, 'admitMore', () => {});
    expect(await findSteadyLoadProblems(kind, /* roundTripMs */ 100)).not.toEqual([]);
  });
});

test('a saga keeps its lease while the commit of a step waits behind other calls', () =>
  withConditions({ capacity: 3_000 }, async (kv, sim, applyConditions) => {
    // The rival would take over the run, and execute its step, if the lease ran out.
    const rival = await sim.connect();
    let rivalSteps = 0;
    rival.saga('s', [{ name: 'only', run: () => void rivalSteps++ }], { leaseMs: 500 }).resume();
    await kv.stream('log').append(['first']);
    applyConditions();
    const withLongTimeout = kv.with({ timeoutMs: 60_000 });
    const done = new AbortController();
    const keepBusy = async (n: number): Promise<void> => {
      while (!done.signal.aborted) await withLongTimeout.put(`${n}`, 'v');
    };
    const running = withLongTimeout
      .saga('s', [{ name: 'only', run: ({ tx }) => tx.append(kv.stream('log'), ['next']) }], {
        leaseMs: 2_000,
      })
      .run('run', {});
    await sim.sleep(1);
    // Four times the request window, so that a request waits for longer than the lease of 2 s.
    const callers = upTo(8_000).map(keepBusy);
    await running;
    done.abort();
    await Promise.all(callers);
    expect(rivalSteps).toBe(0);
  }));

test.each([
  { kind: 'saga', count: 500, capacity: 1_000 },
  { kind: 'stream delete', count: 2_000, capacity: 1_000 },
  { kind: 'stream delete of 50 commits', count: 200, capacity: 1_500 },
])(
  'on slow nodes, no call fails in a burst of $count calls of $kind, or beside it',
  async ({ kind, count, capacity }) => {
    const conditions = { capacity, roundTripMs: 100 };
    expect(await findErrorsBesideBurst(kind, count, conditions)).toEqual([]);
  },
);

test('a transaction is not shed while its requests wait for less than a quarter of its timeout', () =>
  withConditions({ capacity: 3_000 }, async (kv, sim, applyConditions) => {
    applyConditions();
    // The puts overload the request window, where the read waits for about 0.8 s.
    const flood = callAtRate(sim, [kv], 5_000, 3.2, (_, n) => kv.put(`${n}`, 'v'));
    // A quarter of the remaining time is only 0.7 s when the read begins.
    await kv.transaction(async (tx) => {
      await sim.sleep(2_200);
      await tx.get('key');
    });
    expect((await flood).filter(({ error }) => error)).toEqual([]);
  }));

test('a burst of 1,000 stream deletions with a dozen commits each succeeds', () =>
  withConditions({ capacity: 4_000 }, async (kv, _, applyConditions) => {
    const streams = upTo(1_000).map((n) => kv.stream(`${n}`));
    // Write the streams' keys directly, which is much faster than 12,000 appends.
    const commit = Buffer.from(JSON.stringify({ events: [0] }));
    const raw = kv.withCodec(bytesCodec);
    for (const position of upTo(12))
      await raw.putMany(
        upTo(1_000).map((n) => [`stream/${n}/#at/${formatSortable(position)}`, commit]),
      );
    applyConditions();
    const done = new AbortController();
    const deletions = Promise.all(streams.map((stream) => stream.delete()));
    void deletions.finally(() => done.abort()).catch(() => undefined);
    // Meanwhile, an unrelated get must never time out behind the requests of the deletions.
    while (!done.signal.aborted) await kv.get('other', { consistency: 'LINEARIZABLE' });
    await deletions;
    // Each stream keeps its mark and its trim point. Its other keys are empty.
    const left = (await all(raw.scan({ prefix: 'stream/' }))).filter(({ value }) => value.length);
    expect(left).toHaveLength(2_000);
  }));

test('stream deletions that keep arriving too fast are rejected, so that their queue stops growing', () =>
  withConditions({ capacity: 1_500 }, async (kv, sim, applyConditions) => {
    applyConditions();
    // 800 deletions a second for 40 s. Their queue starts to shed load only after 15 s.
    const ends = await callAtRate(sim, [kv], 800, 40, (_, n) => kv.stream(`${n}`).delete());
    const failed = ends.flatMap(({ error }) => (error ? `${error.code} ${error.outcome}` : []));
    expect(new Set(failed)).toEqual(new Set(['OVERLOADED none']));
    const openAt = (ms: number) =>
      ends.filter((end) => end.beganMs < ms && end.endedMs > ms).length;
    expect(openAt(40_000)).toBeLessThan(openAt(25_000));
  }));
