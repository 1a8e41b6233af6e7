// Usage: node dist/src/client/examples/transactions.js [ENDPOINTS]
import { randomUUID } from 'node:crypto';
import { connect, json, SagaAbort } from 'quorate';

await using kv = await connect(process.argv[2] ?? '127.0.0.1:7101');
const stock = kv.namespace('example-stock/').withCodec(json<number>());
await stock.put('shelf', 5, { consistency: 'LINEARIZABLE' });

// With several keys, `atomic` changes either all of them or none.
await stock.atomic(['shelf', 'cart'], ([shelf = 0, cart = 0]) => [shelf - 1, cart + 1]);

// A snapshot reads keys at one point in time. The transaction, including its job, commits only if
// its checks pass.
const [shelf, cart] = await stock.snapshot(['shelf', 'cart']);
const { committed } = await stock
  .transaction()
  .check('cart', cart)
  .delete('cart')
  .add(kv.queue('example-mail'), { ordered: cart?.value })
  .commit();
console.log(`order committed: ${committed}, left on the shelf: ${shelf?.value}`);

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
