// Usage: node dist/src/client/examples/locks.js [ENDPOINTS]
import { connect } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

// The SDK renews the lock until you release it. If this process dies, it is freed after `ttlMs`.
const lock = await kv.lock('reports', { ttlMs: 5_000, waitMs: 60_000 });
lock.signal.addEventListener('abort', () => console.log('The lock is lost: stop working.'));

// A paused process can lose the lock without noticing. To be safe, the protected resource stores
// the highest fencing token it has seen and rejects lower ones.
await kv.atomic('report', (last) => {
  if (last !== undefined && last > lock.token) throw new Error('The fencing token is outdated.');
  return lock.token;
});
console.log(`lock held: ${lock.held}, released: ${await lock.release()}`);

// Only one candidate is the leader at a time. The others wait in `campaign`.
const election = kv.election('example-scheduler');
const leadership = await election.campaign('10.0.0.7:80');
for await (const leader of election.observe()) {
  console.log('leader:', leader?.value);
  break;
}
await leadership.resign();
