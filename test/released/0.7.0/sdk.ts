// Usage: node dist/test/released/0.7.0/sdk.js ENDPOINTS
//
// Runs the program of 0.6.0, then uses every export, option and result that release 0.7.0 added. It
// must compile against later types and pass on every later node, so change it only where the
// release was wrong.
import assert from 'node:assert/strict';
import { createClient, json, KvError } from 'quorate';
import type * as Q from 'quorate';
import * as v from 'valibot';
import { useReleasedSdk as useEarlierSdk } from '../0.6.0/sdk.js';

const HOUR_MS = 3_600_000;
const COUNT = json(v.object({ count: v.number() }));

async function callbacks(kv: Q.Kv<string>): Promise<void> {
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

async function updates(kv: Q.Kv<string>): Promise<void> {
  await kv.put('a', '{"count":1,"id":9007199254740993}');
  await kv.withCodec(COUNT).atomic('a', (old) => ({ count: (old?.count ?? 0) + 1 }));
  assert.equal(await kv.get('a'), '{"count":2,"id":9007199254740993}');
}

async function invalidValues(kv: Q.Kv<string>): Promise<void> {
  await kv.put('bad', 'not JSON');
  await kv.put('good', '{"count":1}');
  const counts = kv.withCodec(COUNT);
  const entries: Q.Entry<unknown>[] = [];
  for await (const entry of counts.scan()) entries.push(entry);
  assert.throws(() => entries[0]?.value, KvError);
  assert.deepEqual(entries[1]?.value, { count: 1 });

  const invalid = new Set<string>();
  const onError = (_error: KvError, key: string) => invalid.add(key);
  await using copy = await counts.cached({ serveStale: true, onError });
  assert.deepEqual([copy.get('good'), ...invalid], [{ count: 1 }, 'bad']);
}

async function jobTimeouts(kv: Q.Kv<string>): Promise<void> {
  const queue = kv.queue<string>('slow');
  await queue.add('never ends');
  let worker: Q.QueueWorker | undefined;
  const reason = await new Promise((resolve) => {
    const handler = (_data: string, { signal }: Q.Job) =>
      new Promise((end) => {
        signal.addEventListener('abort', () => end(signal.reason));
      }).then(resolve);
    worker = queue.work(handler, { timeoutMs: 10, retries: 0, onError() {} });
  });
  await worker?.stop();
  assert.equal((reason as KvError).code, 'TIMED_OUT');
}

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = createClient({ endpoints, timeoutMs: 20_000 });
  for (const use of [callbacks, updates, invalidValues, jobTimeouts])
    await use(root.namespace(`released/${Date.now()}/${use.name}/`));
  assert.equal(new KvError('STALE', 'a write is lost', { retryable: false }).retryable, false);
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
