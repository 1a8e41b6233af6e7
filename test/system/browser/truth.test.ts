// The console must never show an unknown or old state as a healthy one, nor lose what a user typed.
// `shows` waits until a section of the page contains a text, and `inject` presses a fault's button.

import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import type { NodeFault } from '../../features/console/fault-pairs.js';
import { kvctl, KVCTL } from '../../support/kvctl.js';
import { PATIENT } from '../../support/patient.js';
import {
  cleanUp,
  endpointOf,
  folder,
  layout,
  script,
  succeed,
} from '../integration/cluster-script.js';
import { launchBrowser, openPage, press, runConsole, shows, type OpenPage } from './browser.js';
import { inject, recover } from './fault-buttons.js';

let browser: Browser;
let served: Awaited<ReturnType<typeof runConsole>>;
let kv: Kv<string>;
let tab: OpenPage;
let page: Page;
/** The faults that `afterEach` undoes. */
let faults: NodeFault[];

beforeAll(async () => {
  await succeed('up', '--base-port', `${layout.basePort}`);
  served = await runConsole('dist/cluster/main.js', 'ui', '--state-dir', folder);
  browser = await launchBrowser();
  kv = await connect({ endpoints: endpointOf('n1'), consistency: 'ALL', ...PATIENT });
});

afterAll(async () => {
  await Promise.allSettled([kv?.close(), browser?.close(), served?.[Symbol.asyncDispose]()]);
  await cleanUp();
});

beforeEach(async () => {
  faults = [];
  tab = await openPage(browser, served.address);
  ({ page } = tab);
});

afterEach(async () => {
  await page.close();
  await using other = await openPage(browser, served.address);
  await recover(other.page, faults);
  expect(tab.problems).toEqual([]);
});

async function cause(...added: NodeFault[]): Promise<void> {
  faults.push(...added);
  for (const fault of added) await inject(page, fault);
}

/** Kills nodes behind the back of the console. */
async function kill(...ids: string[]): Promise<void> {
  faults.push(...ids.map((node) => ({ kind: 'kill', node }) as const));
  await succeed('kill', ...ids);
}

const link = (name: string) => page.getByRole('link', { name });
const headline = (name: string | RegExp) => page.getByRole('heading', { name }).waitFor();
const badge = (text: string) => page.getByRole('banner').getByText(text, { exact: true });
const run = async (command: string) =>
  (await kvctl(command, { endpoints: [endpointOf('n2')] })).stdout;

test('with one node cut off, the page and kvctl name a skewed clock, and the writes that fail', async () => {
  await cause({ kind: 'cut', node: 'n3' }, { kind: 'skew', node: 'n1', ms: 2_000 });
  // Once n1 has forgotten the clock of n3, it no longer knows that its own is the wrong one.
  const finding = 'The clock of n1 is 2 s ahead. Writes with its timestamps are refused by n2.';
  const verdict = 'Requests through n3 fail. Writes through n1 fail.';
  await shows(page, 'Findings', finding);
  await headline(verdict);
  await shows(page, 'Nodes', /n1z1clock offclock \+[12],\d{3} ms/);
  const doctor = await run('doctor');
  expect(doctor).toContain(finding);
  expect(doctor).toContain(verdict);
  expect(await run('cluster status')).toMatch(/LINEARIZABLE +any +100 % +n1 and n3 +0 %/);
  expect(await run('clock')).toMatch(/^n1\s+\S+\s+[12]\d{3}\.\d ms/m);
  expect((await script('status')).stdout).toMatch(/^n1 .* [12]\d{3}\.\d ms/m);
  const [n1] = JSON.parse(await run('cluster status -o json')) as { clockOffsetMs: number }[];
  expect(n1?.clockOffsetMs).toBeGreaterThan(1_000);
  // Through "any", the console chooses the node through which writes work.
  await tab.go('keys?new=1&prefix=skewed');
  await press(page, 'Save at QUORUM');
  await shows(page, 'Receipt', 'Put at QUORUM through n2 took');
  await shows(page, 'n3', 'lacks the key');
  await shows(page, 'Replicas', '2 of 3 replicas hold the value, and n3 has no record.');
});

test('a quarantined node counts as a replica, and Heal ends its skew', async () => {
  await cause({ kind: 'skew', node: 'n2', ms: 2_000 });
  await headline(/can tolerate a node failure: 3 of 3 replicas are serving. Writes through n2/);
  await shows(page, 'Fault tolerance', /ALLany100 %n20 %/);
  await shows(page, 'Findings', 'To end it, set the skew of n2 to 0 ms.');
  await press(page, 'Heal');
  await shows(page, 'Faults of n2', 'has no faults');
  await headline(/3 of 3 replicas are serving\.$/);
});

test('a long delay is named, and is not taken for a cut', async () => {
  await cause({ kind: 'delay', node: 'n1', ms: 1_000 });
  await shows(page, 'Findings', 'The messages of n1 are delayed by 1 s.');
  expect(await page.getByLabel('Findings').innerText()).not.toMatch(/cut off|No fault/);
});

test('the page is out of date while its server is suspended, and current again afterwards', async () => {
  await headline('3 of 3 replicas');
  served.signal('SIGSTOP');
  try {
    await kill('n2', 'n3');
    await badge('Out of date').waitFor();
    await headline('The state of the cluster is unknown.');
  } finally {
    served.signal('SIGCONT');
  }
  await headline('Requests at QUORUM fail: 1 of 3');
});

test('the tour follows the cluster', async () => {
  await press(page, 'Cut n3 off');
  await shows(page, 'Tour', 'n3 is cut off');
  await cause({ kind: 'cut', node: 'n1' });
  await shows(page, 'Tour', 'The tour is paused');
  await succeed('heal');
  await page.reload();
  await shows(page, 'Tour', '1 of 6');
  await succeed('partition', 'n3');
  await shows(page, 'Tour', 'n3 is cut off');
});

test('a receipt has its time and is marked once it is superseded, and so is a value without replicas', async () => {
  await kv.put('old/a', 'first');
  await kv.put('old/b', 'second');
  await tab.go('keys?prefix=old/&key=old/a');
  await press(page, 'Get');
  await shows(page, 'Receipt', /at \d\d:\d\d:\d\d.*first/);
  await tab.go('keys?prefix=old/&key=old/b');
  await kv.delete('old/a');
  await page.goBack();
  await page.getByText('This key was deleted').waitFor();
  await shows(page, 'Receipt', 'no longer the newest state');
  await tab.go('keys?key=old/b');
  await shows(page, 'Value', 'second');
  await kill('n1', 'n2', 'n3');
  await page.locator('.outdated').getByLabel('Value').waitFor();
  await page.getByText('What you see below is out of date').waitFor();
});

test('through "any", another node answers for one that has just been paused', async () => {
  await kv.put('paused', 'there');
  // This console knows nothing of the processes.
  await using plain = await runConsole(KVCTL, 'ui', '--endpoints', endpointOf('n2'));
  await using other = await openPage(browser, plain.address);
  await shows(other.page, 'Partitions', '256 equal');
  const failures: string[] = [];
  other.page.on('response', (response) => response.ok() || failures.push(response.url()));
  await cause({ kind: 'pause', node: 'n1' });
  await other.go('keys?key=paused');
  await press(other.page, 'Get');
  await shows(other.page, 'Receipt', /through n[23] took/);
  await shows(other.page, 'Value', 'there');
  await shows(other.page, 'Keys', /Listed from n[23]/);
  expect(failures).toEqual([]);
});

test('a node that is starting says so, and its Start button is disabled', async () => {
  await inject(page, { kind: 'kill', node: 'n2' });
  await shows(page, 'Faults of n2', 'killed');
  // That state is brief, so the page is given no later overview.
  let isCaught = false;
  await page.route('**/api/cluster', async (route) => {
    if (isCaught) return;
    const response = await route.fetch();
    isCaught = (await response.text()).includes('n2 is starting');
    await route.fulfill({ response });
  });
  await page.getByRole('button', { name: 'Start', exact: true }).dblclick();
  await shows(page, 'Findings', 'n2 is starting');
  expect(await page.getByRole('button', { name: 'Starting', exact: true }).isDisabled()).toBe(true);
});

test('an edit is discarded only after a question', async () => {
  await kv.put('edit/one', 'a');
  await kv.put('edit/two', 'b');
  await tab.go('keys?prefix=edit/&key=edit/one');
  await press(page, 'Edit');
  await page.getByLabel('Value to save').fill('"typed"');
  await page.getByLabel('Level').selectOption('ALL');
  const answer = async (reply: 'accept' | 'dismiss') => {
    const asked = page.waitForEvent('dialog').then((dialog) => dialog[reply]());
    await Promise.all([asked, link('two').click()]);
  };
  await answer('dismiss');
  await page.waitForURL(/key=edit\/one/);
  expect(await page.getByLabel('Value to save').inputValue()).toBe('"typed"');
  await answer('accept');
  await shows(page, 'Key', 'edit/two');
});

test('a prefix is not opened as a key, and a key that already exists can be opened', async () => {
  await kv.put('user/1', 'one');
  await tab.go('keys');
  await page.getByLabel('Prefix').fill('user/');
  await page.getByLabel('Prefix').press('Enter');
  await page.locator('ul[aria-busy=false]').getByTitle('user/1').waitFor();
  await link('New key').click();
  expect(page.url()).not.toContain('key=');
  await page.getByRole('textbox', { name: 'Key', exact: true }).fill('user/1');
  await press(page, 'Save at QUORUM');
  await link('Open this key').click();
  await shows(page, 'Value', 'one');
  await page.getByLabel('Prefix').fill('user/2');
  await page.getByLabel('Prefix').press('Enter');
  await page.getByText('This key does not exist').waitFor();
  expect(await page.getByLabel('Replicas').innerText()).not.toContain('in sync');
});

test('the next page of keys is shown from its top', async () => {
  await kv.putMany(Array.from({ length: 100 }, (_, at) => [`many/k${100 + at}`, 'x']));
  await tab.go('keys?prefix=many/');
  await link('k149').scrollIntoViewIfNeeded();
  await press(page, 'Next');
  await link('k150').waitFor();
  expect(await page.evaluate('document.querySelector(".key-list ul").scrollTop')).toBe(0);
});

test('the log keeps its filters on a reload', async () => {
  await tab.go('requests?tab=log');
  await page.getByLabel('Filter').pressSequentially('a b&é');
  await page.getByLabel('Level').selectOption('warn and above');
  await page.reload();
  expect(await page.getByLabel('Filter').inputValue()).toBe('a b&é');
  expect(await page.getByLabel('Level').inputValue()).toBe('warn and above');
});

test.each([700, 390])('no view scrolls sideways in a window of %i px', async (width) => {
  await kv.put('narrow', 'x');
  await page.setViewportSize({ width, height: 800 });
  await cause({ kind: 'cut', node: 'n3' });
  const places = {
    cluster: 'is cut off from n1 and n2',
    'keys?key=narrow': 'in sync',
    'keys?new=1': 'Save at',
    queues: 'Job queues',
    'queues?queue=narrow': 'No waiting jobs',
    consistency: 'Measure',
    requests: 'Waited for',
    'requests?tab=log': 'Event',
    'requests?tab=trace': 'No trace yet',
  };
  for (const [place, text] of Object.entries(places)) {
    await tab.go(place);
    await page.getByText(text).first().waitFor();
    if (place.includes('key=')) {
      await press(page, 'Get');
      await shows(page, 'Receipt', 'Get at');
    }
    const overflow = await page.evaluate(
      'document.documentElement.scrollWidth - document.documentElement.clientWidth',
    );
    expect({ place, overflow }).toEqual({ place, overflow: 0 });
  }
});
