import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Cached, Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { below } from '../speed/draws.js';
import type { Workload } from './workload.js';

/** Some keys of each kind, which are watched for the whole run. */
const PREFIXES = ['key/00', 'churn/key/0', 'ttl/key/0', 'account/', 'order/'];
const SHORT_WATCH_MS = 500;

/** Watches the keys of the other workloads. Their checks must run first, to end their writes. */
export async function watches(
  kv: Kv<string>,
  connect: () => Promise<Kv<unknown>>,
): Promise<Workload<'watch' | 'connect'>> {
  const copies = new Map<string, Cached<string>>();
  for (const prefix of PREFIXES) copies.set(prefix, await kv.cached({ prefix }));
  return {
    operations: {
      watch: async () => (await watchBriefly(kv)).close(),
      async connect() {
        // The connection ends while its watch is still open.
        await using other = await connect();
        await watchBriefly(other);
      },
    },
    async check() {
      const nowMs = Date.now();
      for (const [prefix, copy] of copies) {
        await eventually(`the watch of ${prefix} is up to date`, () => copy.resolved > nowMs);
        await copy.close();
        const stored = new Map<string, string>();
        for await (const { keyText, value } of kv.scan({ prefix })) stored.set(keyText, value);
        assert.deepEqual(new Map(copy), stored, `the watch of ${prefix} differs from the store`);
      }
    },
  };
}

async function watchBriefly(kv: Kv<unknown>): Promise<Cached<unknown>> {
  const prefix = `key/${below(0x1000).toString(16).padStart(3, '0')}`;
  const copy = await kv.cached({ prefix, timeoutMs: 30_000 });
  await sleep(SHORT_WATCH_MS);
  return copy;
}
