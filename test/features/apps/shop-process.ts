// Runs the example shop until SIGTERM. Usage: node shop-process.js ENDPOINTS PORT MAIL_SERVICE_URL
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'quorate';
import { startShop } from '../../../src/client/examples/shop/shop.js';

const [endpoints = '', port = '', mailService = ''] = process.argv.slice(2);

await using kv = await connect({ endpoints, timeoutMs: 30_000 });
const shop = await startShop(kv, {
  port: Number(port),
  secret: 'only for this test',
  async sendMail({ to }, { id, signal }) {
    while (!signal.aborted) {
      const response = await fetch(`${mailService}/${to}/${id}?from=${port}`, { method: 'POST' });
      if (response.ok) return;
      await sleep(50);
    }
  },
});
console.log('ready');

await once(process, 'SIGTERM');
await shop.stop();
