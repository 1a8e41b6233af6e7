// Usage: node dist/test/released/0.6.0/sdk.js ENDPOINTS
//
// Runs the program of 0.5.0, then uses every export, option and result that release 0.6.0 added. It
// must compile against later types and pass on every later node, so change it only where the
// release was wrong.
import assert from 'node:assert/strict';
import { createClient } from 'quorate';
import type * as Q from 'quorate';
import { useReleasedSdk as useEarlierSdk } from '../0.5.0/sdk.js';

async function watchExpiry(kv: Q.Kv<string>): Promise<void> {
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

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = createClient({ endpoints, timeoutMs: 20_000 });
  await watchExpiry(root.namespace(`released/${Date.now()}/`));
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
