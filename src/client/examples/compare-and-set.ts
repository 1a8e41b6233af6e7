// Usage: node dist/src/client/examples/compare-and-set.js [ENDPOINTS]
import { connect } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');
await kv.delete('stock/7', { consistency: 'LINEARIZABLE' });

// Compare-and-set writes only if the key is in the expected state. If not, it returns what it
// found.
await kv.cas('stock/7', { expect: 'absent' }, '3');
const swap = await kv.cas('stock/7', { expect: { value: '4' } }, '5');
if (!swap.swapped) console.log('expected 4, but found', swap.found?.value);

// `atomic` is a read-modify-write that retries if another client changes the key first.
await Promise.all([1, 2, 3].map(() => kv.atomic('stock/7', (left) => `${Number(left ?? 0) - 1}`)));
console.log('after three decrements:', await kv.get('stock/7', { consistency: 'LINEARIZABLE' }));

// Look up the outcome of a write by its request ID. Errors with an unknown outcome carry one too.
console.log('outcome of the second cas:', (await kv.outcome(swap.requestId)).result);

// A counter is an integer stored under a key. It starts at 0.
const visits = kv.counter('example-visits');
const before = await visits.get();
console.log('new visits:', (await visits.add(2)) - before);
