// Usage: node dist/test/released/0.5.0/sdk.js ENDPOINTS
//
// Runs the program of 0.4.0, then uses every export, option and result that release 0.5.0 added. It
// must compile against later types and pass on every later node, so change it only where the
// release was wrong.
import assert from 'node:assert/strict';
import { createClient, json } from 'quorate';
import type * as Q from 'quorate';
import { useReleasedSdk as useEarlierSdk } from '../0.4.0/sdk.js';

type Kv = Q.Kv<string>;

async function callInOrder(kv: Kv): Promise<void> {
  const calls = [kv.put('order', 'first'), kv.put('order', 'last'), kv.get('order')];
  assert.equal((await Promise.all(calls)).at(-1), 'last');
}

async function updateAcrossNamespaces(kv: Kv): Promise<void> {
  const age: Q.KeyIn<number> = [kv.namespace('ages/').withCodec(json<number>()), 'ada'];
  type Values = Q.ValuesOf<[typeof age, string], string>;
  const years: Q.ValueOf<typeof age, string> = 36;
  const updated: Q.UpdatedTogether<string, Values> = await kv.atomic([age, 'name'], () => [
    years,
    'Ada',
  ]);
  assert.deepEqual(updated.values, [36, 'Ada']);
}

async function addJobOnce(kv: Kv): Promise<void> {
  const queue = kv.queue<number>('once');
  const state: Q.JobState = 'delayed';
  const first: Q.AddResult = await queue.tryAdd(1, { id: 'job', delayMs: 3_600_000 });
  assert.deepEqual([first.id, first.added, first.state], ['job', true, state]);
  const second = await queue.tryAdd(2, { id: 'job' });
  assert.deepEqual([second.added, second.state], [false, state]);
}

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  const options = { endpoints, strict: true, timeoutMs: 20_000 } satisfies Q.ClientOptions;
  await using root = createClient(options);
  assert.deepEqual(root.preferenceOf('key'), []);
  const kv = root.namespace(`released/${Date.now()}/`);
  await Promise.all([callInOrder(kv), updateAcrossNamespaces(kv), addJobOnce(kv)]);
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
