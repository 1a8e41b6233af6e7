// Runs one recipe in a temporary namespace.
// Usage: node dist/src/client/examples/recipes/demo.js RECIPE [ENDPOINTS]
import { randomUUID } from 'node:crypto';
import { EventEmitter, once } from 'node:events';
import type { AddressInfo } from 'node:net';
import { connect, SagaAbort, type Kv } from 'quorate';
import { account } from './account.js';
import { remember } from './cache.js';
import { discovery } from './discovery.js';
import { featureFlags } from './flags.js';
import { healthServer } from './health.js';
import { hotel, type Partner } from './hotel.js';
import { inventory } from './inventory.js';
import { logins } from './logins.js';
import { mailer } from './mailer.js';
import { nightlyDigest } from './nightly.js';
import { isAllowed } from './rate-limiter.js';
import { users } from './users.js';

const DEMOS: Record<string, (kv: Kv<string>) => Promise<void>> = {
  async logins(kv) {
    const app = logins(kv);
    const [laptop] = await Promise.all([app.logIn('ada'), app.logIn('ada')]);
    console.log('logged in as:', await app.userOf(laptop));
    console.log('sessions ended:', await app.logOutEverywhere('ada'));
    console.log('logged in as:', await app.userOf(laptop));
  },

  async users(kv) {
    const app = users(kv);
    await app.register('1', 'Ada', 'ada@example.com');
    await app
      .register('2', 'Grace', 'ada@example.com')
      .catch((error: Error) => console.log('second registration:', error.message));
    await app.changeEmail('1', 'ada@example.com', 'ada@example.org');
    for await (const { keyText, value } of kv.scan()) console.log(keyText, '=', value);
  },

  async inventory(kv) {
    const app = inventory(kv);
    await app.create('lamp', 2);
    console.log('2 lamps are in stock, and order a is submitted twice');
    for (const order of ['a', 'a', 'b', 'c']) {
      console.log(`order ${order}:`, (await app.reserve('lamp', order)) ? 'reserved' : 'sold out');
    }
  },

  async mailer(kv) {
    const app = mailer(kv);
    await app.remindTomorrow('ada');
    await kv.queue('mail').add({ to: 'grace' });
    const inbox = new EventEmitter();
    const worker = app.start(async (to) => void inbox.emit('mail', to));
    console.log('sent now to:', ...(await once(inbox, 'mail')));
    await worker.stop();
    console.log('scheduled for tomorrow:', (await kv.queue('mail').stats()).delayed);
  },

  async nightly(kv) {
    const outbox = new EventEmitter();
    const sent: string[] = [];
    const send = async (id: string) => void outbox.emit('sent', sent.push(id));
    const everySecond = '* * * * * *';
    const firstSent = once(outbox, 'sent');
    const workers = await Promise.all([1, 2, 3].map(() => nightlyDigest(kv, send, everySecond)));
    await firstSent;
    await Promise.all(workers.map((worker) => worker.stop()));
    await kv.queue('digest').remove('nightly');
    const count = sent.filter((id) => id === sent[0]).length;
    console.log(`3 instances have sent ${count} digest`);
  },

  async health(kv) {
    const server = healthServer(kv, console.log).listen(0, '127.0.0.1');
    await once(server, 'listening');
    const { port } = server.address() as AddressInfo;
    const response = await fetch(`http://127.0.0.1:${port}/healthz`);
    console.log('GET /healthz:', response.status, await response.text());
    server.close();
  },

  async flags(kv) {
    const log = new EventEmitter();
    const flags = await featureFlags(kv, (line) => log.emit('line', line));
    console.log('dark mode:', flags.isOn('dark'));
    const [line] = await Promise.all([once(log, 'line'), flags.set('dark', true)]);
    console.log(...line);
    console.log('dark mode:', flags.isOn('dark'));
    await flags.close();
  },

  async discovery(kv) {
    const log = new EventEmitter();
    const registry = discovery(kv, (line) => log.emit('line', line));
    const instance = await registry.register('api', 'api-1', 'http://10.0.0.7');
    const api = await registry.discover('api');
    console.log('instances:', api.urls());
    const [line] = await Promise.all([once(log, 'line'), instance.deregister()]);
    console.log(...line);
    console.log('instances:', api.urls());
    await api.close();
  },

  async 'rate-limiter'(kv) {
    const results = await Promise.all(Array.from({ length: 20 }, () => isAllowed(kv, 'ada', 5)));
    console.log(`${results.filter(Boolean).length} of 20 concurrent requests were allowed`);
  },

  async account(kv) {
    const ada = account(kv, 'ada');
    await ada.book(100);
    console.log('balance:', await ada.balance());
    const results = await Promise.all([-40, -40, -40].map((amount) => ada.book(amount)));
    console.log(`${results.filter(Boolean).length} of 3 concurrent withdrawals of 40 succeeded`);
    console.log('balance:', await ada.balance());
  },

  async cache(kv) {
    let renders = 0;
    const render = async () => `render ${++renders}`;
    const pages = await Promise.all([1, 2, 3].map(() => remember(kv, 'home', render)));
    console.log('three concurrent cache misses returned:', pages.join(', '));
  },

  async hotel(kv) {
    const bank: Partner = {
      book: async (_, guest) => console.log(`bank: charged ${guest}`),
      cancel: async () => console.log('bank: refunded'),
    };
    const airline: Partner = {
      async book(_, guest) {
        console.log(`airline: no seat for ${guest}`);
        throw new SagaAbort('the flight is full');
      },
      cancel: async () => console.log('airline: nothing to cancel'),
    };
    await kv.put('free/friday', '1');
    const trip = await hotel(kv, bank, airline).run('1', { guest: 'ada', nights: ['friday'] });
    console.log(`trip: ${trip.state}, free rooms: ${await kv.get('free/friday')}`);
  },
};

const [name = '', endpoints = '127.0.0.1:7101'] = process.argv.slice(2);
const demo = new Map(Object.entries(DEMOS)).get(name);
if (demo === undefined) {
  console.error(`Name one of these recipes: ${Object.keys(DEMOS).join(', ')}.`);
  process.exit(2);
}

await using root = await connect(endpoints);
const scratch = root.namespace(`example-${name}/${randomUUID()}/`);
await demo(scratch);
await scratch.deletePrefix('');
