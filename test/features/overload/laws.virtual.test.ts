import { describe, expect, test } from 'vitest';
import { bytesCodec } from '../../../src/client/api/codecs/codec.js';
import { formatSortable } from '../../../src/client/patterns/pattern-context.js';
import { CallLimiter } from '../../../src/client/patterns/call-limiter.js';
import { Renewals } from '../../../src/client/patterns/renewals.js';
import { RequestState } from '../../../src/client/requests/request-state.js';
import { RequestWindow } from '../../../src/client/requests/request-window.js';
import { upTo } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import {
  LEASE_MS,
  LOADS,
  limitsOnTrickle,
  lostLeases,
  overtakenCalls,
  withConditions,
} from './laws.js';
import { storm } from './storm.js';

const NEAR_AND_FAR = [0, 100];

describe('other calls on its connection never cost a holder its lease', () => {
  describe.each(NEAR_AND_FAR)('%i ms away', (roundTripMs) => {
    test.each(Object.entries(LOADS))('each kind of lease is kept beside %s', async (_, load) => {
      expect(await lostLeases(load, roundTripMs)).toEqual([]);
    });
  });

  test('the law sees a planted defect: renewals share the window of other calls', async () => {
    around(RequestState, 'limitsOf', (limitsOf) => limitsOf(false));
    expect(await lostLeases(LOADS['a burst of transactions'])).not.toEqual([]);
  });

  test('the law sees a planted defect: a failed renewal waits for the next period', async () => {
    const lost = await lostLeases((kv, sim) => {
      const lastMs = new Map<Renewals, number>();
      around(Renewals, 'renewNow', (renewNow, _, renewals) => {
        const dueMs = Math.max((lastMs.get(renewals) ?? 0) + LEASE_MS / 3, sim.wallMs);
        lastMs.set(renewals, dueMs);
        void sim.sleep(dueMs - sim.wallMs).then(renewNow);
      });
      return LOADS['renewals that are shed for two periods'](kv, sim);
    });
    expect(lost).toContain('job');
  });
});

describe('a call of one request never waits for a slot behind a later request', () => {
  test.each(NEAR_AND_FAR)('none is overtaken %i ms away', async (roundTripMs) => {
    expect(await overtakenCalls(roundTripMs)).toEqual([]);
  });

  test('the law sees a planted defect: the window serves the oldest call first', async () => {
    around(RequestWindow, 'acquirePermit', (admit, [request, nowMs]) => {
      const startedMs = request.deadlineMs - (request.callTimeoutMs ?? 0);
      admit(Object.assign(request, { startedMs }), nowMs);
    });
    expect(await overtakenCalls(0)).toContain('get');
  });
});

describe.each([
  'stream delete',
  'saga',
  'saga whose steps do not wait',
  'saga that has finished before',
])('%s is limited by the requests that it makes', (kind) => {
  test.each([20, 100, 1_000])('a trickle is not held up %i ms away', async (roundTripMs) => {
    expect(await limitsOnTrickle(kind, roundTripMs)).toEqual([]);
  });

  test('the law sees a planted defect: a fixed number of calls run at a time', async () => {
    around(CallLimiter, 'admitMore', () => {});
    expect(await limitsOnTrickle(kind, 100)).not.toEqual([]);
  });
});

test('a saga keeps its lease while the commit of a step waits behind other calls', () =>
  withConditions({ capacity: 3_000 }, async (kv, sim, constrain) => {
    const rival = await sim.connect();
    let rivalSteps = 0;
    rival.saga('s', [{ name: 'only', run: () => void rivalSteps++ }], { leaseMs: 500 }).resume();
    await kv.stream('log').append(['first']);
    constrain();
    const patient = kv.with({ timeoutMs: 60_000 });
    const done = new AbortController();
    const keepBusy = async (n: number): Promise<void> => {
      while (!done.signal.aborted) await patient.put(`${n}`, 'v');
    };
    const running = patient
      .saga('s', [{ name: 'only', run: ({ tx }) => tx.append(kv.stream('log'), ['next']) }], {
        leaseMs: 2_000,
      })
      .run('run', {});
    await sim.sleep(1);
    const callers = upTo(8_000).map(keepBusy);
    await running;
    done.abort();
    await Promise.all(callers);
    expect(rivalSteps).toBe(0);
  }));

test('a burst of 1,000 stream deletions with a dozen commits each succeeds', () =>
  withConditions({ capacity: 4_000 }, async (kv, _, constrain) => {
    const streams = upTo(1_000).map((n) => kv.stream(`${n}`));
    const commit = Buffer.from(JSON.stringify({ events: [0] }));
    const raw = kv.withCodec(bytesCodec);
    for (const position of upTo(12))
      await raw.putMany(
        upTo(1_000).map((n) => [`stream/${n}/#at/${formatSortable(position)}`, commit]),
      );
    constrain();
    const done = new AbortController();
    const deletions = Promise.all(streams.map((stream) => stream.delete()));
    void deletions.finally(() => done.abort()).catch(() => undefined);
    // A quiet caller's requests do not wait behind all those of the deletions.
    while (!done.signal.aborted) await kv.get('other', { consistency: 'LINEARIZABLE' });
    await deletions;
    expect(await kv.count('stream/')).toBe(0);
  }));

test('stream deletions that keep arriving too fast are rejected, so that their queue stops growing', () =>
  withConditions({ capacity: 1_500 }, async (kv, sim, constrain) => {
    constrain();
    const ends = await storm(sim, [kv], 800, 40, (_, n) => kv.stream(`${n}`).delete());
    const failed = ends.flatMap(({ error }) => (error ? `${error.code} ${error.outcome}` : []));
    expect(new Set(failed)).toEqual(new Set(['OVERLOADED none']));
    const openAt = (ms: number) =>
      ends.filter((end) => end.beganMs < ms && end.endedMs > ms).length;
    expect(openAt(40_000)).toBeLessThan(openAt(25_000));
  }));
