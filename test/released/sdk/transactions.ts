import assert from 'node:assert/strict';
import { json } from 'quorate';
import type * as Q from 'quorate';
import * as v from 'valibot';
import { HOUR_MS, lifetime, within, type Kv } from './shared.js';

const COUNT = json(v.object({ count: v.number() }));

export async function transactions(kv: Kv): Promise<void> {
  const { version } = await kv.put('t/a', '1');
  const first: Q.Transaction<string> = kv.transaction().check('t/a', version);
  first.check('t/b', 'absent').put('t/b', '2', lifetime).delete('t/c');
  const won: Q.CommitResult<string> = await first.commit(within);
  assert.ok(won.committed && won.version.wallMs > 0);
  assert.equal((await kv.outcome(won.requestId)).result, 'applied');
  const [a, b, c] = await kv.snapshot(['t/a', 't/b', 't/c'], within);
  assert.ok(a?.value === '1' && b?.value === '2' && c === undefined);
  const lost = await kv.transaction().check(a).check('t/b', { value: '3' }).put('t/c', '').commit();
  assert.ok(!lost.committed && lost.keyText === 't/b' && lost.found?.value === '2');
  const swapped: Q.UpdatedTogether<string> = await kv.atomic(['t/a', 't/b'], ([x, y]) => [y, x]);
  assert.ok(swapped.changed && swapped.version !== undefined);
  assert.deepEqual(swapped.values, ['2', '1']);
}

export async function outboxes(kv: Kv): Promise<void> {
  const numbers = kv.namespace('numbers/').withCodec(json<number>());
  const queue = kv.queue<string>('outbox');
  const stream = kv.stream<string>('orders');
  const other: Q.Transaction<number, string | number> = kv
    .transaction()
    .put('t/a', '1')
    .add(queue, 'mail', { id: 'first' })
    .append(stream, ['placed'], { expected: 0 })
    .in(numbers satisfies Q.KvOf<number>);
  assert.ok((await other.put('n', 7).commit()).committed);
  assert.equal(await numbers.get('n'), 7);
  assert.deepEqual([(await queue.stats()).waiting, await stream.length()], [1, 1]);

  const options: Q.AtomicTogetherOptions = { shareCommit: true };
  const { versions } = await kv.atomic(['t/a', 't/b'], ([, b]) => ['2', b], options);
  assert.deepEqual(versions, [(await kv.getEntry('t/a'))?.version, undefined]);
}

export async function updateAcrossNamespaces(kv: Kv): Promise<void> {
  const age: Q.KeyIn<number> = [kv.namespace('ages/').withCodec(json<number>()), 'ada'];
  type Values = Q.ValuesOf<[typeof age, string], string>;
  const years: Q.ValueOf<typeof age, string> = 36;
  const updated: Q.UpdatedTogether<string, Values> = await kv.atomic([age, 'name'], () => [
    years,
    'Ada',
  ]);
  assert.deepEqual(updated.values, [36, 'Ada']);
}

export async function callbacks(kv: Kv): Promise<void> {
  const { expiresAtMs } = await kv.put('order', 'new', { ttlMs: HOUR_MS });
  await kv.put('cart', 'full');
  const counts = kv.namespace('counts/').withCodec(COUNT);
  const queue = kv.queue<string>('mail');
  const stream = kv.stream<string>('events');
  const announce = (tx: Q.TransactionWrites<string>): void => {
    tx.delete('cart');
    tx.in(counts).put('orders', { count: 1 }, { ttlMs: HOUR_MS });
    tx.add(queue, 'receipt', { id: 'receipt' });
    tx.append(stream, ['paid']);
  };
  const pay: Q.TransactionCallback<string, unknown> = async (tx: Q.TransactionContext<string>) => {
    assert.deepEqual(await tx.getMany(['order', 'none']), ['new', undefined]);
    const options: Q.TransactionPutOptions = { keepTtl: true };
    tx.put('order', 'paid', options);
    announce(tx);
    return await tx.in(counts).get('orders');
  };
  assert.deepEqual(await kv.transaction(pay, { timeoutMs: 20_000 }), { count: 1 });
  assert.equal((await kv.getEntry('order'))?.expiresAtMs, expiresAtMs);
  assert.equal((await queue.stats()).waiting, 1);
  assert.equal(await stream.length(), 1);

  const refund = kv.transaction((tx) => {
    tx.put('order', 'refunded', { expiresAtMs: Date.now() + HOUR_MS });
    throw new RangeError('too late');
  });
  await assert.rejects(refund, RangeError);
  assert.deepEqual(await kv.getMany(['order', 'cart']), ['paid', undefined]);
}
