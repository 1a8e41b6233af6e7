// What the console shows when it lacks a permission, its token or its cluster.
//
// `shows` waits until a section of the page contains a text, and `tab.go` opens a page of the
// console. `served.address` includes the access token. `tab.problems` lists the page's script
// errors and forbidden requests.

import { once } from 'node:events';
import { createServer, request } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { Browser } from 'playwright-core';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { KVCTL, kvctlOk } from '../../support/kvctl.js';
import { setAccess } from '../../support/set-access.js';
import { launchBrowser, openPage, press, runConsole, shows } from './browser.js';

let browser: Browser;
let cluster: InProcessCluster;

beforeAll(async () => {
  browser = await launchBrowser();
  cluster = await InProcessCluster.start(1, { tls: true });
  await setAccess(cluster, { roles: { orders: { write: ['orders/'] } } });
});

afterAll(async () => {
  await browser.close();
  await cluster[Symbol.asyncDispose]();
});

async function startConsoleAs(role: string, ...flags: string[]) {
  const identity = cluster.write(role, await cluster.ca.identity(role, `a-${role}`));
  return runConsole(
    KVCTL,
    'ui',
    '--endpoints',
    cluster.endpoints.join(),
    '--identity',
    identity,
    ...flags,
  );
}

test('a custom role sees the pages that it is allowed, and an explanation on the others', async () => {
  await using served = await startConsoleAs('orders');
  await using tab = await openPage(browser, served.address);
  await shows(tab.page, 'Partitions', '256 equal');
  await shows(tab.page, 'Fault tolerance', /QUORUM, LINEARIZABLE\s*any\s*100 %\s*–\s*0 %\s*0 %/);
  for (const place of ['requests', 'requests?tab=log', 'keys']) {
    await tab.go(place);
    await tab.page.getByText('Your role does not allow this').waitFor();
  }
  await tab.page.getByLabel('Prefix').fill('orders/');
  await shows(tab.page, 'Keys', 'No keys here');
  expect(tab.problems).toEqual([]);
});

test('over TLS, a reader sees three nodes and their keys, and is told why it cannot write', async () => {
  await using three = await InProcessCluster.start(3, { tls: true });
  const [admin, reader] = [
    await three.ca.identity('admin', 'a'),
    await three.ca.identity('reader', 'r'),
  ];
  const options = { endpoints: three.endpoints };
  await kvctlOk(
    `put note kept --consistency ALL --identity ${three.write('admin', admin)}`,
    options,
  );
  const flags = [
    '--endpoints',
    three.endpoints.join(),
    '--identity',
    three.write('reader', reader),
  ];
  await using served = await runConsole(KVCTL, 'ui', ...flags);
  await using tab = await openPage(browser, served.address);
  const { page } = tab;
  await page.getByRole('heading', { name: 'tolerate a node failure: 3 of 3' }).waitFor();
  await tab.go('keys?key=note');
  for (const id of ['n1', 'n2', 'n3']) await shows(page, id, /in sync.*kept/);
  await press(page, 'Get');
  await shows(page, 'Receipt', /took.*kept/);
  await press(page, 'Edit');
  await press(page, 'Save at QUORUM');
  await shows(page, 'Receipt', /FORBIDDEN.*It had no effect/);
  await tab.go('requests');
  await page.getByText('Your role does not allow this').waitFor();
  await three.node('n3').stop();
  await tab.go('cluster');
  await page.getByRole('heading', { name: 'one more node failure: 2 of 3' }).waitFor();
  await shows(page, 'Findings', 'n3 is not running');
  expect(tab.problems).toEqual([]);
});

test('nodes that wait for cluster init are not shown as equal or cut off, and the page says what to do', async () => {
  await using empty = await InProcessCluster.create(3, { tls: true });
  for (const node of empty.nodes) await node.start();
  const identity = empty.write('admin', await empty.ca.identity('admin', 'a'));
  const flags = ['--endpoints', empty.endpoints.join(), '--identity', identity];
  await using served = await runConsole(KVCTL, 'ui', ...flags);
  await using tab = await openPage(browser, served.address);
  const { page } = tab;
  await page.getByRole('heading', { name: 'Requests at QUORUM fail: 0 of 3' }).waitFor();
  await shows(page, 'Findings', /n3 is waiting: its data folder is empty.*kvctl cluster init/);
  await shows(page, 'Partitions', '256 unknown');
  expect(await page.getByLabel('Nodes', { exact: true }).innerText()).not.toContain('no link');
  await kvctlOk(`cluster init --identity ${identity}`, { endpoints: empty.endpoints });
  await page.getByRole('heading', { name: 'tolerate a node failure: 3 of 3' }).waitFor();
  await shows(page, 'Partitions', '256 equal');
});

test('behind a proxy that rewrites Host, the page says why it refuses and what to do', async () => {
  await using served = await startConsoleAs('admin');
  const { host, origin, hash } = new URL(served.address);
  const proxy = createServer((asked, answer) => {
    const options = { method: asked.method, path: asked.url, headers: { ...asked.headers, host } };
    const passed = request(origin, options, (got) =>
      got.pipe(answer.writeHead(got.statusCode as number, got.headers)),
    );
    asked.pipe(passed.on('error', () => answer.destroy()));
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  const { port } = proxy.address() as AddressInfo;
  await using tab = await openPage(browser, `http://127.0.0.1:${port}/${hash}`);
  await tab.page.getByText('The console does not work at this address').waitFor();
  await tab.page.getByText('ssh -L').waitFor();
  proxy.close();
});

test('a read-only page offers no change', async () => {
  await using served = await startConsoleAs('admin', '--read-only');
  await using tab = await openPage(browser, served.address);
  await tab.go('keys?key=any');
  await tab.page.getByText('This key does not exist').waitFor();
  expect(await tab.page.getByText(/^(New key|Edit|Delete)$/).count()).toBe(0);
  await tab.go('consistency');
  await tab.page.getByText('This console is read-only').waitFor();
});

test('a page needs the token, drops it from the address, keeps it against a wrong one, and says when the console ends', async () => {
  await using served = await startConsoleAs('admin');
  await using tab = await openPage(browser, new URL(served.address).origin);
  await tab.page.getByText('This page needs an access token').waitFor();
  await tab.page.goto(served.address);
  await shows(tab.page, 'Nodes', 'serving');
  expect(tab.page.url()).not.toContain('token');
  const refused = tab.page.waitForResponse((response) => response.status() === 401);
  await tab.go('cluster?token=wrong');
  await refused;
  await tab.page.reload();
  await shows(tab.page, 'Nodes', 'serving');
  await served[Symbol.asyncDispose]();
  await tab.page.getByText('What you see below is out of date').waitFor();
});

test('a page recovers by itself when the node starts, stops and starts again', async () => {
  await cluster.node().stop();
  await using served = await startConsoleAs('admin');
  await using tab = await openPage(browser, served.address);
  await tab.page.getByText('No response from the cluster').waitFor();
  await cluster.node().start();
  await shows(tab.page, 'Nodes', 'serving');
  await tab.go('keys');
  await cluster.node().stop();
  await shows(tab.page, 'Keys', 'No response from the cluster');
  await cluster.node().start();
  await shows(tab.page, 'Keys', 'No keys yet');
  expect(tab.problems).toEqual([]);
});
