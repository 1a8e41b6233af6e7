// Usage: node dist/src/client/examples/transactions.js [ENDPOINTS]
import { randomUUID } from 'node:crypto';
import { connect, json, SagaAbort } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');
const stock = kv.namespace('example-stock/').withCodec(json<number>());
await stock.put('shelf', 5, { consistency: 'LINEARIZABLE' });

// The writes commit together. If another client changes a key first, the callback runs again.
const remaining = await stock.transaction(async (tx) => {
  const shelf = (await tx.get('shelf')) ?? 0;
  if (shelf === 0) throw new Error('sold out');
  tx.put('shelf', shelf - 1);
  tx.add(kv.queue('example-mail'), { ordered: 1 });
  return shelf - 1;
});
console.log(`order committed, left on the shelf: ${remaining}`);

// Use a saga for slow steps or calls to other systems. If a step fails, earlier steps are undone.
const buy = stock.saga<number>('buy', [
  {
    name: 'reserve',
    run: ({ input, tx }) => tx.update('shelf', (left = 0) => left - input),
    undo: ({ input, tx }) => tx.update('shelf', (left = 0) => left + input),
  },
  { name: 'pay', run: () => Promise.reject(new SagaAbort('the card was declined')) },
]);
const { state } = await buy.run(randomUUID(), 2);
console.log(`declined purchase: ${state}, left on the shelf: ${await stock.get('shelf')}`);
