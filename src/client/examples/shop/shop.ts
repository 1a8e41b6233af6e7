/**
 * A small web shop. It keeps logins in sessions, caches prices, updates orders in transactions, and
 * sends mail through a transactional outbox. Several processes can serve the same shop.
 */
import { once } from 'node:events';
import type { AddressInfo } from 'node:net';
import express from 'express';
import session from 'express-session';
import { Keyv } from 'keyv';
import { json, type JobHandler, type Kv } from 'quorate';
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

export interface ShopOptions {
  /** The HTTP port on 127.0.0.1, or 0 for any free port. */
  readonly port: number;
  /** Signs the session cookies. All processes of a shop need the same secret. */
  readonly secret: string;
  /** Sends an order confirmation. It may be called more than once with the same `job.id`. */
  readonly sendMail: JobHandler<{ to: string }>;
}

/** Starts the HTTP server and the mail worker. Call `stop` before closing `kv`. */
export async function startShop(kv: Kv<string>, { port, secret, sendMail }: ShopOptions) {
  const orders = kv.namespace('order/').withCodec(json<Order>());
  const prices = new Keyv<number>({
    store: new KeyvQuorate(kv),
    ttl: HOUR_MS,
    throwOnErrors: true,
  });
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
      secret,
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
    const price = await priceOf(item);
    // If another request changes the order first, the callback runs again.
    await orders.transaction(async (tx) => {
      const order = (await tx.get(id)) ?? { user, items: [], total: 0 };
      tx.put(id, { ...order, items: [...order.items, item], total: order.total + price });
      tx.add(outbox, { to: user }, { id: `${id}/${item}` });
    });
    response.sendStatus(200);
  });

  const server = app.listen(port, '127.0.0.1');
  await once(server, 'listening');
  const worker = outbox.work(sendMail, { concurrency: 4 });

  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    stop: () => Promise.all([once(server.close(), 'close'), worker.stop({ timeoutMs: 100 })]),
  };
}
