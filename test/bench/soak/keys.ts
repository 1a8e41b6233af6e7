// Plain keys. Those that are deleted or expire are never used again, so memory and disk use level
// off only if the nodes really forget them.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { runClosedLoop } from '../../../cli/commands/bench/load.js';
import type { Kv } from '../../../src/index.js';
import { keyOf } from '../speed/callers.js';
import { below } from '../speed/draws.js';
import { Ledger, valueOf } from './ledger.js';
import type { Workload } from './workload.js';

const FILLERS = 256;
const SCAN_LIMIT = 20;

/** `count` must exceed the number of concurrent operations. */
export async function overwrittenKeys(
  kv: Kv<string>,
  count: number,
): Promise<Workload<'get' | 'put' | 'scan'>> {
  const ledger = new Ledger(kv, 'key/');
  let filled = 0;
  const limit = { operations: count, durationMs: Infinity };
  await runClosedLoop(() => ledger.put(keyOf(filled++)), FILLERS, limit);

  const sorted = Array.from({ length: count }, (_, at) => keyOf(at)).toSorted();
  const busy = new Set<string>();
  const withIdleKey = (use: (key: string) => Promise<void>): Promise<void> => {
    const key = keyOf(below(count));
    if (busy.has(key)) return withIdleKey(use);
    busy.add(key);
    return use(key).finally(() => busy.delete(key));
  };
  return {
    operations: {
      get: () => withIdleKey((key) => ledger.checkKey(key)),
      put: () => withIdleKey((key) => ledger.put(key)),
      async scan() {
        const at = below(count);
        const gte = sorted[at] as string;
        const keys: string[] = [];
        for await (const { keyText } of kv.scan({ gte, lt: 'key0', limit: SCAN_LIMIT }))
          keys.push(keyText);
        assert.deepEqual(keys, sorted.slice(at, at + SCAN_LIMIT));
      },
    },
    check: () => ledger.checkAll(),
  };
}

/** An operation puts a new key, or deletes the oldest if there are more than `count`. */
export function deletedKeys(kv: Kv<string>, count: number): Workload<'churn'> {
  const ledger = new Ledger(kv, 'churn/');
  const live: string[] = [];
  let created = 0;
  const create = (key: string) => ledger.put(key).finally(() => live.push(key));
  const remove = (key: string) =>
    ledger.delete(key).catch((error: unknown) => {
      live.push(key);
      throw error;
    });
  return {
    operations: {
      churn: () =>
        live.length > count ? remove(live.shift() as string) : create(`churn/${keyOf(created++)}`),
    },
    check: () => ledger.checkAll(),
  };
}

export function expiringKeys(kv: Kv<string>, ttlMs: number): Workload<'ttl'> {
  let created = 0;
  return {
    operations: {
      async ttl() {
        const [key, value] = [`ttl/${keyOf(++created)}`, valueOf(created)];
        const liveUntilMs = Date.now() + ttlMs - kv.cluster().maxDriftMs;
        await kv.put(key, value, { ttlMs });
        assert(
          (await kv.get(key)) === value || Date.now() > liveUntilMs,
          `${key} has expired early`,
        );
      },
    },
    async check() {
      await sleep(ttlMs + kv.cluster().maxDriftMs);
      for await (const { keyText } of kv.scan({ prefix: 'ttl/' }))
        assert.fail(`${keyText} has not expired`);
    },
  };
}
