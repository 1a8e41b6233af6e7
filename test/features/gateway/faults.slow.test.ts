// Runs HTTP clients against gateways and node processes, while nodes and gateways fail.
//
// `gateway.call` sends one HTTP request. A failed request has the outcome `none` if it had no
// effect, and `unknown` if it may have had one.

import { expect, test } from 'vitest';
import { NO_FAULT_SETTINGS } from '../../../src/wire/messages/reports.js';
import { connect } from '../../../src/index.js';
import { judgeRegister, type RegisterCall } from '../../sim/check/register.js';
import { eventually } from '../../support/eventually.js';
import { Gateway, type HttpOptions } from '../../support/gateway.js';
import { ProcessCluster } from '../../support/process-cluster.js';

/**
 * Repeats `step` in several clients at once, until the result is disposed. `advance` waits until
 * the clients have completed that many more steps.
 */
function runClients(count: number, step: (client: number) => Promise<void>) {
  const stop = new AbortController();
  let steps = 0;
  const clients = Array.from({ length: count }, async (_, client) => {
    for (; !stop.signal.aborted; steps++) await step(client);
  });
  return {
    async advance(more: number) {
      const goal = steps + more;
      await Promise.race([
        eventually('the clients make progress', () => steps >= goal),
        ...clients,
      ]);
    },
    async [Symbol.asyncDispose]() {
      stop.abort();
      await Promise.all(clients);
    },
  };
}

test('killing any node fails no request, repeats no addition and loses no event', async () => {
  await using cluster = await ProcessCluster.start(3);
  await using gateway = await Gateway.start(cluster.endpoints, ['--timeout', '5s']);
  using watch = await gateway.watch('prefix=key/');
  const succeed = async (line: string, body?: string) => {
    const { status, text, json } = await gateway.call(line, { body });
    expect(status, `${line}: ${text}`).toBe(200);
    return json;
  };
  let count = 0;
  {
    await using clients = runClients(8, async (client) => {
      const key = `key/${count++}`;
      await succeed(`PUT /v1/keys/${key}`, 'v');
      await succeed(`GET /v1/keys/${key}?consistency=LINEARIZABLE`);
      await succeed('GET /v1/keys?prefix=key/&limit=3');
      await succeed('POST /v1/counters/n');
      await succeed('POST /v1/queues/q', '1');
      await succeed(
        'POST /v1/transactions',
        JSON.stringify(['a', 'b'].map((name) => ({ op: 'put', key: name + key, value: '' }))),
      );
      const { token } = await succeed(`POST /v1/locks/${client}`);
      for (const method of ['PUT', 'DELETE'])
        await succeed(`${method} /v1/locks/${client}?token=${token as string}`);
    });
    for (const node of cluster.nodes) {
      await clients.advance(30);
      await node.stop('SIGKILL');
      await clients.advance(30);
      await cluster.restart([node]);
    }
  }
  expect((await gateway.call('GET /v1/keys/n')).text).toBe(String(count));
  await expect.poll(() => watch.keys().length).toBe(count);
});

test('the gateway reports an outage, and recovers from it with its watches', async () => {
  await using cluster = await ProcessCluster.start(1, ['--replication', '1']);
  await using gateway = await Gateway.start(cluster.endpoints, ['--timeout', '2s']);
  const readiness = async () => (await gateway.call('GET /health/ready')).status;
  using watch = await gateway.watch('');
  await cluster.node().stop('SIGKILL');
  await expect.poll(readiness).toBe(503);
  expect(await gateway.call('PUT /v1/keys/a')).toMatchObject({
    status: 503,
    json: { code: 'UNAVAILABLE', outcome: 'none', retryable: true },
  });
  // Unlike the put, a failed attempt to take a lock does not rule out an effect.
  expect(await gateway.call('POST /v1/locks/a')).toMatchObject({
    status: 503,
    json: { outcome: 'unknown' },
  });
  // An EventSource would not reconnect after an error status.
  expect((await gateway.open('GET /v1/watch')).statusCode).toBe(200);
  await cluster.restart();
  await expect.poll(readiness).toBe(200);
  await gateway.call('PUT /v1/keys/b');
  await expect.poll(watch.keys).toEqual(['b']);
});

test('a wait for a held lock ends with 409, even if the cluster has a high latency', async () => {
  await using cluster = await ProcessCluster.start(1, ['--replication', '1']);
  await using gateway = await Gateway.start(cluster.endpoints);
  await gateway.call('POST /v1/locks/a?ttl=1h');
  await cluster.node().ask((admin) => admin.setFaults({ ...NO_FAULT_SETTINGS, delayMs: 150 }));
  expect((await gateway.call('POST /v1/locks/a?wait=1s')).json).toMatchObject({ code: 'HELD' });
});

test('HTTP and SDK clients take turns at a contended lock, with rising tokens', async () => {
  await using cluster = await ProcessCluster.start(3);
  await using gateway = await Gateway.start(cluster.endpoints);
  await using kv = await connect(cluster.endpoints);
  const lockOverHttp = async () => {
    const token = (await gateway.call('POST /v1/locks/l?wait=60s')).json['token'] as string;
    return { token, release: () => gateway.call(`DELETE /v1/locks/l?token=${token}`) };
  };
  const acquisitions: { client: number; token: string }[] = [];
  {
    await using clients = runClients(4, async (client) => {
      const lock = await (client % 2 ? kv.lock('l') : lockOverHttp());
      acquisitions.push({ client, token: lock.token });
      // This read and write would lose an increment if two clients held the lock at once.
      await kv.put('count', String(Number((await kv.get('count')) ?? 0) + 1));
      await lock.release();
    });
    await clients.advance(200);
  }
  expect(await kv.get('count')).toBe(String(acquisitions.length));
  const tokens = acquisitions.map(({ token }) => token);
  expect(tokens).toEqual([...new Set(tokens)].toSorted());
  for (const client of [0, 1, 2, 3])
    expect(
      acquisitions.filter((acquisition) => acquisition.client === client).length,
    ).toBeGreaterThan(10);
});

test('two gateways are linearizable while nodes and gateways are killed, frozen and cut off', async () => {
  await using cluster = await ProcessCluster.start(3);
  const start = () => Gateway.start(cluster.endpoints, ['--timeout', '2s']);
  await using stable = await start();
  await using doomed = await start();
  let evenClientsGateway = doomed;
  // The history of each of three keys. `clock` orders the starts and ends of all calls.
  const histories: RegisterCall[][] = [[], [], []];
  let clock = 0;

  /** Sends a request, and records it unless it certainly had no effect. */
  async function record(
    client: number,
    method: string,
    options: HttpOptions = {},
    expected?: string,
  ) {
    const key = client % histories.length;
    const call = clock++;
    const response = await (client % 2 ? stable : evenClientsGateway)
      .call(`${method} /v1/keys/${key}?consistency=LINEARIZABLE`, options)
      .catch(() => undefined);
    // The result is known after a success, an absent key (404) or a failed condition (412).
    const known = [200, 404, 412].includes(response?.status ?? 0);
    const swapped = response?.status === 200;
    const isRead = method === 'GET';
    if (!known && (isRead || response?.json['outcome'] === 'none')) return undefined;
    const value = isRead && swapped ? response.text : (options.body as string | undefined);
    const kind = isRead ? 'read' : options.headers ? 'cas' : 'write';
    histories[key]?.push({
      kind,
      call,
      return: known ? clock++ : Infinity,
      known,
      value,
      expected,
      swapped,
    });
    return { value, etag: response?.headers.etag };
  }

  {
    await using clients = runClients(9, async (client) => {
      // Each step is a read, a compare-and-set on what it read, and an unconditional put or delete.
      const read = await record(client, 'GET');
      if (read === undefined) return;
      const headers = read.etag ? { 'if-match': read.etag } : { 'if-none-match': '*' };
      await record(client, 'PUT', { body: `v${clock}`, headers }, read.value);
      await (clock % 4 ? record(client, 'PUT', { body: `v${clock}` }) : record(client, 'DELETE'));
    });
    for (const node of cluster.nodes) {
      const others = cluster.nodes.filter((other) => other !== node);
      const cutOff = (ids: string[]) =>
        node.ask((admin) => admin.setFaults({ ...NO_FAULT_SETTINGS, dropTo: ids, dropFrom: ids }));
      await cutOff(others.map(({ id }) => id));
      await clients.advance(100);
      await cutOff([]);
      node.signal('SIGSTOP');
      await clients.advance(100);
      node.signal('SIGCONT');
      await clients.advance(100);
      // Without a majority, requests fail, some with an unknown outcome.
      await Promise.all(others.map((other) => other.stop('SIGKILL')));
      await clients.advance(9);
      await cluster.restart(others);
      await clients.advance(100);
    }
    evenClientsGateway = stable;
    await doomed.stop('SIGKILL');
    await clients.advance(100);
  }
  expect(histories.flat().some(({ known }) => !known)).toBe(true);
  for (const calls of histories) {
    expect(calls.filter(({ kind, swapped }) => kind === 'cas' && swapped).length).toBeGreaterThan(
      10,
    );
    expect(judgeRegister(calls).verdict).toBe('linearizable');
    // The checker must reject the same history with one stale read.
    const early = calls.find(({ kind, value }) => kind === 'read' && value) as RegisterCall;
    expect(judgeRegister([...calls, { ...early, call: clock++, return: clock++ }]).verdict).toBe(
      'illegal',
    );
  }
});
