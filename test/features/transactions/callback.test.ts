// Tests of `kv.transaction(callback)` on three simulated nodes, in virtual time. Values are
// numbers.
//
// `pauseBeforeDecision` pauses the next commit on its coordinator before it is decided.
// `pauseAndLoseResponse` pauses it after it has finished, and then replaces its response with an
// error. Both return a gate, whose `open` ends the pause. `withoutHedging` keeps the SDK from
// finishing the paused commit through another node. After `refusals().all.add('n1 KEY')`, n1
// refuses all calls for that key, where `decision` stands for any transaction's decision.

import { describe, expect, expectTypeOf, test, vi } from 'vitest';
import { viewOf } from '../../../src/client/keys/view.js';
import { getRequestState } from '../../../src/client/requests/request-state.js';
import { CommitDispatcher } from '../../../src/coordinator/transactions/commit-dispatcher.js';
import {
  json,
  KvError,
  type Kv,
  type TransactionContext,
  type TransactionWrites,
} from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { all, HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import {
  around,
  pauseBeforeDecision,
  pauseAndLoseResponse,
  refusals,
  withoutHedging,
} from './interference.js';

type Tx = TransactionContext<number>;

const connectForNumbers = async (sim: SimCluster) =>
  (await sim.connect()).withCodec(json<number>());

/** Returns a test body that runs `play` with a connection to a new cluster. */
function scene(play: (kv: Kv<number>, sim: SimCluster) => Promise<void>): () => Promise<void> {
  return () => withSimCluster(3, {}, async (sim) => play(await connectForNumbers(sim), sim));
}

async function increment(tx: Tx, key = 'n'): Promise<number> {
  const next = ((await tx.get(key)) ?? 0) + 1;
  tx.put(key, next);
  return next;
}

const numberedKeys = (count: number) => upTo(count).map(String);

/** Writes 32 values with 1 MiB in total, plus `extra`. */
function fill(tx: TransactionWrites<string>, extra: string): void {
  for (const key of numberedKeys(32)) tx.put(key, 'x'.repeat(32_768) + (key === '0' ? extra : ''));
}

/** Counts the commit requests that nodes execute from now on. */
function countCommits(): { count: number } {
  const commits = { count: 0 };
  around(CommitDispatcher, 'commit', (commit, given) => (commits.count++, commit(...given)));
  return commits;
}

describe('a transaction', () => {
  test(
    'sees its own writes, and commits keys, jobs and events together',
    scene(async (kv) => {
      const titles = kv.namespace('issue/').withCodec(json<string>());
      const [mail, log] = [kv.queue('mail'), kv.stream('log')];
      await kv.put('old', 7);
      const seen = await kv.transaction(async (tx) => {
        const next = await increment(tx);
        tx.in(titles).put(`${next}`, 'First', { ttlMs: HOUR_MS });
        const before = tx.get('old');
        tx.delete('old');
        tx.add(mail, next);
        tx.append(log, ['opened']);
        return [
          await before,
          ...(await tx.getMany(['n', 'old', 'n'])),
          await tx.in(titles).get('1'),
        ];
      });
      expectTypeOf(seen).toEqualTypeOf<(string | number | undefined)[]>();
      expect(seen).toEqual([7, 1, undefined, 1, 'First']);
      expect(await kv.getMany(['n', 'old'])).toEqual([1, undefined]);
      expect(await titles.getEntry('1')).toHaveProperty('expiresAtMs');
      expect([(await mail.stats()).waiting, await log.length()]).toEqual([1, 1]);
    }),
  );

  test(
    'commits 32 keys with 1 MiB of values, but not one byte more',
    scene(async (_, sim) => {
      const texts = await sim.connect();
      const run = (extra: string) =>
        texts.transaction(async (tx) => {
          await tx.getMany(numberedKeys(32));
          fill(tx, extra);
        });
      await expect(run('x')).rejects.toMatchObject({ ...INVALID, field: 'values' });
      await run('');
      expect(await texts.count('')).toBe(32);
    }),
  );

  test(
    'commits nothing if it throws or only reads',
    scene(async (kv) => {
      const commits = countCommits();
      const thrown = new KvError('TIMED_OUT', 'of another call', { requestId: 'r' });
      const throwing = kv.transaction(async (tx) => {
        await increment(tx);
        throw thrown;
      });
      await expect(throwing).rejects.toBe(thrown);
      expect(await kv.transaction((tx) => tx.getMany(['n', 'm']))).toEqual([undefined, undefined]);
      expect(commits.count).toBe(0);
    }),
  );

  test(
    'runs again if a key that it found absent has appeared',
    scene(async (kv, sim) => {
      const other = await connectForNumbers(sim);
      const seen: unknown[] = [];
      await kv.transaction(async (tx) => {
        seen.push(await tx.get('rival'));
        if (seen.length === 1) await kv.outside(() => other.put('rival', 1));
        if (seen.at(-1) === undefined) tx.put('winner', 1);
      });
      expect([seen, await kv.get('winner')]).toEqual([[undefined, 1], undefined]);
    }),
  );

  test.each(['returns', 'throws'])(
    'runs again if its callback %s after inconsistent reads',
    (ending) =>
      scene(async (kv, sim) => {
        const other = await connectForNumbers(sim);
        await other.atomic(['a', 'b'], () => [10, 0]);
        // Another client moves 10 between the two reads of the first run, which so sees a total of
        // 20.
        const totals: number[] = [];
        const total = await kv.transaction(async (tx) => {
          const a = (await tx.get('a')) ?? 0;
          if (totals.length === 0) await kv.outside(() => other.atomic(['a', 'b'], () => [0, 10]));
          totals.push(a + ((await tx.get('b')) ?? 0));
          if (ending === 'throws' && totals.at(-1) !== 10) throw new Error('money has appeared');
          return totals.at(-1);
        });
        expect([total, totals]).toEqual([10, [20, 10]]);
      })(),
  );

  test(
    "keeps a key's expiry only with keepTtl, which requires a read of the key",
    scene(async (kv) => {
      const { expiresAtMs } = await kv.put('n', 1, { ttlMs: HOUR_MS });
      const keeping = kv.transaction((tx) => tx.put('n', 2, { keepTtl: true }));
      await expect(keeping).rejects.toThrow('Read the key with tx.get first');
      await kv.transaction(async (tx) => tx.put('n', (await tx.get('n'))! + 1, { keepTtl: true }));
      expect(await kv.getEntry('n')).toMatchObject({ value: 2, expiresAtMs });
      await kv.transaction(async (tx) => {
        tx.put('n', (await tx.get('n'))! + 1, { expiresAtMs: expiresAtMs! + 1 });
        tx.put('n', 4, { keepTtl: true });
      });
      expect(await kv.getEntry('n')).toMatchObject({ value: 4, expiresAtMs: expiresAtMs! + 1 });
      await kv.transaction(increment);
      expect(await kv.getEntry('n')).not.toHaveProperty('expiresAtMs');
    }),
  );

  test(
    'fails if a read fails, even if the callback catches the error',
    scene(async (kv) => {
      const refusing = refusals();
      for (const node of ['n1', 'n2', 'n3']) refusing.all.add(`${node} limit`);
      const guessing = kv.transaction(
        async (tx) => tx.put('n', (await tx.get('limit').catch(() => 5)) ?? 0),
        { timeoutMs: 300 },
      );
      await expect(guessing).rejects.toMatchObject({ outcome: 'none' });
      expect(await kv.get('n')).toBeUndefined();
    }),
  );

  test(
    'ends at its timeout or signal while its callback hangs',
    scene(async (kv) => {
      const hang = (tx: Tx) => increment(tx).then(() => new Promise(() => {}));
      await expect(kv.transaction(hang, { timeoutMs: 200 })).rejects.toMatchObject({
        code: 'TIMED_OUT',
        outcome: 'none',
        message: expect.stringContaining('the callback had not returned'),
      });
      const stop = new AbortController();
      const cancelled = kv.transaction(hang, { signal: stop.signal });
      stop.abort();
      await expect(cancelled).rejects.toMatchObject({ code: 'CANCELLED', outcome: 'none' });
      expect(await kv.transaction(increment)).toBe(1);
    }),
  );
});

describe('misuse of a transaction', () => {
  test(
    'is reported, and writes nothing',
    scene(async (kv) => {
      let escaped: Tx | undefined;
      await kv.transaction((tx) => void (escaped = tx));
      const late: unknown[] = [];
      // Each misuse, with a part of its error message.
      const misuses: [(tx: Tx) => unknown, string][] = [
        [(tx) => tx.getMany(numberedKeys(32)), 'can use 32 keys, but this one needs at least 33'],
        [
          // With the key `first`, that makes 31 keys, and a job with an id needs two more.
          (tx) => tx.getMany(numberedKeys(30)).then(() => tx.add(kv.queue('q'), 1, { id: 'a' })),
          '33',
        ],
        [() => escaped?.put('n', 1), 'after its callback had ended'],
        [() => escaped?.get('n'), 'after its callback had ended'],
        [(tx) => void increment(tx).catch((error) => late.push(error)), 'had ended'],
        [(tx) => (tx as unknown as Kv<number>).scan(), 'Scan before the transaction'],
        [(tx) => tx.put('n', undefined as never), 'call tx.delete'],
        [(tx) => tx.put('n', 1, { ttlMs: 0 }), 'ttlMs'],
      ];
      for (const [misuse, message] of misuses)
        await expect(
          kv.transaction((tx) => (tx.put('first', 1), misuse(tx))),
        ).rejects.toMatchObject({
          ...INVALID,
          message: expect.stringContaining(message),
        });
      expect([await kv.count(''), late.length]).toEqual([0, 1]);
    }),
  );
});

describe('after the response to a commit is lost, a transaction', () => {
  test.each([
    // Each row: when, the error in place of the response, and the timeout. In the second row, the
    // gate never opens, so the commit times out.
    ['before', 'INTERNAL', 5_000],
    ['at', 'UNAVAILABLE', 400],
  ] as const)('learns %s its deadline that it has committed', (when, code, timeoutMs) =>
    scene(async (kv, sim) => {
      withoutHedging();
      const gate = pauseAndLoseResponse(code);
      const committing = kv.transaction(increment, { timeoutMs });
      await sim.until(() => gate.isReached);
      if (when === 'before') gate.open();
      expect(await committing).toBe(1);
      expect(await kv.get('n')).toBe(1);
    })(),
  );

  test(
    'aborts a commit that is still undecided at its deadline, and reports that it had no effect',
    scene(async (kv, sim) => {
      withoutHedging();
      const gate = pauseBeforeDecision();
      await expect(kv.transaction(increment, { timeoutMs: 400 })).rejects.toMatchObject({
        code: 'TIMED_OUT',
        outcome: 'none',
      });
      gate.open();
      await sim.sleep(200);
      expect(await kv.get('n', { consistency: 'LINEARIZABLE' })).toBeUndefined();
    }),
  );

  test(
    'does not ask for the outcome if another cluster has replaced the one that got the commit',
    scene(async (kv, sim) => {
      withoutHedging();
      const [gate, commits] = [pauseBeforeDecision(), countCommits()];
      const committing = kv.transaction(increment).catch((error) => error);
      await sim.until(() => gate.isReached);
      const { connection } = viewOf(kv);
      const { map } = connection;
      const { window } = getRequestState(connection);
      // Tells the pending requests that another cluster now responds at the same addresses.
      vi.spyOn(map, 'identity', 'get').mockReturnValue('another');
      for (const operation of window.all()) operation.onClusterReplaced();
      expect(await committing).toMatchObject({ code: 'WRONG_CLUSTER', outcome: 'unknown' });
      expect(commits.count).toBe(1);
    }),
  );

  test(
    'reports an unknown outcome with a request ID if no node can tell',
    scene(async (kv, sim) => {
      withoutHedging();
      const gate = pauseAndLoseResponse();
      const committing = kv.transaction(increment, { timeoutMs: 400 }).catch((error) => error);
      await sim.until(() => gate.isReached);
      const refusing = refusals();
      for (const node of ['n1', 'n2', 'n3']) refusing.all.add(`${node} decision`);
      const { outcome, requestId } = await committing;
      refusing.all.clear();
      expect([outcome, (await kv.outcome(requestId)).result]).toEqual(['unknown', 'applied']);
    }),
  );
});

describe('on a hot key', () => {
  test(
    'all transactions of several connections commit once, and those that wait share commits',
    scene(async (kv, sim) => {
      const commits = countCommits();
      const clients = [kv, await connectForNumbers(sim), await connectForNumbers(sim)];
      const issued = await Promise.all(
        upTo(48).map((caller) => {
          const client = clients[caller % 3] as Kv<number>;
          return client.transaction(async (tx) => {
            const next = await increment(tx);
            tx.put(`issue/${next}`, caller);
            tx.add(client.queue('mail'), next);
            return next;
          });
        }),
      );
      expect(await kv.getMany(issued.map((next) => `issue/${next}`))).toEqual(upTo(48));
      expect([await kv.get('n'), (await kv.queue('mail').stats()).waiting]).toEqual([48, 48]);
      expect(commits.count).toBeLessThan(48);
    }),
  );

  test(
    'a connection that has won a conflict lets others commit before it continues',
    scene(async (_, sim) => {
      const clients = await Promise.all(upTo(4).map(() => connectForNumbers(sim)));
      const longestStreaks: number[] = [];
      for (const key of numberedKeys(5)) {
        const winners: number[] = [];
        await Promise.all(
          clients.map(async (kv, client) => {
            while (winners.length < 40)
              await kv.transaction((tx) => increment(tx, key)).then(() => winners.push(client));
          }),
        );
        const streaks = winners.join('').match(/(.)\1*/g) ?? [];
        longestStreaks.push(Math.max(...streaks.map(({ length }) => length)));
      }
      // Backoff is random, and in about one contest of ten, all losers happen to wait long. So the
      // test judges the median of five contests.
      const [, , median] = longestStreaks.sort((a, b) => a - b);
      expect(median).toBeLessThan(15);
    }),
  );

  test(
    'a call that fails, hangs or is too large does not affect the calls that share its commit',
    scene(async (kv) => {
      const queue = kv.queue<string>('large');
      const incrementThen = (more: (tx: Tx, next: number) => unknown, timeoutMs = 5_000) =>
        kv.transaction(async (tx) => void (await more(tx, await increment(tx))), { timeoutMs });
      // One job of 600,000 bytes fits in a commit, but two exceed its limit of 1 MiB.
      const results = await Promise.allSettled([
        incrementThen(() => 0),
        incrementThen(() => 0),
        incrementThen((_, next) => next > 1 && Promise.reject(new Error('too late'))),
        incrementThen((_, next) => next > 1 && new Promise(() => {}), 500),
        incrementThen((tx) => tx.add(queue, 'x'.repeat(600_000))),
        incrementThen((tx) => tx.add(queue, 'x'.repeat(600_000))),
        incrementThen((tx) => upTo(2).forEach(() => tx.add(queue, 'x'.repeat(600_000)))),
        incrementThen(() => 0),
      ]);
      expect(results.map((result) => (result as PromiseRejectedResult).reason?.message)).toEqual([
        undefined,
        undefined,
        'too late',
        expect.stringContaining('500 ms'),
        undefined,
        undefined,
        expect.stringContaining('bytes in total'),
        undefined,
      ]);
      // Five calls have succeeded, two of which added a job.
      expect([await kv.get('n'), (await queue.stats()).waiting]).toEqual([5, 2]);
    }),
  );

  test.each<[string, (tx: Tx, run: number) => Promise<unknown>]>([
    ['a writer', (tx) => increment(tx, 'a')],
    ['a reader', (tx) => tx.getMany(['a', 'b'])],
    [
      'a writer that uses the key only from its second run on',
      (tx, run) => increment(tx, run > 1 ? 'a' : 'n'),
    ],
  ])(
    '%s is not starved by continuous calls of atomic, although its callback is slow',
    (_name, body) =>
      scene(async (kv, sim) => {
        let isDone = false;
        const busy = (async () => {
          // oxlint-disable-next-line no-unmodified-loop-condition -- it is set below
          while (!isDone) await kv.atomic(['a', 'b'], ([a = 0, b = 0]) => [a + 1, b - 1]);
        })();
        let runs = 0;
        await kv.transaction(async (tx) => {
          await body(tx, ++runs);
          // Makes the first run conflict, also if it has used only `n`.
          if (runs === 1) await kv.outside(() => kv.put('n', 5));
          await sim.sleep(40);
        });
        isDone = true;
        await busy;
        expect(runs).toBeLessThanOrEqual(3);
      })(),
  );

  test(
    'callbacks that read a common key run at the same time, and once each',
    scene(async (kv, sim) => {
      const callers = upTo(8);
      const started: number[] = [];
      await Promise.all(
        callers.map((caller) =>
          kv.transaction(async (tx) => {
            await tx.get('settings');
            started.push(caller);
            await sim.until(() => started.length >= 8);
            await increment(tx, `own/${caller}`);
          }),
        ),
      );
      expect(started.toSorted((a, b) => a - b)).toEqual(callers);
      expect(await all(kv.scan())).toHaveLength(8);
    }),
  );
});
