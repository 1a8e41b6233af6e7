// Mistakes in the callback of `kv.transaction`: promises that are not awaited, nested updates, and
// callbacks that hang or are slow. The tests run on three simulated nodes, in virtual time.

import { beforeEach, describe, expect, test, vi } from 'vitest';
import { json, type Kv, type TransactionContext } from '../../../src/index.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';

type Tx = TransactionContext<number>;

interface Scene {
  readonly kv: Kv<number>;
  readonly sim: SimCluster;
  /** Reads `settings` and increments `key`. A conflict forces a second run, which calls `rerun`. */
  readonly withRerun: (key: string, rerun: (tx: Tx) => unknown) => Promise<unknown>;
}

/** Runs a scene on a new cluster. */
function play(scene: (given: Scene) => Promise<void>): Promise<void> {
  return withSimCluster(3, {}, async (sim) => {
    const kv = (await sim.connect()).withCodec(json<number>());
    const withRerun: Scene['withRerun'] = (key, rerun) =>
      kv.transaction(async (tx) => {
        // The first run causes its own conflict, by writing 10 to the key outside the transaction.
        await ((await increment(key)(tx)) === 1 ? kv.put(key, 10) : rerun(tx));
      });
    await scene({ kv, sim, withRerun });
  });
}

/**
 * Increments `key`, and returns the new value. It also reads `settings`, which all callers share.
 */
const increment = (key: string) => async (tx: Tx) => {
  const [, old = 0] = await tx.getMany(['settings', key]);
  tx.put(key, old + 1);
  return old + 1;
};

const warnings: unknown[][] = [];
beforeEach(() => {
  warnings.length = 0;
  const warn = vi
    .spyOn(process, 'emitWarning')
    .mockImplementation((...all) => void warnings.push(all));
  return () => warn.mockRestore();
});

test.each([
  { name: 'beside another write', writes: true },
  { name: 'as the only write', writes: false },
])(
  'a write from a promise that the callback does not await fails the transaction, $name',
  ({ writes }) =>
    play(async ({ kv }) => {
      const forgetful = kv.transaction(async (tx) => {
        await tx.get('payee');
        if (writes) tx.put('payer', -1);
        tx.getMany(['payee'])
          .then(([old = 0]) => tx.put('payee', old + 1))
          .catch(() => {});
      });
      await expect(forgetful).rejects.toMatchObject({ ...INVALID, field: 'tx' });
      expect(await kv.count('')).toBe(0);
    }),
);

test('a promise that only the second run of a callback does not await fails the transaction too', () =>
  play(async ({ kv, withRerun }) => {
    const forgetful = withRerun('n', (tx) => {
      // A chain of 50 promises, so that the write comes well after the callback has returned.
      const reads = upTo(50).reduce<Promise<unknown>>((last) => last.then(String), tx.get('n'));
      reads.then(() => tx.put('payee', 1)).catch(() => {});
    });
    await expect(forgetful).rejects.toMatchObject({ ...INVALID, field: 'tx' });
    expect(await kv.getMany(['n', 'payee'])).toEqual([10, undefined]);
  }));

test('a put of the value that was read removes its expiry, unless it asks to keep it', () =>
  play(async ({ kv }) => {
    const confirm = async (keepTtl: boolean) => {
      await kv.transaction(async (tx) => tx.put('n', (await tx.get('n'))!, { keepTtl }));
      return kv.getEntry('n');
    };
    const { version, expiresAtMs } = await kv.put('n', 1, { ttlMs: HOUR_MS });
    expect(await confirm(true)).toMatchObject({ version, expiresAtMs });
    const permanent = await confirm(false);
    expect(permanent).not.toHaveProperty('expiresAtMs');
    expect(await confirm(false)).toEqual(permanent);
  }));

describe('an update inside a callback', () => {
  // A callback's second run holds its keys within the connection, so an inner update of one of
  // them would wait forever.
  const DEADLOCK = {
    ...INVALID,
    message: expect.stringContaining("inside a transaction's callback"),
  };

  test('warns once, and succeeds if it and the outer transaction only read the key that they share', () =>
    play(async ({ kv, withRerun }) => {
      await Promise.all(upTo(3).map(() => kv.transaction(increment('beside'))));
      expect(warnings).toEqual([]);
      for (const key of ['a', 'b']) await withRerun(key, () => kv.transaction(increment('inner')));
      expect(await kv.getMany(['a', 'b', 'inner'])).toEqual([11, 11, 2]);
      expect(warnings).toMatchObject([
        [expect.any(String), { code: 'QUORATE_NESTED_TRANSACTION' }],
      ]);
    }));

  test('does not warn if it starts after the callback has returned', () =>
    play(async ({ kv, sim }) => {
      const [later] = await kv.transaction(() => [
        sim.sleep(10).then(() => kv.transaction(increment('n'))),
      ]);
      await kv.transaction(() => later);
      expect(warnings).toEqual([]);
    }));

  test.each<[string, (kv: Kv<number>) => Promise<unknown>]>([
    ['a transaction', (kv) => kv.transaction(increment('n'))],
    ['a conditional transaction', (kv) => kv.transaction().put('settings', 1).commit()],
    ['atomic in another callback', (kv) => kv.transaction(() => kv.atomic('n', () => 1))],
  ])('fails if it would wait for the outer transaction: %s', (_name, inner) =>
    play(async ({ kv, withRerun }) => {
      await expect(withRerun('n', () => inner(kv))).rejects.toMatchObject(DEADLOCK);
      expect(await kv.getMany(['n', 'settings'])).toEqual([10, undefined]);
    }),
  );

  test("fails if two callbacks would wait for each other's keys", () =>
    play(async ({ kv, sim, withRerun }) => {
      let reruns = 0;
      const cross = (own: string, other: string) =>
        withRerun(own, async () => {
          reruns++;
          await sim.until(() => reruns >= 2);
          await kv.atomic(other, (n) => n);
        }).catch((error) => error);
      const results = await Promise.all([cross('a', 'b'), cross('b', 'a')]);
      expect(results.filter(Boolean)).toMatchObject([DEADLOCK]);
    }));
});

test('a hung callback delays only the calls that conflict with it, and its timeout error blames the callback', () =>
  play(async ({ kv, sim, withRerun }) => {
    const ended: string[] = [];
    let isHung = false;
    const hung = withRerun('n', () => new Promise(() => void (isHung = true))).catch(
      (error) => (ended.push('hung'), error),
    );
    await sim.until(() => isHung);
    const patient = kv.with({ timeoutMs: 20_000 });
    const rival = patient.transaction(increment('n')).then(() => ended.push('rival'));
    await kv.transaction(increment('a'));
    await kv.transaction(increment('b'));
    await kv.transaction().check('settings', 'absent').put('c', 1).commit();
    ended.push('readers');
    await Promise.all([rival, patient.atomic('settings', () => 1)]);
    expect(ended).toEqual(['readers', 'hung', 'rival']);
    expect(await hung).toMatchObject({
      code: 'TIMED_OUT',
      outcome: 'none',
      message: expect.stringContaining('the callback had not returned'),
    });
  }));

test('many hung callbacks do not block a key that they only read', () =>
  play(async ({ kv, sim, withRerun }) => {
    let reruns = 0;
    const hung = upTo(60).map((n) => withRerun(`${n}`, () => new Promise(() => void reruns++)));
    await sim.until(() => reruns > 0);
    expect(await kv.transaction(increment('n'), { timeoutMs: 1_000 })).toBe(1);
    await Promise.allSettled(hung);
  }));

test('connections with slow callbacks take turns on a hot key', () =>
  play(async ({ kv, sim }) => {
    const clients = [kv, (await sim.connect()).withCodec(json<number>())];
    const winners: number[] = [];
    await Promise.all(
      upTo(8).map(async (worker) => {
        while (winners.length < 80) {
          await clients[worker % 2]!.transaction(
            (tx) => increment('n')(tx).then(() => sim.sleep(30)),
            { timeoutMs: 30_000 },
          );
          winners.push(worker % 2);
        }
      }),
    );
    // Both connections still win after the first few commits.
    expect(new Set(winners.slice(5, 80)).size).toBe(2);
  }));

test('a slow reader does not starve behind the writes of another connection', () =>
  play(async ({ kv, sim }) => {
    const other = (await sim.connect()).withCodec(json<number>());
    const state = { isDone: false };
    const busy = (async () => {
      while (!state.isDone) await other.atomic(['a', 'b'], ([a = 0, b = 0]) => [a + 1, b - 1]);
    })();
    const total = await kv.transaction(async (tx) => {
      const [a = 0, b = 0] = await tx.getMany(['a', 'b']);
      await sim.sleep(200);
      return a + b;
    });
    state.isDone = true;
    await busy;
    expect(total).toBe(0);
  }));
