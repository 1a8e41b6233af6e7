// Runs the example shop in two processes on a cluster of three, and restarts them all under load.

import { spawn, type ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { expect, onTestFinished, test } from 'vitest';
import { connect, json } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { built } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { all, upTo } from '../../support/shared-store.js';
import type { Order } from '../../../src/client/examples/shop/shop.js';

const SHOP = built('test/features/apps/shop-process.js');
const PRICES = { lamp: 30, desk: 200, pen: 2 };
const ITEMS = Object.keys(PRICES);

/** One process of the shop. */
class Shop {
  /** Whether the load balancer sends requests to this process. */
  isServing = false;
  /** How many of its requests are in flight. */
  open = 0;
  errors = '';
  #child: ChildProcess | undefined;

  constructor(
    readonly port: number,
    private readonly endpoints: readonly string[],
    private readonly mailUrl: string,
  ) {
    onTestFinished(() => void this.#child?.kill('SIGKILL'));
  }

  async start(): Promise<void> {
    const args = [SHOP, this.endpoints.join(','), `${this.port}`, this.mailUrl];
    const child = (this.#child = spawn(process.execPath, args));
    child.stderr.on('data', (text) => (this.errors += text));
    child.stdout.once('data', () => (this.isServing = true));
    await eventually('the shop starts', () => this.isServing || child.exitCode !== null);
    expect(child.exitCode, this.errors).toBeNull();
  }

  /** As in a deployment: out of the balancer, then SIGTERM. The process must end by itself. */
  async stop(): Promise<void> {
    this.isServing = false;
    await eventually('its requests end', () => this.open === 0);
    const child = this.#child as ChildProcess;
    child.kill('SIGTERM');
    await eventually('the shop ends', () => child.exitCode !== null);
    expect(child.exitCode, this.errors).toBe(0);
  }
}

/** Sends requests to the serving shops in turn, and never repeats one. */
function balancerOf(shops: readonly Shop[]) {
  let requestCount = 0;
  return async (method: string, path: string, cookie = '') => {
    const serving = shops.filter(({ isServing }) => isServing);
    const shop = serving[requestCount++ % serving.length] as Shop;
    shop.open++;
    try {
      const headers = { cookie, connection: 'close' };
      const url = `http://127.0.0.1:${shop.port}${path}`;
      const response = await fetch(url, { method, headers, redirect: 'manual' });
      const [newCookie] = response.headers.get('set-cookie')?.split(';') ?? [];
      return { status: response.status, text: await response.text(), cookie: newCookie };
    } finally {
      shop.open--;
    }
  };
}

/** While it is busy it refuses all mail, so the jobs of the shops keep running. */
async function startMailService() {
  const mail = { url: '', isBusy: false, sent: new Set<string>(), refused: new Set<number>() };
  const server = createServer((request, response) => {
    const { pathname, searchParams } = new URL(request.url ?? '', mail.url);
    if (mail.isBusy) mail.refused.add(Number(searchParams.get('from')));
    else mail.sent.add(pathname);
    response.writeHead(mail.isBusy ? 429 : 204, { connection: 'close' }).end();
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  mail.url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return mail;
}

test('a shop loses no login, order or job while it and its cluster are restarted one by one', async () => {
  await using cluster = await ProcessCluster.start(3);
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: 30_000 });
  for (const [item, price] of Object.entries(PRICES)) await kv.put(`price/${item}`, `${price}`);
  const mail = await startMailService();
  const shops = (await freePorts(2)).map((port) => new Shop(port, cluster.endpoints, mail.url));
  await Promise.all(shops.map((shop) => shop.start()));
  const ask = balancerOf(shops);

  /** The cookie of each customer who has logged in and ordered. */
  const customers = new Map<string, string | undefined>();
  let isOpen = true;
  const visit = async (user: string): Promise<void> => {
    const { status, cookie } = await ask('POST', `/login/${user}`);
    expect([status, (await ask('GET', '/me', cookie)).text]).toEqual([302, `{"user":"${user}"}`]);
    const puts = ITEMS.map((item) => ask('PUT', `/orders/of-${user}/${item}`, cookie));
    expect(await Promise.all(puts)).toMatchObject(ITEMS.map(() => ({ status: 200 })));
    customers.set(user, cookie);
  };
  const visiting = upTo(2).map(async (visitor) => {
    // oxlint-disable-next-line no-unmodified-loop-condition -- the restarts end it
    for (let n = 0; isOpen; n++) await visit(`user-${visitor}-${n}`);
  });
  // Waits until four more customers have been served.
  const someMoreCustomers = (count = customers.size + 4) =>
    eventually('customers are served', () => customers.size >= count);
  const restartAll = async (): Promise<void> => {
    for (const [at, node] of cluster.nodes.entries()) {
      await someMoreCustomers();
      expect(await node.stop()).toBe(0);
      await someMoreCustomers();
      node.launch();
      await cluster.ready();
      // There are three nodes and two shops. Each shop is stopped while it is sending mail.
      const shop = shops[at];
      if (shop === undefined) continue;
      mail.refused.clear();
      mail.isBusy = true;
      await eventually('the shop is in the middle of a job', () => mail.refused.has(shop.port));
      await shop.stop();
      mail.isBusy = false;
      await shop.start();
    }
    await someMoreCustomers();
  };
  await Promise.all([restartAll().finally(() => (isOpen = false)), ...visiting]);

  for (const [user, cookie] of customers)
    expect((await ask('GET', '/me', cookie)).text).toBe(`{"user":"${user}"}`);
  await eventually('the outbox is empty', async () => (await kv.count('queue/outbox/#job/')) === 0);
  await Promise.all(shops.map((shop) => shop.stop()));
  const users = [...customers.keys()];
  const mails = users.flatMap((user) => ITEMS.map((item) => `/${user}/of-${user}/${item}`));
  expect(mail.sent).toEqual(new Set(mails));
  for (const user of users) {
    const order = await kv.withCodec(json<Order>()).get(`order/of-${user}`);
    const items = new Set(order?.items);
    expect({ ...order, items }).toEqual({
      user,
      items: new Set(ITEMS),
      total: PRICES.lamp + PRICES.desk + PRICES.pen,
    });
  }

  // Only cached prices (`keyv`), orders, prices and sessions remain, and no job.
  const left = (await all(kv.scan())).map(
    ({ keyText, expiresAtMs }) => `${keyText.split('/')[0]} ${expiresAtMs ? 'expires' : 'stays'}`,
  );
  expect(left).toEqual([
    ...ITEMS.map(() => 'keyv expires'),
    ...users.map(() => 'order stays'),
    ...ITEMS.map(() => 'price stays'),
    ...users.map(() => 'sess expires'),
  ]);
  expect(shops.map(({ errors }) => errors)).toEqual(['', '']);
});
