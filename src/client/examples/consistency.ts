// Usage: node dist/src/client/examples/consistency.js [ENDPOINTS]
import { compareVersions, connect } from 'quorate';

await using kv = await connect({
  endpoints: process.argv[2] ?? '127.0.0.1:7101',
  profile: { read: 'QUORUM', write: 'ALL' },
});

// A receipt reports how many replicas were required and how many responded.
const written = await kv.put('account/7', '120.00', { receipt: true });
console.log(`written to ${written.receipt?.answered} of ${written.receipt?.needed} replicas`);

// A read at ONE needs only one replica. `minVersion` rules out anything older than the write above.
const fast = kv.with({ consistency: 'ONE' });
const entry = await fast.getEntry('account/7', { minVersion: written.version });
const isCurrent = entry !== undefined && compareVersions(entry.version, written.version) >= 0;
console.log(`read ${entry?.value} at ONE, up to date: ${isCurrent}`);
