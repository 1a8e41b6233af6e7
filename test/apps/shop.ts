/**
 * A small shop, written as the manual says: logins in sessions, prices in a cache, a lock for each
 * order, and an outbox for mail. Usage: node shop.js ENDPOINTS PORT URL_OF_THE_MAIL_SERVICE
 */
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import express from 'express';
import session from 'express-session';
import { Keyv } from 'keyv';
import { connect, json } from 'quorate';
import { quorateStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';

declare module 'express-session' {
  interface SessionData {
    user: string;
  }
}

export interface Order {
  readonly user: string;
  readonly items: readonly string[];
  readonly total: number;
}

const HOUR_MS = 3_600_000;
const [endpoints = '', port = '', mailService = ''] = process.argv.slice(2);

const kv = await connect({ endpoints: endpoints.split(','), timeoutMs: 30_000, strict: true });
const orders = kv.namespace('order/').withCodec(json<Order>());
const prices = new Keyv<number>({ store: new KeyvQuorate(kv), ttl: HOUR_MS, throwOnErrors: true });
const outbox = kv.queue<{ to: string }>('outbox');

async function priceOf(item: string): Promise<number> {
  const cached = await prices.get(item);
  if (cached !== undefined) return cached;
  const price = Number(await kv.get(`price/${item}`));
  await prices.set(item, price);
  return price;
}

const app = express();
app.use(
  session({
    store: quorateStore(session, kv),
    secret: 'only for this test',
    cookie: { maxAge: HOUR_MS },
    resave: false,
    saveUninitialized: false,
  }),
);

app.post('/login/:user', (request, response, next) => {
  request.session.user = request.params.user;
  // The redirect may lead to another process, so the session must be stored first.
  request.session.save((error) => (error ? next(error) : response.redirect('/me')));
});

app.get('/me', (request, response) => {
  response.json({ user: request.session.user });
});

// oxlint-disable-next-line oxc/no-async-endpoint-handlers -- express 5 handles a rejection
app.put('/orders/:id/:item', async (request, response) => {
  const { user } = request.session;
  if (user === undefined) return void response.sendStatus(401);
  const { id, item } = request.params;
  await using _ = await kv.lock(`order/${id}`);
  const before = await orders.getEntry(id);
  const { items = [], total = 0 } = before?.value ?? {};
  // The lock makes requests take turns. The check keeps the order right if the lock is ever lost.
  const { committed } = await orders
    .transaction()
    .check(id, before)
    .put(id, { user, items: [...items, item], total: total + (await priceOf(item)) })
    .add(outbox, { to: user }, { id: `${id}/${item}` })
    .commit();
  response.sendStatus(committed ? 200 : 409);
});

const worker = outbox.work(
  async ({ to }, { id, signal }) => {
    while (!signal.aborted) {
      const answer = await fetch(`${mailService}/${to}/${id}?from=${port}`, { method: 'POST' });
      if (answer.ok) return;
      await sleep(50);
    }
  },
  { concurrency: 4 },
);

const server = app.listen(Number(port), '127.0.0.1', () => console.log('ready'));

await once(process, 'SIGTERM');
await Promise.all([once(server.close(), 'close'), worker.stop({ timeoutMs: 100 })]);
await kv.close();
