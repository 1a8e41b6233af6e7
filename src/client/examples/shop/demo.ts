// Starts two servers of the shop, and plays a customer who uses both.
// Usage: node dist/src/client/examples/shop/demo.js [ENDPOINTS]
import { randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import { connect } from 'quorate';
import { startShop, type ShopOptions } from './shop.js';

await using root = await connect(process.argv[2] ?? '127.0.0.1:7101');
const kv = root.namespace(`example-shop/${randomUUID()}/`);
await kv.put('price/lamp', '30');
await kv.put('price/desk', '200');

const inbox = new EventEmitter();
const options: ShopOptions = {
  port: 0,
  secret: randomUUID(),
  sendMail: ({ to }, job) => void inbox.emit('mail', `mail to ${to}: we received order ${job.id}`),
};
const [first, second] = await Promise.all([startShop(kv, options), startShop(kv, options)]);

const login = await fetch(`${first.url}/login/ada`, { method: 'POST', redirect: 'manual' });
const [cookie = ''] = login.headers.get('set-cookie')?.split(';') ?? [];
console.log('POST /login/ada:', login.status);

async function order(url: string, path: string): Promise<void> {
  const mail = once(inbox, 'mail');
  const response = await fetch(url + path, { method: 'PUT', headers: { cookie } });
  console.log(`PUT ${path}:`, response.status);
  if (response.ok) console.log(...(await mail));
}

await order(first.url, '/orders/1/lamp');
await first.stop();
console.log('The first server has stopped. The second one finds the login and the order.');
await order(second.url, '/orders/1/desk');
console.log('order/1:', await kv.get('order/1'));

await second.stop();
await kv.deletePrefix('');
