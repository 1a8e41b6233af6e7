import assert from 'node:assert/strict';
import { promisify } from 'node:util';
import { quorateStore, type SessionStoreOptions } from 'quorate/express-session';
import { KeyvQuorate, type KeyvStoreOptions } from 'quorate/keyv';
import { quorateDriver, type DriverOptions } from 'quorate/unstorage';
import { HOUR_MS, type Kv } from './shared.js';

export async function adapters(kv: Kv): Promise<void> {
  const keyv = new KeyvQuorate(kv, { prefix: 'keyv/' } satisfies KeyvStoreOptions);
  await keyv.set('k', 1, HOUR_MS);
  assert.deepEqual([await keyv.get('k'), await keyv.getMany(['k'])], [1, [1]]);
  assert.ok(await keyv.delete('k'));
  await keyv.clear();

  const driver = quorateDriver(kv, { prefix: 'unstorage/', ttl: 3_600 } satisfies DriverOptions);
  await driver.setItem('k', 'v');
  assert.deepEqual([await driver.getItem('k'), await driver.getKeys()], ['v', ['k']]);
  await driver.removeItem('k');
  assert.equal(await driver.hasItem('k'), false);

  type Done = (error: Error | null, result?: unknown) => void;
  abstract class Store {
    declare get: (id: string, done: Done) => void;
    declare set: (id: string, data: object, done: Done) => void;
  }
  const options: SessionStoreOptions = { prefix: 'sess/', ttlMs: HOUR_MS };
  const store = quorateStore({ Store }, kv, options);
  await promisify(store.set)('id', { user: 'Ada' });
  assert.deepEqual(await promisify(store.get)('id'), { user: 'Ada' });
}

export async function rawItems(kv: Kv): Promise<void> {
  const driver = quorateDriver(kv, { prefix: 'unstorage/' });
  await driver.setItemRaw('raw', Uint8Array.of(1, 2));
  assert.deepEqual(await driver.getItemRaw('raw'), Buffer.of(1, 2));
  driver.dispose();
}
