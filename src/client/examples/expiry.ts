// Usage: node dist/src/client/examples/expiry.js [ENDPOINTS]
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

// The TTL starts at the timestamp of the write, so a retry does not extend it.
const { version, expiresAtMs = 0 } = await kv.put('session/1', 'Ada', { ttlMs: 500 });
console.log(`the session expires after ${expiresAtMs - version.wallMs} ms`);

while ((await kv.get('session/1')) !== undefined) await sleep(20);
console.log('after expiry:', await kv.get('session/1'));

// A put without `ttlMs` removes any existing expiry.
await kv.put('session/1', 'Edsger', { ttlMs: 10_000 });
await kv.put('session/1', 'Grace');
console.log('overwritten without a TTL:', await kv.get('session/1'));
