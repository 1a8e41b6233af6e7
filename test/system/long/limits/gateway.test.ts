import { execFileSync } from 'node:child_process';
import { text } from 'node:stream/consumers';
import { expect, test } from 'vitest';
import { eventually } from '../../../support/eventually.js';
import { Gateway, requestHead } from '../../../support/gateway.js';
import { ProcessCluster } from '../../../support/process-cluster.js';

test('the gateway keeps 4,096 connections, and closes idle ones and those whose client does not read', async () => {
  await using cluster = await ProcessCluster.start(1, ['--replication', '1']);
  await using gateway = await Gateway.start(cluster.endpoints);
  // JSON escapes make this value's event larger than the kernel's socket buffers.
  const body = Buffer.alloc(1024 * 1024);
  await gateway.call('PUT /v1/keys/large', { body, headers: { connection: 'close' } });
  // Two watches: one is read but gets no events, and the other gets the large value but is never
  // read.
  using healthy = await gateway.watch('prefix=quiet');
  const notReading = await gateway.send(requestHead('GET /v1/watch?all=true'));
  const ping = () => gateway.send(requestHead('GET /health/live'));
  const idle = [];
  // With the two watches, that makes 4,096 connections.
  while (idle.length < 4_094) idle.push(text(await ping()));
  // One more connection displaces the oldest idle one.
  expect((await gateway.call('GET /health/live')).status).toBe(200);
  expect((await gateway.logged('gateway.refused'))['msg']).toContain('4096 connections');
  // Each of these promises resolves only when the gateway has closed its idle connection.
  for (const response of await Promise.all(idle)) expect(response).toContain('200 OK');

  // Reading or writing would count as progress, so look at the gateway's side of the connection.
  const filter = `sport = :${gateway.port} and dport = :${notReading.localPort}`;
  const isOpen = () => execFileSync('ss', ['-Htn', 'state', 'established', filter]).length > 0;
  await expect.poll(isOpen, { interval: 1_000 }).toBe(false);
  await gateway.call('PUT /v1/keys/quiet');
  await eventually('the healthy watch still works', () => healthy.keys().length === 1);
});
