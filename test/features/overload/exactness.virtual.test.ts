// Tests that write coalescing is invisible: concurrent calls that share a write must behave as if
// they had run one after another.

import { AsyncLocalStorage } from 'node:async_hooks';
import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { Keyspace } from '../../../src/client/keyspace.js';
import { compareVersions, versionBelow, type Version } from '../../../src/core/records/version.js';
import { DELETE, json, type Kv, type KvError, type UpdateResult } from '../../../src/index.js';
import { upTo } from '../../support/shared-store.js';
import { around } from '../transactions/interference.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { moveClientsAway } from './storm.js';

const KEYS = ['a', 'b', 'c'];
const SHARED = { shareCommit: true };
const HOUR_MS = 3_600_000;
type List = number[] | undefined;

/** Returns a test body that runs `play` with a connection whose round trip takes 40 ms. */
const withDistantClient = (play: (kv: Kv<string>, sim: SimCluster) => Promise<void>) => () =>
  withSimCluster(3, {}, async (sim) => {
    moveClientsAway(sim);
    await play(await sim.connect(), sim);
  });

/** An update of two keys: increments the first, and stores its old value in the second. */
const countUp = ([a = '0']: (string | undefined)[]) => [`${Number(a) + 1}`, a];

const valueOrError = <T>(call: Promise<T>) => call.catch((error: unknown) => error as KvError);

/** Returns the index and error code of each failed call, as one flat list. */
const failed = async (calls: Promise<unknown>[]) =>
  (await Promise.all(calls)).flatMap((end, n) =>
    end instanceof Error ? [n, (end as KvError).code] : [],
  );

/** Random keys for a call. A call on one key uses a compare-and-set, unless `isTransaction`. */
const anyKeys = {
  keys: fc.shuffledSubarray(KEYS, { minLength: 1 }),
  isTransaction: fc.boolean(),
  shareCommit: fc.constantFrom(true, true, true, false),
};

/**
 * Applies `update` to each key with `kv.atomic`, and gives the results of both its forms one shape.
 */
async function atomic(
  kv: Kv<number[]>,
  {
    keys,
    isTransaction,
    shareCommit,
  }: { keys: string[]; isTransaction: boolean; shareCommit: boolean },
  update: (list: List) => UpdateResult<number[]>,
  options: Parameters<Kv<unknown>['atomic']>[2],
) {
  if (isTransaction || keys.length > 1)
    return kv.atomic(keys, (lists) => lists.map(update), { ...options, shareCommit });
  const { value, version, changed } = await kv.atomic(keys[0] as string, update, options);
  return { values: [value], versions: [version], changed };
}

describe('calls that share a write', () => {
  const UPDATES = {
    push: (list: List = [], n: number) => (list.push(n), list),
    keep: (list: List) => list,
    clear: () => DELETE,
    modifyAndThrow(list: List): List {
      list?.push(-1);
      throw new RangeError(JSON.stringify(list));
    },
  };
  const anyCall = fc.record({
    ...anyKeys,
    update: fc.constantFrom<keyof typeof UPDATES>(
      'push',
      'push',
      'keep',
      'clear',
      'modifyAndThrow',
    ),
    ttlMs: fc.constantFrom(undefined, undefined, HOUR_MS, 2 * HOUR_MS),
    keepTtl: fc.constantFrom(undefined, true, false),
  });
  const anyCalls = fc
    .tuple(fc.array(anyCall, { maxLength: 10 }), fc.boolean())
    .map(([calls, isOneKey]) =>
      calls.map((call) => ({
        ...call,
        ...(isOneKey ? { keys: ['a'], isTransaction: false } : { isTransaction: true }),
      })),
    );

  test(
    'have the results, and leave the values and expiries, of the same calls made one by one',
    withDistantClient(async (root, sim) => {
      let runs = 0;
      const law = fc.asyncProperty(anyCalls, async (calls) => {
        const play = async (isConcurrent: boolean) => {
          const kv = root.namespace(`${runs++}/`).withCodec(json<number[]>());
          await kv.put('a', [0], { ttlMs: 3 * HOUR_MS, consistency: 'LINEARIZABLE' });
          const ends = [];
          for (const [n, { ttlMs, keepTtl, ...call }] of calls.entries()) {
            const update = (list: List) => UPDATES[call.update](list, n);
            ends.push(valueOrError(atomic(kv, call, update, { ttlMs, keepTtl })));
            if (!isConcurrent) await ends.at(-1);
          }
          const results = await Promise.all(ends);
          const entries = await kv.snapshot(KEYS);
          // Versions differ between the two runs, but for each key their order must not.
          const ranks = KEYS.map((key, at) => {
            const reported = results.map((end, n) =>
              end instanceof Error ? undefined : end.versions[calls[n]?.keys.indexOf(key) ?? -1],
            );
            const known = [...reported, entries[at]?.version];
            return known.map(
              (one) =>
                one && known.filter((other) => other && compareVersions(other, one) < 0).length,
            );
          });
          return {
            ranks,
            results: results.map((end) =>
              end instanceof Error ? end.message : [end.values, end.changed],
            ),
            stored: entries.map((entry) => [
              entry?.value,
              Math.round(((entry?.expiresAtMs ?? NaN) - sim.wallMs) / HOUR_MS),
            ]),
          };
        };
        expect(await play(true)).toEqual(await play(false));
      });
      await fc.assert(law, { seed: 1, numRuns: 60 });
    }),
  );

  const anyImpatientCall = fc.record({
    ...anyKeys,
    connection: fc.nat(1),
    afterMs: fc.nat(60),
    // What makes the caller stop waiting after `limitMs`.
    limit: fc.constantFrom('none', 'timeout', 'signal'),
    limitMs: fc.integer({ min: 1, max: 300 }),
  });

  test(
    'have a serial order across connections that matches their reported outcomes, even if callers stop waiting',
    withDistantClient(async (first, sim) => {
      const roots = [first, await sim.connect()];
      const outcomes = new Set<string>();
      let runs = 0;
      const law = fc.asyncProperty(
        fc.array(anyImpatientCall, { minLength: 6, maxLength: 12 }),
        async (calls) => {
          const kvs = roots.map((root) => root.namespace(`${runs}/`).withCodec(json<number[]>()));
          runs++;
          const ending = calls.map(async (call, n) => {
            const kv = kvs[call.connection] as Kv<number[]>;
            await sim.sleep(call.afterMs);
            const stop = new AbortController();
            if (call.limit === 'signal') void sim.sleep(call.limitMs).then(() => stop.abort());
            const options = {
              signal: stop.signal,
              timeoutMs: call.limit === 'timeout' ? call.limitMs : 20_000,
            };
            // The lists that the last run of the update saw, one for each key. Each call appends
            // its index.
            let seen: List[] = [];
            const update = (list: List = []) => (
              (seen = [...seen, list].slice(-call.keys.length)),
              [...list, n]
            );
            const end = await valueOrError(atomic(kv, call, update, options));
            if (!(end instanceof Error)) return { n, call, seen };
            expect(call.limit).not.toBe('none');
            const { result } =
              end.outcome === 'none' ? { result: 'none' } : await kv.outcome(end.requestId ?? '');
            outcomes.add(result);
            return result === 'applied' ? { n, call, seen } : [];
          });
          const applied = (await Promise.all(ending)).flat();
          // Builds the serial order: repeatedly takes a call that saw exactly the current lists. No
          // applied call may be left over.
          const model = new Map(KEYS.map((key) => [key, [] as number[]]));
          for (;;) {
            const at = applied.findIndex(({ call, seen }) =>
              call.keys.every((key, k) => String(model.get(key)) === String(seen[k])),
            );
            if (at < 0) break;
            for (const { call, n } of applied.splice(at, 1))
              for (const key of call.keys) model.get(key)?.push(n);
          }
          expect(applied).toEqual([]);
          const entries = await (kvs[0] as Kv<number[]>).snapshot(KEYS);
          expect(entries.map((entry) => entry?.value ?? [])).toEqual([...model.values()]);
        },
      );
      await fc.assert(law, { seed: 1, numRuns: 40 });
      // Callers that stopped waiting have met each case: known to have no effect, applied after
      // all, and sent but with a failed compare-and-set (`lost`).
      expect([...outcomes]).toEqual(expect.arrayContaining(['none', 'applied', 'lost']));
    }),
  );

  test(
    'cannot undo each other by a compare-and-set with the version that they returned',
    withDistantClient(async (kv) => {
      const [one, two] = await Promise.all([kv.atomic('k', () => '1'), kv.atomic('k', () => '2')]);
      const swap = ({ version }: typeof one) =>
        kv.cas('k', { expect: { version: version as Version } }, '3');
      expect([(await swap(one)).swapped, (await swap(two)).swapped]).toEqual([false, true]);
    }),
  );

  test(
    'share a commit if they have the same keys, with or without shareCommit',
    withDistantClient(async (kv, sim) => {
      const beganMs = sim.wallMs;
      await Promise.all(
        upTo(100).map((n) => kv.atomic(['a', 'b'], countUp, { shareCommit: n % 2 === 0 })),
      );
      expect([await kv.get('a'), sim.wallMs - beganMs < 500]).toEqual(['100', true]);
    }),
  );

  test(
    'have one version for all their keys, unless they set shareCommit',
    withDistantClient(async (kv) => {
      const calls = upTo(3).map((n) => kv.atomic(['stock', `order/${n}`], () => [`${n}`, '']));
      for (const [n, { version }] of (await Promise.all(calls)).entries())
        expect((await kv.getEntry(`order/${n}`))?.version).toEqual(version);
      const [both] = await Promise.all([
        kv.atomic(['a', 'b'], () => ['1', '1']),
        kv.atomic(['a', 'b'], ([, b]) => ['2', b]),
      ]);
      expect((await kv.getEntry('b'))?.version).toEqual(both.version);
    }),
  );

  test(
    'keep their own async context, and may call the store or cancel each other in their callbacks',
    withDistantClient(async (kv) => {
      const user = new AsyncLocalStorage<string>();
      const stop = new AbortController();
      const sign = (names = '') => `${names}${user.getStore()}`;
      let inner: Promise<unknown> | undefined;
      const ends = await Promise.all([
        user.run('a', () => valueOrError(kv.atomic('k', sign, { signal: stop.signal }))),
        user.run('b', () => kv.atomic('k', sign)),
        user.run('c', () =>
          kv.atomic('k', (names) => {
            stop.abort();
            inner ??= kv.outside(() => kv.atomic('k', (later) => `${later}!`));
            return sign(names);
          }),
        ),
      ]);
      user.disable();
      expect(ends).toMatchObject([
        { code: 'CANCELLED', outcome: 'none' },
        { value: 'b' },
        { value: 'bc' },
      ]);
      expect(await inner).toMatchObject({ value: 'bc!' });
    }),
  );

  test(
    'are split at the size limit, and only a call that is too large by itself fails',
    withDistantClient(async (kv) => {
      // A commit holds 1 MiB: two of the first three values, but never the fourth.
      const sizes = [400_000, 400_000, 400_000, 2_000_000, 1, 1];
      const orders = sizes.map((size, n) =>
        valueOrError(
          kv.atomic(
            ['count', `order/${n}`],
            ([count = '']) => [`${count}${n}`, 'x'.repeat(size)],
            SHARED,
          ),
        ),
      );
      const puts = [1, 2_000_000, 2].map((size) =>
        valueOrError(kv.atomic('k', () => 'x'.repeat(size))),
      );
      const appends = sizes.map((size) => valueOrError(kv.stream('s').append(['x'.repeat(size)])));
      expect(await failed(orders)).toEqual([3, 'INVALID_ARGUMENT']);
      expect(await failed(puts)).toEqual([1, 'INVALID_ARGUMENT']);
      expect(await failed(appends)).toEqual([3, 'INVALID_ARGUMENT']);
      expect([await kv.get('count'), await kv.stream('s').length()]).toEqual(['01245', 5]);
    }),
  );

  test(
    'do not fail because another one names a key that it may not write',
    withDistantClient(async (kv) => {
      // The second key is reserved for internal use.
      const keys = ['a', Uint8Array.of(0xff, ...Buffer.from('quorate/x')), 'b'];
      const ends = await Promise.all(
        keys.map((key) =>
          valueOrError(kv.atomic(['count', key], ([count = '']) => [`${count}+`, ''], SHARED)),
        ),
      );
      expect(ends).toMatchObject([
        { values: ['+', ''] },
        { outcome: 'none' },
        { values: ['++', ''] },
      ]);
    }),
  );

  test(
    'that are steps of sagas add each job and event once',
    withDistantClient(async (kv) => {
      const [mails, sales] = [kv.queue('mails'), kv.stream('sales')];
      const saga = kv.saga('s', [
        {
          name: 'sell',
          run({ tx, runId }) {
            tx.add(mails, {}, { id: `${Number(runId) % 5}` });
            tx.append(sales, [runId]);
          },
        },
      ]);
      await Promise.all(upTo(20).map((n) => saga.run(`${n}`, {})));
      // The 20 runs use only five job ids.
      expect([await sales.length(), (await mails.stats()).waiting]).toEqual([20, 5]);
    }),
  );
});

describe('calls of all kinds', () => {
  const anyCalls = fc.array(
    fc.record({
      kind: fc.constantFrom('add', 'add', 'add', 'double', 'commit', 'commit'),
      number: fc.integer({ min: 1, max: 3 }),
      timeoutMs: fc.constantFrom(undefined, 20_000, 30_000),
    }),
    { minLength: 3, maxLength: 8 },
  );

  /** Whether calls made at once have the results of the same calls made one by one. */
  async function matchesSequentialCalls(root: Kv<string>): Promise<boolean> {
    let runs = 0;
    const law = fc.asyncProperty(anyCalls, async (calls) => {
      const play = async (isConcurrent: boolean) => {
        const kv = root.namespace(`${runs++}/`);
        await kv.put('k', '1', { consistency: 'LINEARIZABLE' });
        const ends: Promise<unknown>[] = [];
        for (const { kind, number, timeoutMs } of calls) {
          const options = { timeoutMs };
          const call = async () => {
            if (kind === 'add') return kv.counter('k').add(number, options);
            if (kind === 'double')
              return (await kv.atomic('k', (n) => `${2 * Number(n)}`, options)).value;
            const commit = kv
              .transaction()
              .check('k', { value: `${number}` })
              .put('k', `${(number % 3) + 1}`);
            return (await commit.commit(options)).committed;
          };
          ends.push(call().catch((error: KvError) => error.code));
          if (!isConcurrent) await ends.at(-1);
        }
        return [await Promise.all(ends), await kv.get('k', { consistency: 'LINEARIZABLE' })];
      };
      expect(await play(true)).toEqual(await play(false));
    });
    // A fixed example: commits whose checks depend on the commits before them.
    const commits = [2, 1, 2].map((number) => ({
      kind: 'commit' as const,
      number,
      timeoutMs: undefined,
    }));
    const { failed: isBroken } = await fc.check(law, {
      seed: 1,
      numRuns: 40,
      endOnFailure: true,
      examples: [[commits]],
    });
    return !isBroken;
  }

  test(
    'have the results of the same calls made one by one',
    withDistantClient(async (kv) => expect(await matchesSequentialCalls(kv)).toBe(true)),
  );

  test(
    'with the planted defect that combined additions all return the last sum, differ from calls made one by one',
    withDistantClient(async (kv) => {
      let latest: Promise<number>;
      around(Keyspace, 'counter', (counter, [key]) => {
        const original = counter(key);
        const add: typeof original.add = (delta, options) =>
          (latest = original.add(delta, options)).then(() => latest);
        return { ...original, add };
      });
      expect(await matchesSequentialCalls(kv)).toBe(false);
    }),
  );

  describe.each(['crash', 'pause'] as const)('after a %s of two replicas of one key', (fault) => {
    type Keys = [stock: string, order: string, lost: string];
    const withUnavailableKey = (play: (kv: Kv<string>, keys: Keys) => Promise<void>) => () =>
      withSimCluster(5, {}, async (sim) => {
        const kv = await sim.connect();
        // n4 and n5 fail. `stock` and `order` have no replica on them, and `lost` has two.
        const keys = [0, 0, 2].map((down, at) =>
          upTo(200)
            .map((n) => `${at}/${n}`)
            .find((key) => kv.preferenceOf(key).filter((id) => id >= 'n4').length === down),
        );
        for (const node of sim.world.nodes.slice(3)) node[fault](/* powerLoss */ false);
        await play(kv, keys as Keys);
      });

    test.each([5_000, 1])(
      'succeed on other keys, although they share a commit with a call on that key whose timeout is %i ms',
      (timeoutMs) =>
        withUnavailableKey(async (kv, [stock, order, lost]) => {
          const ends = await Promise.all([
            valueOrError(kv.atomic([stock, order], () => ['1', '1'], SHARED)),
            valueOrError(kv.atomic([stock, lost], () => ['1', '1'], { ...SHARED, timeoutMs })),
          ]);
          expect(ends).toMatchObject([{ changed: true }, { outcome: 'none' }]);
        })(),
    );

    test(
      'do not wait for the commit of a call that has ended',
      withUnavailableKey(async (kv, [stock, , lost]) => {
        const sale = () => kv.transaction().check(stock, undefined).put(stock, 'sold');
        const ends = await Promise.all([
          valueOrError(sale().put(lost, 'order').commit({ timeoutMs: 200 })),
          valueOrError(sale().commit()),
        ]);
        expect(ends).toMatchObject([{ name: 'KvError' }, { committed: true }]);
      }),
    );
  });
});

test('versionBelow borrows from the higher fields of a version, as a subtraction does', () => {
  const version = { wallMs: 5, logical: 0, writerHi: 0, writerLo: 999 };
  expect(versionBelow(version, 700)).toEqual({ ...version, writerLo: 299 });
  expect(versionBelow(version, 1_000)).toEqual({
    wallMs: 4,
    logical: 0xffff,
    writerHi: 0xffff_ffff,
    writerLo: 0xffff_ffff,
  });
});
