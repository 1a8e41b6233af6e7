// Tests appends that race with trims and with each other, against a simulated cluster.
//
// Each append stores its events as one *commit*, under `stream/NAME/#at/POSITION`. A trim replaces
// a commit with an empty placeholder, and records the trim point under `#at-oldest`.
// `appendCommits(stream, 1, 3)` makes appends of one and three events, numbered from 0. `setClocks`
// moves all clocks ahead.

import fc from 'fast-check';
import { describe, expect, test, vi } from 'vitest';
import { connectionOf } from '../../../src/client/connect-through.js';
import { StreamConflictError, type Kv } from '../../../src/index.js';
import type { SimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, upTo } from '../../support/shared-store.js';
import {
  eventsOf,
  appendCommits,
  startHeldClient,
  withThreeNodes,
  setClocks,
  writesKey,
} from './helpers.js';

const APPENDS: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
  'an append': (kv) => kv.stream('s').append(['late']),
  'an append in a callback transaction': (kv) =>
    kv.transaction((tx) => tx.append(kv.stream('s'), ['late'])),
  'an append in a conditional transaction': (kv) =>
    kv.transaction().append(kv.stream('s'), ['late']).commit(),
};

/**
 * A client whose writes of commits are held until `release`. Its calls for `unreachableKey` are
 * lost.
 */
const delayedClient = (sim: SimCluster, unreachableKey?: string) =>
  startHeldClient(sim, (call) => writesKey(call, '#at/'), unreachableKey);

/** Takes the position that a delayed append has found, and then trims it. */
async function overtake(kv: Kv<string>): Promise<void> {
  for (const event of ['b', 'c', 'd']) await kv.stream('s').append([event]);
  await kv.stream('s').trim({ keepLast: 1 });
}

describe.each(Object.entries(APPENDS))('%s that a trim overtakes', (_, append) => {
  test.each([
    { length: 0, aheadMs: 0 },
    { length: 1, aheadMs: 0 },
    // The placeholder of a trimmed commit expires after an hour.
    { length: 1, aheadMs: 3 * HOUR_MS },
  ])(
    'goes to the new end, if it had found $length events and $aheadMs ms have passed',
    ({ length, aheadMs }) =>
      withThreeNodes(async (kv, sim) => {
        if (length > 0) await kv.stream('s').append(['a']);
        const delayed = await delayedClient(sim);
        const appending = append(delayed.kv);
        await delayed.untilHeld();
        await overtake(kv);
        setClocks(sim, aheadMs);
        // The jump quarantines each node until it has pinged its peers again.
        await sim.sleep(aheadMs && 3_000);
        delayed.release();
        await appending;
        expect(await eventsOf(kv.stream('s').read())).toEqual(['d', 'late']);
        // The position that the append had first found holds a placeholder or nothing.
        expect(await kv.get(`stream/s/#at/000000000000000${length}`)).toBeFalsy();
      }),
  );

  test.each([false, true])(
    'is not acknowledged if wrong clocks let it take a trimmed position (trim point unreadable: %s)',
    (isTrimPointUnreadable) =>
      withThreeNodes(async (kv, sim) => {
        await kv.stream('s').append(['a']);
        const delayed = await delayedClient(sim, isTrimPointUnreadable ? '#at-oldest' : undefined);
        // An append reads the trim point after its write only if its version is at least half an
        // hour above that of the previous commit. So let hours pass after `a`, and let the nodes
        // adjust.
        setClocks(sim, 3 * HOUR_MS);
        await sim.sleep(3_000);
        const appending = append(delayed.kv).catch((error: unknown) => error);
        await delayed.untilHeld();
        await overtake(kv);
        // Remove the placeholder at the append's position, as only wrong clocks would this early.
        await kv.delete('stream/s/#at/0000000000000001');
        await sim.sleep(1_000);
        delayed.release();
        // The write succeeds, at the trimmed position 1. If the client can read the trim point, it
        // sees that. If it cannot, it cannot rule that out. Either way, it must not report success.
        expect(await appending).toMatchObject({ outcome: 'unknown' });
      }),
  );
});

test('an append scans no more keys after the deletion of a long stream than of a short one', () =>
  withThreeNodes(async (kv, sim) => {
    const counts = [];
    for (const length of [100, 2_500]) {
      const [name, prefix] = [`s${length}`, `stream/s${length}/#`];
      const keys = upTo(length).map((n) => `${prefix}at/${`${n}`.padStart(16, '0')}`);
      // Leaves the tombstones of a deleted stream. The test then sums the limits of an append's
      // scans.
      await kv.batch(keys.map((key) => ({ type: 'delete', key })));
      await appendCommits(kv.stream(name), 1, 3, 1, 1);
      const fresh = await sim.connect();
      const { nodes } = connectionOf(fresh).map;
      const spies = nodes.map(({ link }) => vi.spyOn(link, 'fetchPage'));
      expect(await fresh.stream(name).append([6])).toEqual({ appended: true, length: 7 });
      const requests = spies.flatMap((spy) => spy.mock.calls.map(([request]) => request));
      counts.push(
        requests.reduce((sum, request) => sum + ('limit' in request ? request.limit : 0), 0),
      );
    }
    expect(counts[0]).toBeGreaterThan(0);
    expect(counts[1]).toBe(counts[0]);
  }));

const APPENDS_WITH_EXPECTED: Record<
  string,
  (kv: Kv<string>, expected: number, n: number) => Promise<boolean>
> = {
  appends: async (kv, expected) => (await kv.stream('s').append([0], { expected })).appended,
  'appends with ids': async (kv, expected, n) =>
    (await kv.stream('s').append([0], { expected, id: `${n}` })).appended,
  'conditional transactions': async (kv, expected) =>
    (await kv.transaction().append(kv.stream('s'), [0], { expected }).commit()).committed,
};

test.each(Object.entries(APPENDS_WITH_EXPECTED))(
  '200 concurrent %s that expect a length need fewer than 10 requests',
  (_, append) =>
    withThreeNodes(async (kv) => {
      await appendCommits(kv.stream('s'), 1, 1, 1);
      const spies = connectionOf(kv).map.nodes.flatMap(({ link }) => [
        vi.spyOn(link, 'fetchPage'),
        vi.spyOn(link, 'send'),
      ]);
      // The calls expect the lengths 3, 2, 1, 3, and so on. Only the first can succeed.
      const results = await Promise.all(upTo(200).map((n) => append(kv, 3 - (n % 3), n)));
      expect(results).toEqual(upTo(200).map((n) => n === 0));
      expect(spies.reduce((sum, spy) => sum + spy.mock.calls.length, 0)).toBeLessThan(10);
    }),
);

test('concurrent appends of one connection have the same results as sequential ones', () =>
  withThreeNodes(async (kv) => {
    const append = fc.record({
      size: fc.integer({ min: 1, max: 2 }),
      expected: fc.option(fc.nat(6), { nil: undefined }),
      id: fc.constantFrom(undefined, 'a', 'b'),
    });
    let count = 0;
    const property = fc.asyncProperty(
      fc.array(append, { minLength: 6, maxLength: 12 }),
      async (appends) => {
        const [together, apart] = [kv.stream(`t${++count}`), kv.stream(`a${count}`)];
        const calls = appends.map(({ size, expected, id }, n) => async (stream: typeof apart) => {
          const options = expected === undefined ? {} : { expected, id };
          const { appended, length } = await stream.append(upTo(size).fill(n), options);
          return appended && length;
        });
        const results = [];
        for (const call of calls) results.push(await call(apart));
        expect(await Promise.all(calls.map((call) => call(together)))).toEqual(results);
        expect(await eventsOf(together.read())).toEqual(await eventsOf(apart.read()));
      },
    );
    await fc.assert(property, { seed: 1, numRuns: 40 });
  }));

test('the events of an append may use the whole maximum size of a value', () =>
  withThreeNodes(async (kv) => {
    const event = 'x'.repeat(connectionOf(kv).limits.maxValueBytes - '{"events":[""]}'.length);
    expect(await kv.stream('s').append([event])).toEqual({ appended: true, length: 1 });
  }));

describe('tx.append', () => {
  test('with expected runs its callback again until the length is right', () =>
    withThreeNodes(async (kv, sim) => {
      const clients = [kv, await sim.connect()];
      await Promise.all(
        upTo(12).map((n) => {
          const client = clients[n % 2] as Kv<string>;
          return client.transaction(async (tx) => {
            const expected = await client.stream('s').length();
            tx.append(client.stream('s'), [expected], { expected });
          });
        }),
      );
      expect(await eventsOf(kv.stream('s').read())).toEqual(upTo(12));
    }));

  test('with a wrong expected length fails only its own transaction', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream('s');
      const [first, second, third] = await Promise.allSettled(
        [0, 0, undefined].map((expected, n) =>
          kv.transaction((tx) => {
            tx.put(`key/${n}`, '');
            tx.append(stream, [n], { expected });
          }),
        ),
      );
      expect([first?.status, third?.status]).toEqual(['fulfilled', 'fulfilled']);
      expect(second).toMatchObject({ reason: expect.any(StreamConflictError) });
      expect(second).toMatchObject({ reason: { length: 1, outcome: 'none' } });
      expect([await kv.count('key/'), await eventsOf(stream.read())]).toEqual([2, [0, 2]]);
    }));

  test('fails a burst with the same expected length by one read, not one at a time', () =>
    withThreeNodes(async (kv) => {
      const stream = kv.stream('s');
      const scans = connectionOf(kv).map.nodes.map(({ link }) => vi.spyOn(link, 'fetchPage'));
      const results = await Promise.allSettled(
        upTo(300).map((n) => kv.transaction((tx) => tx.append(stream, [n], { expected: 0 }))),
      );
      const errors = results.flatMap((result) => ('reason' in result ? [result.reason] : []));
      expect(errors).toEqual(upTo(299).map(() => expect.any(StreamConflictError)));
      // A group takes at most 16 transactions with an append.
      expect(scans.flatMap(({ mock }) => mock.calls).length).toBeLessThan(30);
    }));

  test('stores concurrent appends in one key, and can append to 32 streams in one transaction', () =>
    withThreeNodes(async (kv) => {
      await Promise.all(upTo(8).map((n) => kv.transaction((tx) => tx.append(kv.stream('s'), [n]))));
      expect([await kv.count('stream/s/'), await kv.stream('s').length()]).toEqual([1, 8]);
      await kv.transaction((tx) => {
        for (const n of upTo(32)) tx.append(kv.stream(`many/${n}`), [n]);
      });
      expect(await kv.count('stream/many/')).toBe(32);
    }));
});
