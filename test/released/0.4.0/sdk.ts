// Usage: node dist/test/released/0.4.0/sdk.js ENDPOINTS
//
// Runs the program of 0.3.0, then uses every export, option and result that release 0.4.0 added. It
// has to compile against later types and to pass on every later node; so it is not changed, except
// where the release was wrong.
import assert from 'node:assert/strict';
import { runInNewContext } from 'node:vm';
import { bytesCodec, connect, json, KvError } from 'quorate';
import type * as Q from 'quorate';
import { useReleasedSdk as useEarlierSdk } from '../0.3.0/sdk.js';

type Kv = Q.Kv<string>;

function errors(): void {
  const code: Q.ErrorCode = 'DISK_FULL';
  assert.equal(new KvError(code, 'no space').retryable, false);
  // An error of another copy of the SDK has only this mark in common with ours.
  assert.ok({ [Symbol.for('quorate.KvError')]: true } instanceof KvError);
}

async function lossyJson(kv: Kv): Promise<void> {
  const values = kv.withCodec(json<unknown>());
  await assert.rejects(values.put('lossy', { tags: new Set([1]) }), { code: 'INVALID_ARGUMENT' });
  assert.equal(await values.get('lossy'), undefined);
}

async function otherRealms(kv: Kv): Promise<void> {
  const raw = kv.withCodec(bytesCodec);
  await raw.put('realm', runInNewContext('Uint8Array.of(1, 2)') as Uint8Array);
  assert.deepEqual([...((await raw.get('realm')) ?? [])], [1, 2]);
}

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = await connect({ endpoints, strict: true, timeoutMs: 20_000 });
  const kv = root.namespace(`released/${Date.now()}/`);
  errors();
  await Promise.all([lossyJson(kv), otherRealms(kv)]);
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
