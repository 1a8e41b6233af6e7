// A cache without stampedes. A hit reads from a single replica. On a miss, the process that gets
// the lock computes the value, and the others find it once they get the lock in turn.

import type { Kv } from 'quorate';

export async function remember(kv: Kv<string>, key: string, compute: () => Promise<string>) {
  const cache = kv.namespace('cache/');
  const hit = await cache.get(key, { consistency: 'ONE' });
  if (hit !== undefined) return hit;

  await using lock = await kv.lock(`cache/${key}`, { waitMs: 30_000 });
  const meanwhile = await cache.get(key);
  if (meanwhile !== undefined) return meanwhile;
  const value = await compute();
  if (lock.held) await cache.put(key, value, { ttlMs: 300_000 });
  return value;
}
