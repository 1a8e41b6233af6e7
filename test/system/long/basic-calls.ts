// A program that runtimes.test.ts runs in Bun and Deno. It must end by itself.
// usage: basic-calls.js ENDPOINTS, or without them on a test store

import assert from 'node:assert/strict';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { bytesCodec, connect, createClient, json, type Kv } from '../../../src/index.js';
import { startTestStore } from '../../../src/testing/test-store.js';

async function makeCalls(kv: Kv<string>): Promise<void> {
  await kv.putMany([
    ['a', '1'],
    ['b', 'zwölf'],
  ]);
  await kv.delete('a');
  assert.deepEqual(await kv.getMany(['a', 'b']), [undefined, 'zwölf']);
  for await (const { keyText } of kv.scan()) assert.equal(keyText, 'b');
  const large = new Uint8Array(1_000_000).fill(7);
  await kv.withCodec(bytesCodec).put('large', large);
  assert.equal((await kv.withCodec(bytesCodec).get('large'))?.length, large.length);

  assert.equal((await kv.cas('b', { expect: 'absent' }, '2')).swapped, false);
  assert.equal(await kv.counter('count').add(2), 2);
  const numbers = kv.withCodec(json<number>());
  const moved = await numbers.atomic(['x', 'y'], ([x = 5, y = 0]) => [x - 1, y + 1]);
  assert.deepEqual(moved.values, [4, 1]);

  const lock = await kv.lock('lock');
  assert.equal(await kv.tryLock('lock'), undefined);
  const cancelled = { signal: AbortSignal.timeout(1) };
  await assert.rejects(kv.lock('lock', cancelled), { code: 'CANCELLED' });
  assert.equal(await lock.release(), true);

  const queue = kv.queue<string>('mail');
  await queue.add('sent');
  const worker = queue.work(async (data): Promise<void> => {
    await worker.stop();
    await kv.put('mail', data);
  });
  for await (const change of kv.watch({ key: 'mail' })) if (change.type === 'put') break;
  await worker.stop();

  const cache = new KeyvQuorate(kv);
  await cache.set('k', 'v');
  assert.equal(await cache.delete('k'), true);
}

const [endpoints] = process.argv.slice(2);
const patient = { timeoutMs: 60_000 };
const store = endpoints === undefined ? await startTestStore() : undefined;
const kv = store?.kv.with(patient) ?? createClient({ ...patient, endpoints });
await makeCalls(kv.namespace(`${crypto.randomUUID()}/`));
await assert.rejects(connect({ identity: 'missing.pem' }), /missing.pem: it cannot be read/);
await kv.close();
await store?.close();
console.log('done');
