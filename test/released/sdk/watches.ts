import assert from 'node:assert/strict';
import type * as Q from 'quorate';
import { signal, until, type Kv } from './shared.js';

export async function watches(kv: Kv): Promise<void> {
  await kv.put('w/1', 'one');
  const options: Q.WatchOptions = { prefix: 'w/', from: 'everything', consistency: 'QUORUM' };
  let token = '';
  for await (const each of kv.watch({ ...options, signal, keysOnly: false })) {
    const change: Q.Change<string> = each;
    token = change.token;
    if (change.type === 'put') {
      const { keyText, value }: Q.PutChange<string> = change;
      assert.deepEqual([keyText, value], ['w/1', 'one']);
    } else if (change.type === 'resolved') {
      assert.ok((change satisfies Q.ResolvedChange).atMs > 0);
      break;
    } else assert.equal((change satisfies Q.ResetChange | Q.DeleteChange).type, 'reset');
  }
  const range: Q.CachedOptions = { gte: 'w/', lt: 'w0', consistency: 'QUORUM', signal };
  await using cached: Q.Cached<string> = await kv.cached(range);
  assert.deepEqual([[...cached], cached.get('w/1'), cached.size], [[['w/1', 'one']], 'one', 1]);
  assert.ok(cached.resolved > 0 && !cached.signal.aborted);

  const { version } = await kv.delete('w/1');
  for await (const change of kv.watch({ prefix: 'w/', from: token })) {
    if (change.type !== 'delete') continue;
    assert.deepEqual([change.keyText, change.version], ['w/1', version]);
    break;
  }
  await until(() => !cached.has('w/1'));
  await cached.close();
  for await (const change of kv.watch({ key: 'w/2', keysOnly: true, consistency: 'ONE' })) {
    if (change.type === 'resolved') break;
  }
}

export async function cachedChanges(kv: Kv): Promise<void> {
  const changes: [string, string | undefined][] = [];
  const options: Q.CachedOptions<string> = {
    prefix: 'c/',
    timeoutMs: 20_000,
    onChange: (key, value) => changes.push([key, value]),
  };
  await using copy = await kv.cached(options);
  await kv.put('c/1', 'one');
  await until(() => changes.length > 0);
  assert.deepEqual([changes[0], copy.get('c/1')], [['c/1', 'one'], 'one']);
}

export async function watchExpiry(kv: Kv): Promise<void> {
  const options: Q.ExpiryWatchOptions = { expiry: true };
  let delivered: Q.PutChange<string | undefined> | undefined;
  for await (const change of kv.watch(options)) {
    // A value can expire before the watch delivers it, so it is written until one has arrived.
    if (change.type === 'resolved' && !delivered) await kv.put('lease', 'held', { ttlMs: 1_000 });
    if (change.type === 'put') delivered = change;
    if (change.type !== 'expire') continue;
    const { key, keyText, version, expiresAtMs }: Q.ExpireChange = change;
    assert.deepEqual(
      [key, keyText, version, expiresAtMs],
      [delivered?.key, 'lease', delivered?.version, delivered?.expiresAtMs],
    );
    return;
  }
  assert.fail('The watch ended without an expire event.');
}
