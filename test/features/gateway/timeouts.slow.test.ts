// Tests idle connections and outages of the cluster. The file counts as slow because its gateways
// have short timeouts, which a busy machine could miss. `hasty.send` writes raw text to a new
// socket, and `text` reads until the gateway closes it.

import { text } from 'node:stream/consumers';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { Gateway, requestHead } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';

let cluster: InProcessCluster;

beforeEach(async () => {
  cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
});
afterEach(() => cluster[Symbol.asyncDispose]());

test('--idle-timeout closes an unused connection without a response, but not one that waits for a job', async () => {
  await using hasty = await Gateway.start(cluster.endpoints, ['--idle-timeout', '1s']);
  const waiting = hasty.call('POST /v1/jobs/idle?wait=60s');
  expect(await text(await hasty.send(''))).toBe('');
  expect(await text(await hasty.send(requestHead('GET /health/live')))).toMatch(/"ok"\}\n$/);
  await hasty.call('POST /v1/queues/idle', { body: '1' });
  expect((await waiting).status).toBe(200);
});

test('an outage causes only a few log lines, whose counts add up to all failed requests', async () => {
  await using hasty = await Gateway.startWithMetrics(cluster.endpoints, ['--timeout', '2s']);
  await cluster.node().stop();
  expect(await hasty.logged('gateway.node-lost')).toMatchObject({ peer: 'n1' });
  expect(await hasty.metric('node_connected{peer="n1"}')).toBe(0);
  expect(await hasty.metric('ready')).toBe(0);
  await Promise.all(Array.from({ length: 200 }, (_, n) => hasty.call(`PUT /v1/keys/${n}`)));
  await cluster.node().start({ replication: 1 });
  await hasty.logged('gateway.node-connected');
  await hasty.stop();
  const failures = hasty.log.filter(({ event }) => event === 'gateway.failed');
  expect(failures[0]).toMatchObject({ status: 503, method: 'PUT', route: '/v1/keys/{key}' });
  expect(failures.length).toBeLessThan(20);
  expect(failures.reduce((sum, { times }) => sum + Number(times), 0)).toBe(200);
});

test('in an outage, a request with an Idempotency-Key has an unknown outcome, and snapshots that wait too long get 429', async () => {
  await using hasty = await Gateway.start(cluster.endpoints, ['--timeout', '2s']);
  await cluster.node().stop();
  // Only a few snapshots of this size run at once, and the others wait.
  const keys = Array.from({ length: 32 }, (_, n) => `key=${n}`).join('&');
  const [addition, ...snapshots] = await Promise.all([
    hasty.call('POST /v1/counters/n', { headers: { 'idempotency-key': 'k' } }),
    ...Array.from({ length: 20 }, () => hasty.call(`GET /v1/snapshot?${keys}`)),
  ]);
  expect(addition).toMatchObject({
    headers: { 'retry-after': '1' },
    json: { outcome: 'unknown', advice: expect.stringContaining('the same Idempotency-Key') },
  });
  expect(snapshots.map(({ status }) => status)).toContain(429);
});
