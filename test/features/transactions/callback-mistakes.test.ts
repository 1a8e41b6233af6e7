// Mistakes in the callback of `kv.transaction`: promises that are not awaited, writes through `kv`, and
// callbacks that hang or are slow. The tests run on three simulated nodes, in virtual time.

import { describe, expect, test } from 'vitest';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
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
        await ((await increment(key)(tx)) === 1 ? kv.outside(() => kv.put(key, 10)) : rerun(tx));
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
    const { expiresAtMs } = await kv.put('n', 1, { ttlMs: HOUR_MS });
    expect(await confirm(true)).toMatchObject({ value: 1, expiresAtMs });
    expect(await confirm(false)).not.toHaveProperty('expiresAtMs');
  }));

describe('a write through kv inside a callback', () => {
  const step = { name: 'a', run() {} };
  /** Each row has the call, the remedy that its error names, and the write. */
  const WRITES: [string, string, (kv: Kv<number>) => Promise<unknown>][] = [
    ['put', 'tx.put', (kv) => kv.put('k', 1)],
    ['putMany', 'tx.put', (kv) => kv.namespace('n/').putMany([['k', 1]])],
    ['delete', 'tx.delete', (kv) => kv.delete('k')],
    ['deletePrefix', 'tx.delete', (kv) => kv.deletePrefix('k')],
    ['batch', 'tx.put', (kv) => kv.batch([{ type: 'put', key: 'k', value: 1 }])],
    ['cas', 'tx.get', (kv) => kv.cas('k', { expect: 'absent' }, 1)],
    ['atomic', 'tx.get', (kv) => kv.atomic(['k'], () => [1])],
    ['touch', 'tx.get', (kv) => kv.touch('k', { ttlMs: 1 })],
    ['transaction', 'tx.get', (kv) => kv.transaction(increment('k'))],
    ['transaction.commit', 'tx.get', (kv) => kv.transaction().put('k', 1).commit()],
    ['counter.add', 'tx.get', (kv) => kv.counter('k').add()],
    ['session.put', 'tx.put', (kv) => kv.session().put('k', 1)],
    ['queue.add', 'tx.add', (kv) => kv.queue('q').add(1)],
    ['queue.remove', 'before or after', (kv) => kv.queue('q').remove('id')],
    ['stream.append', 'tx.append', (kv) => kv.stream('s').append([1])],
    ['stream.trim', 'before or after', (kv) => kv.stream('s').trim({ keepLast: 0 })],
    ['mergingCounter.add', 'before or after', (kv) => kv.mergingCounter('m').add()],
    ['lock', 'before or after', (kv) => kv.lock('l')],
    ['election.campaign', 'before or after', (kv) => kv.election('e').campaign('me')],
    ['saga.run', 'before or after', (kv) => kv.saga('s', [step]).run('1', 1)],
    ['a write of an adapter', 'before or after', (kv) => new KeyvQuorate(kv).set('k', 'v')],
  ];

  test('fails together with its transaction or update, even if its error is dropped', () =>
    play(async ({ kv }) => {
      for (const [method, remedy, write] of WRITES) {
        const refusal = {
          ...INVALID,
          message: expect.stringMatching(`^${method}: was called inside .*${remedy}`),
        };
        const writes: Promise<unknown>[] = [];
        const start = () => void writes.push(write(kv).catch((error: unknown) => error));
        const transaction = kv.transaction(async (tx) => {
          await increment('n')(tx);
          start();
          start();
        });
        await expect(transaction).rejects.toMatchObject(refusal);
        await expect(kv.atomic('n', () => (start(), 1))).rejects.toMatchObject(refusal);
        expect(await Promise.all(writes)).toMatchObject([refusal, refusal, refusal]);
      }
      expect(await kv.count('')).toBe(0);
    }));

  test('fails in a second run too, and on another connection', () =>
    play(async ({ kv, sim, withRerun }) => {
      const other = await sim.connect();
      await expect(withRerun('n', () => other.put('k', '1'))).rejects.toThrow('Use tx.put');
      expect(await kv.getMany(['n', 'k'])).toEqual([10, undefined]);
    }));

  test('is no obstacle to reads through kv', () =>
    play(async ({ kv }) => {
      await kv.put('k', 1);
      const read = () =>
        Promise.all([kv.get('k'), kv.batch([{ type: 'get', key: 'k' }]), kv.snapshot(['k'])]);
      expect(await kv.transaction(read)).toMatchObject([1, [{ ok: true }], [{ value: 1 }]]);
    }));

  test('succeeds once the callback has returned, or through kv.outside', () =>
    play(async ({ kv, sim }) => {
      const [later] = await kv.transaction(async (tx) => {
        await kv.outside(() => sim.sleep(10).then(() => kv.counter('runs').add()));
        tx.put('paid', 1);
        return [sim.sleep(10).then(() => kv.put('later', 1))];
      });
      await later;
      expect(await kv.getMany(['runs', 'paid', 'later'])).toEqual([1, 1, 1]);
    }));

  test('succeeds in the handler of a worker that the callback has started', () =>
    play(async ({ kv, sim }) => {
      await kv.queue('q').add(1);
      let isHandled = false;
      const worker = await kv.transaction(async () => {
        const started = kv.queue('q').work(async () => {
          await kv.put('handled', 1);
          isHandled = true;
        });
        await sim.until(() => isHandled);
        return started;
      });
      await worker.stop();
      expect(await kv.get('handled')).toBe(1);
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
