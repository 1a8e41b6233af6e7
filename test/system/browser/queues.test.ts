// The console's Queues view. `shows` waits until a section of the page contains a text.

import type { Browser } from 'playwright-core';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { connect, UnrecoverableError, type Kv } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { KVCTL } from '../../support/kvctl.js';
import { PATIENT } from '../../support/patient.js';
import { launchBrowser, openPage, press, runConsole, shows } from './browser.js';

const MARKUP = '<img src=x> & "é"';

let browser: Browser;
let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  browser = await launchBrowser();
  cluster = await InProcessCluster.start(1, { flags: { replication: 1 } });
  kv = await connect({ endpoints: cluster.endpoints, ...PATIENT });
});

afterAll(async () => {
  await browser.close();
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

const startConsole = (...flags: string[]) =>
  runConsole(KVCTL, 'ui', '--endpoints', cluster.endpoints.join(), '--timeout', '20s', ...flags);

test('queues show their counts and jobs as text, and a dead letter can be retried', async () => {
  const queue = kv.namespace('shop/').queue(MARKUP);
  for (const id of ['bounced', 'slow']) await queue.add({ note: MARKUP }, { id });
  const worker = queue.work(
    (_, { id, signal }) => {
      if (id === 'bounced') throw new UnrecoverableError(`no mailbox ${MARKUP}`);
      return new Promise((resolve) => signal.addEventListener('abort', resolve));
    },
    { name: 'web-1', onError: () => {} },
  );
  await using _ = { [Symbol.asyncDispose]: () => worker.stop({ timeoutMs: 0 }) };
  await expect.poll(() => queue.stats()).toMatchObject({ running: 1, dead: 1, waiting: 0 });
  await using served = await startConsole();
  await using tab = await openPage(browser, served.address);
  const { page } = tab;
  await page.getByRole('link', { name: 'Queues' }).click();
  await shows(page, 'Queues', /shop\/0011.*on web-1/);
  await page.getByRole('link', { name: MARKUP }).click();
  await shows(page, 'Jobs', 'No waiting jobs');
  await press(page, 'running');
  await shows(page, 'Jobs', /slow.*\d\d:\d\d.*web-1/);
  await press(page, 'dead');
  await shows(page, 'Jobs', `no mailbox ${MARKUP}`);

  await using readOnly = await startConsole('--read-only');
  await using readOnlyTab = await openPage(browser, readOnly.address);
  await readOnlyTab.go(new URL(page.url()).hash.slice('#/'.length));
  await shows(readOnlyTab.page, 'Jobs', 'bounced');
  expect(await readOnlyTab.page.getByRole('button', { name: 'Retry' }).count()).toBe(0);

  await press(page, 'Retry');
  await shows(page, 'Jobs', 'No dead jobs');
  await shows(page, 'Queue', /shop\/1010/);
  expect(await queue.get('bounced')).toMatchObject({ state: 'waiting', attempts: 0 });
  expect(tab.problems).toEqual([]);
});

test('queues and jobs come in pages, which are read again only on request', async () => {
  const tenant = kv.namespace('many/');
  for (let n = 10; n < 36; n++) await tenant.queue(`q${n}`).add('first');
  await tenant.queue('q35').addMany(Array.from({ length: 49 }, (_, data) => ({ data })));
  await tenant.queue('q35').add('last');
  await using served = await startConsole();
  await using tab = await openPage(browser, served.address);
  const { page } = tab;
  await tab.go('queues');
  await page.getByLabel('Prefix').fill('many/');
  await page.keyboard.press('Enter');
  await page.waitForURL(/prefix=many/);
  await shows(page, 'Queues', /q34.*Counted at/);
  await press(page, 'Next');
  await shows(page, 'Queues', /q35many\/51.*Counted at/);

  const calls: string[] = [];
  page.on('request', (request) => calls.push(new URL(request.url()).pathname));
  await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))");
  await expect.poll(() => calls.length, { timeout: 60_000 }).toBeGreaterThan(3);
  expect(new Set(calls)).toEqual(new Set(['/api/cluster']));
  await tenant.queue('q36').add(1);
  await press(page, 'Refresh');
  await shows(page, 'Queues', 'q36');

  await page.getByRole('link', { name: 'q35' }).click();
  await shows(page, 'Jobs', 'first');
  await press(page, 'Next');
  await shows(page, 'Jobs', 'last');
  await press(page, 'Previous');
  await shows(page, 'Jobs', 'first');
  expect(tab.problems).toEqual([]);
});
