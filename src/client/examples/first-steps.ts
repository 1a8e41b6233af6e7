// Usage: node dist/src/client/examples/first-steps.js [ENDPOINTS]
import { connect } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');

await kv.put('user/1', 'Ada'); // resolves once a majority of the replicas has it on disk
console.log('read at QUORUM:', await kv.get('user/1')); // Ada

await kv.put('user/2', 'Grace', { consistency: 'ALL' }); // waits for every replica
console.log('read at ONE:', await kv.get('user/2', { consistency: 'ONE' })); // Grace

for await (const { keyText, value } of kv.scan({ prefix: 'user/' })) {
  console.log('scan:', keyText, value);
}

await kv.delete('user/1');
console.log('after delete:', await kv.get('user/1')); // undefined
