// Tests what operators see of a gateway: metrics, traces, and readiness during a shutdown. `metric`
// returns the sample whose name and labels begin with the given text, and `probe` requests a path
// of the metrics port.

import { afterAll, beforeAll, expect, test } from 'vitest';
import { Gateway, requestHead } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlTranscript } from '../../support/kvctl.js';

let cluster: InProcessCluster;
let gateway: Gateway;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
  gateway = await Gateway.startWithMetrics(cluster.endpoints);
});
afterAll(async () => {
  await gateway.stop();
  await cluster[Symbol.asyncDispose]();
});

test('requests are counted and timed by route, status and identity, but never by key', async () => {
  for (const key of ['secret', 'secret2']) await gateway.call(`GET /v1/keys/${key}`);
  await gateway.call('GET /secret');
  const labels = '{method="GET",route="/v1/keys/{key}",status="404",identity="anonymous"}';
  expect(await gateway.metric(`requests_total${labels}`)).toBe(2);
  expect(await gateway.metric(`request_duration_seconds_count${labels}`)).toBe(2);
  expect(await gateway.metric('requests_total{method="",route="",status="404",identity=""}')).toBe(
    1,
  );
  expect(await (await gateway.probe('/metrics')).text()).not.toContain('secret');
});

test.each([
  // The digit gives each request a trace id of its own.
  ['PUT /v1/keys/traced', '', 1],
  ['GET /v1/keys', '', 2],
  ['POST /v1/counters/n', '', 3],
  ['POST /v1/transactions', '[{"op":"del","key":"traced"}]', 4],
])("the nodes' spans of %s join the client's trace", async (line, body, digit) => {
  const traceId = String(digit).repeat(32);
  await gateway.call(line, {
    body,
    headers: { traceparent: `00-${traceId}-${'a'.repeat(16)}-01` },
  });
  const { endpoints } = cluster;
  // The exit code is 0, and the trace has a span of n1.
  expect(await kvctlTranscript(['trace', 'show', traceId], { endpoints })).toMatch(/^0: .*n1/s);
});

test('a client that hangs up while it waits for a lock is not a failure', async () => {
  await gateway.call('POST /v1/locks/held?ttl=1h');
  const socket = await gateway.send(requestHead('POST /v1/locks/held?wait=60s'));
  await expect.poll(() => gateway.metric('long_requests_in_flight')).toBe(1);
  socket.destroy();
  // 499 is the customary status for a request whose client has left.
  const series = 'requests_total{method="POST",route="/v1/locks/{name}",status="499"';
  await expect.poll(() => gateway.metric(series)).toBe(1);
  expect(gateway.log.map(({ event }) => event)).not.toContain('gateway.failed');
});

test('during --stop-delay, a gateway is not ready but still serves', async () => {
  await using stopping = await Gateway.startWithMetrics(cluster.endpoints, ['--stop-delay', '10m']);
  expect((await stopping.probe('/health/ready')).status).toBe(200);
  // The gateway now waits for ten minutes before it stops.
  stopping.process.child.kill('SIGTERM');
  await stopping.logged('gateway.stopping');
  expect((await stopping.probe('/health/ready')).status).toBe(503);
  expect((await stopping.probe('/health/live')).status).toBe(200);
  expect((await stopping.call('GET /health/ready')).status).toBe(503);
  expect(await stopping.call('PUT /v1/keys/a')).toMatchObject({
    status: 200,
    headers: { connection: 'close' },
  });
});
