// The ticket shop in cli/examples, with a token of the manual's role `shop`.
// `shop('buy A1 ADDRESS')` runs that Python program to buy the seat A1, which also adds a job to
// send the ticket. `shop('work')` runs such jobs.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createServer as createHttpServer } from 'node:http';
import { connect, createServer } from 'node:net';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { Gateway } from '../../support/gateway.js';
import { kvctlOk, startKvctl } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';
import { stepsUnder } from '../kubernetes/page.js';
import { readPage, startShopCluster } from './gateway-setup.js';

/**
 * A worker that prints each job's receipt. If the job's data is "lose", it then waits until it has
 * lost the job. Otherwise it finishes the job when it reads a line from stdin.
 */
const SLOW_WORKER = `
import logging, sys, worker
logging.basicConfig(level=logging.INFO, format="%(message)s")
def handle(job, lost):
    print(job["receipt"], flush=True)
    lost.wait() if job["data"] == "lose" else input()
worker.work(sys.argv[1], handle, namespace="shop/", lease_seconds=1)`;

const cwd = tempFolder();
let port: number;
let relayPort: number;
let token: string;
let gateway: Gateway;

async function startGateway(): Promise<void> {
  const args = `gateway --tokens clients --timeout 40s --port ${port}`;
  gateway = await Gateway.of(startKvctl(args, { cwd }));
}

beforeAll(async () => {
  const cluster = await startShopCluster(cwd);
  token = cluster.token;
  [port = 0, relayPort = 0] = await freePorts(2);
  return cluster.stop;
});
beforeAll(startGateway);
afterAll(() => gateway.stop());

const call = (line: string, body?: string) =>
  gateway.call(line, { body, headers: { authorization: `Bearer ${token}` } });

function startPython(args: readonly string[], url = gateway.url) {
  const child = spawn('python3', ['-B', ...args], {
    cwd: join(ROOT, 'cli/examples'),
    env: { PATH: process.env['PATH'], QUORATE_URL: url, QUORATE_TOKEN: token },
  });
  onTestFinished(() => void child.kill('SIGKILL'));
  let output = '';
  for (const stream of [child.stdout, child.stderr])
    stream.setEncoding('utf8').on('data', (text: string) => void (output += text));
  const ended = once(child, 'close').then(() => ({ code: child.exitCode, output }));
  return { child, ended, output: () => output };
}

const shop = (line: string, url?: string) => startPython(['shop.py', ...line.split(' ')], url);

/** Adds a job to the queue, and resolves when a slow worker has it. */
async function startSlowJob(queue: string, data: 'hold' | 'lose', url?: string) {
  await call(`POST /v1/queues/${queue}?namespace=shop/&id=slow`, JSON.stringify(data));
  const worker = startPython(['-c', SLOW_WORKER, queue], url);
  await expect.poll(worker.output).toMatch(/^\S+\n/);
  return { ...worker, receipt: worker.output().trim() };
}

/** Passes connections on to the gateway, and records what clients send. */
async function startRelay(dropsResponse: () => boolean = () => false) {
  let sent = '';
  const server = createServer((client) => {
    const upstream = connect(port, '127.0.0.1');
    for (const socket of [client, upstream]) socket.on('error', () => {});
    client.on('data', (bytes) => void (sent += bytes.toString())).pipe(upstream);
    upstream.on('data', (bytes) => void (dropsResponse() ? client.destroy() : client.write(bytes)));
    upstream.on('close', () => client.end());
  }).listen(relayPort, '127.0.0.1');
  await once(server, 'listening');
  onTestFinished(() => void server.close());
  return { url: `http://127.0.0.1:${relayPort}`, sent: () => sent };
}

test("the example's commands print what its page shows, and the worker sends the ticket", async () => {
  const steps = stepsUnder(readPage('cli/examples/README.md'), 'A ticket shop in Python');
  for (const { command, output } of steps)
    expect((await startPython(command.split(' ').slice(1)).ended).output).toMatch(output as RegExp);
  const worker = shop('work');
  await expect.poll(worker.output).toContain('job A1: done');
  worker.child.kill();
  expect(await worker.ended).toEqual({
    code: 0,
    output: 'sent the ticket for A1 to ada@example.com\njob A1: done\n',
  });
});

test('a job that keeps failing becomes a dead letter', async () => {
  await shop('buy B1 nobody').ended;
  const worker = shop('work');
  await expect.poll(worker.output).toBe(`${'job B1: delayed\n'.repeat(3)}job B1: dead\n`);
  expect(
    await kvctlOk('queue dead tickets --namespace shop/ --identity prod/shop.pem -o json', { cwd }),
  ).toContain('nobody is not an address');
});

test('a purchase succeeds once if the gateway is killed between its commit and the response', async () => {
  // The first response of the gateway kills it. The relay drops responses while `isDown` is set.
  let killed: Promise<unknown> | undefined;
  let isDown = true;
  const relay = await startRelay(() => {
    killed ??= gateway.stop('SIGKILL');
    return isDown;
  });
  const purchase = shop('buy C1 cy@example.com', relay.url);
  await expect.poll(purchase.output).toContain('repeating POST transactions');
  await killed;
  await startGateway();
  expect((await call('GET /v1/keys/shop/seats/C1')).text).toBe('cy@example.com');
  isDown = false;
  expect((await purchase.ended).code).toBe(0);
  expect(purchase.output()).toContain('C1 is yours');
  expect((await shop('sales').ended).output.match(/^C1 .*/gm)).toEqual(['C1 cy@example.com']);
});

test('a worker extends its lease, outlives a killed gateway, and finishes its job after SIGTERM', async () => {
  const relay = await startRelay();
  const worker = await startSlowJob('held', 'hold', relay.url);
  // Each PUT extends the lease. Wait for three of them.
  await expect.poll(() => relay.sent().split('PUT /v1/jobs/held').length).toBeGreaterThan(3);
  await gateway.stop('SIGKILL');
  await expect.poll(worker.output).toContain('repeating PUT jobs/held');
  worker.child.kill();
  worker.child.stdin.write('\n');
  await expect.poll(worker.output).toContain('repeating DELETE jobs/held');
  await startGateway();
  expect((await worker.ended).code).toBe(0);
  expect(worker.output()).toContain('job slow: done');
});

test('a worker notices that it has lost its job, and claims again after an outage', async () => {
  const worker = await startSlowJob('taken', 'lose');
  // The test takes the job away, by finishing it with the worker's receipt.
  const query = `namespace=shop/&receipt=${encodeURIComponent(worker.receipt)}`;
  expect((await call(`DELETE /v1/jobs/taken?${query}`)).json).toEqual({ state: 'done' });
  await expect.poll(worker.output).toContain('job slow: lost');
  await gateway.stop('SIGKILL');
  await expect.poll(worker.output).toContain('the queue is unavailable');
  await startGateway();
  worker.child.stdin.write('\n');
  await call('POST /v1/queues/taken?namespace=shop/&id=next', '"hold"');
  await expect.poll(worker.output).toContain('job next: done');
});

test('the client repeats 429 and 5xx with one idempotency key, but not another error', async () => {
  const statuses = [429, 503, 403];
  const keys: unknown[] = [];
  const server = createHttpServer((request, response) => {
    keys.push(request.headers['idempotency-key']);
    request.resume().on('end', () => response.writeHead(statuses.shift() ?? 200).end());
  }).listen(relayPort, '127.0.0.1');
  await once(server, 'listening');
  onTestFinished(() => void server.close());
  const { code, output } = await shop('buy D1 di@example.com', `http://127.0.0.1:${relayPort}`)
    .ended;
  expect(output).toContain('Rejected: 403');
  expect(code).toBe(1);
  expect(keys).toEqual([expect.any(String), keys[0], keys[0]]);
});
