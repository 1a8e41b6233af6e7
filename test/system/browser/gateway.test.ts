// Uses the HTTP gateway from a real browser.
import { expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { Gateway } from '../../support/gateway.js';
import { freePorts } from '../../support/ports.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { launchBrowser } from './browser.js';

test('an EventSource resumes by itself after the gateway is stopped or killed', async () => {
  await using cluster = await ProcessCluster.start(4);
  await using kv = await connect(cluster.endpoints);
  await using browser = await launchBrowser();
  // All three gateways use the same port, so that the EventSource finds each of them.
  const flags = ['--port', String(await freePorts(1))];
  const page = await browser.newPage();
  // The distinct events that the page has received, each as its type and its value.
  const seen = () => page.evaluate<string[]>('[...seen]');

  await using first = await Gateway.start(cluster.endpoints, flags);
  // Any page of the gateway will do, so that the EventSource has the gateway's origin.
  await page.goto(`${first.url}/health/live`);
  await page.evaluate(`
    globalThis.seen = new Set();
    const source = new EventSource('/v1/watch?prefix=k/');
    for (const type of ['resolved', 'put', 'delete', 'reset'])
      source.addEventListener(type, ({ data }) => seen.add([type, JSON.parse(data).value].join(' ').trim()));`);
  await expect.poll(seen).toEqual(['resolved']);
  await first.stop();
  // This value would break the event stream if the gateway did not escape it.
  await kv.put('k/1', 'é\r\ndata: x');
  await using second = await Gateway.start(cluster.endpoints, flags);
  await expect.poll(seen).toEqual(['resolved', 'put é\r\ndata: x']);
  await second.stop('SIGKILL');
  await kv.delete('k/1');
  await using _ = await Gateway.start(cluster.endpoints, flags);
  await expect.poll(seen).toEqual(['resolved', 'put é\r\ndata: x', 'delete']);
});

test('a browser renders no stored HTML, and cannot write from another origin', async () => {
  await using cluster = await ProcessCluster.start(1, ['--replication', '1']);
  await using gateway = await Gateway.start(cluster.endpoints);
  await using browser = await launchBrowser();
  const page = await browser.newPage();
  await page.goto(`http://localhost:${gateway.port}/health/live`);
  // The page is on `localhost`, so `gateway.url` (127.0.0.1) is another origin. Only the first of
  // the two increments may take effect.
  for (const origin of ['', gateway.url])
    await page.evaluate(
      `fetch('${origin}/v1/counters/n', { method: 'POST', mode: 'no-cors' }).catch(() => {})`,
    );
  expect((await gateway.call('GET /v1/keys/n')).text).toBe('1');
  await gateway.call('PUT /v1/keys/a.html', { body: '<!doctype html><title>stored</title>' });
  await expect(page.goto(`${gateway.url}/v1/keys/a.html`)).rejects.toThrow('Download is starting');
});
