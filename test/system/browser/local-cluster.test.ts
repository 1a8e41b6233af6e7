// Drives the console of a three-node local cluster in a real browser. `shows` waits until a section
// of the page contains a text, and `press` clicks a button.
//
// `succeed` runs the local cluster's command line. `tab.problems` lists the page's script errors
// and forbidden requests.

import type { Browser, Page } from 'playwright-core';
import { afterAll, afterEach, beforeAll, beforeEach, expect, test } from 'vitest';
import type { KeyCopiesView } from '../../../cli/ui/api.js';
import { bytesCodec, connect, type Kv } from '../../../src/index.js';
import { PATIENT } from '../../support/patient.js';
import { cleanUp, endpointOf, folder, layout, succeed } from '../integration/cluster-script.js';
import { launchBrowser, openPage, press, runConsole, shows, type OpenPage } from './browser.js';

const MARKUP = '<img src=x onerror=alert(1)><script>alert(1)</script>';

let browser: Browser;
let served: Awaited<ReturnType<typeof runConsole>>;
let kv: Kv<Uint8Array>;
let tab: OpenPage;
let page: Page;

beforeAll(async () => {
  expect(await succeed('up', '--base-port', `${layout.basePort}`)).toMatch(/in a browser: .* ui$/m);
  served = await runConsole('dist/cluster/main.js', 'ui', '--state-dir', folder);
  browser = await launchBrowser();
  kv = await connect({
    endpoints: endpointOf('n1'),
    codec: bytesCodec,
    consistency: 'ALL',
    ...PATIENT,
  });
});

afterAll(async () => {
  await Promise.allSettled([kv?.close(), browser?.close(), served?.[Symbol.asyncDispose]()]);
  await cleanUp();
});

beforeEach(async () => {
  tab = await openPage(browser, served.address);
  ({ page } = tab);
});

afterEach(async () => {
  await page.close();
  expect(tab.problems).toEqual([]);
});

const store = (key: string | Uint8Array, value: string | Uint8Array) =>
  kv.put(key, Buffer.from(value));
const stored = async (key: string) => Buffer.from((await kv.get(key)) ?? '(absent)').toString();
const link = (name: string | RegExp) => page.getByRole('link', { name });

test('keys, values and failed requests are shown as text, also markup and bytes', async () => {
  await store(`odd/${MARKUP.replace('/', '')}`, MARKUP);
  await store(Buffer.from('odd/\xff\x00&#%', 'latin1'), Uint8Array.of(0xc3, 0x28, 0x00));
  await tab.go('keys?prefix=odd/');
  await link('<img src=x').click();
  await shows(page, 'Value', MARKUP);
  await shows(page, 'Replicas', MARKUP);
  await press(page, 'Get');
  await shows(page, 'Receipt', MARKUP);
  await link('\\xff\\x00&#%').click();
  await page.reload();
  await shows(page, 'Value', 'c3 28 00');
  await press(page, 'Edit');
  await page.getByLabel('Value to save').fill('ff fe');
  await press(page, 'Save at QUORUM');
  await shows(page, 'Value', 'ff fe');
  await page.getByLabel('Prefix').fill('odd/\\xff');
  await link('<img src=x').waitFor({ state: 'detached' });
  await link('New key').click();
  await page.getByLabel('Value to save').waitFor();
  await page.keyboard.press('End');
  await page.keyboard.type('\\xc3é');
  await press(page, 'Save at QUORUM');
  await link('\\xff\\xc3é').waitFor();
  expect(await kv.get(Buffer.from('odd/\xff\xc3\xc3\xa9', 'latin1'))).toHaveLength(0);
  await tab.go('requests');
  await page.getByRole('cell', { name: '<img src=x' }).first().waitFor();
  expect(await page.locator('main img, main script').count()).toBe(0);
});

test('JSON that an edit has broken is saved only after a confirmation', async () => {
  await store('edited', '{"a":1}');
  await tab.go('keys?key=edited');
  await shows(page, 'Value', '"a"');
  await press(page, 'Edit');
  await page.getByLabel('Value to save').fill('{"a":1,}');
  await press(page, 'Save at QUORUM');
  await shows(page, 'Key', 'no longer JSON');
  expect(await stored('edited')).toBe('{"a":1}');
  await press(page, 'Save it anyway');
  await shows(page, 'Value', '{"a":1,}');
});

test('JSON is indented without changing its numbers, and a value of 1 MiB is saved whole', async () => {
  await store('json', '{"id":12345678901234567890,"a,b":[]}');
  await tab.go('keys?key=json');
  await shows(page, 'Value', '"id"');
  expect(await page.locator('pre').textContent()).toBe(
    '{\n  "id": 12345678901234567890,\n  "a,b": []\n}',
  );
  // Each line has 9 bytes, so the value has exactly 1 MiB.
  const large = `${'é123456\n'.repeat(2 ** 20 / 9)}end!`;
  await store('large', large);
  await tab.go('keys?key=large');
  await shows(page, 'Value', '1.0 MiB');
  await press(page, 'Edit');
  await press(page, 'Save at QUORUM');
  await shows(page, 'Receipt', 'Put at QUORUM');
  expect((await stored('large')) === large).toBe(true);
});

test('the list of keys shows the writes of other clients, page by page', async () => {
  await tab.go('keys?prefix=page/');
  await shows(page, 'Keys', 'No keys here');
  await kv.putMany(Array.from({ length: 60 }, (_, at) => [`page/k${100 + at}`, Buffer.from('x')]));
  // A page lists 50 keys.
  await link('k149').waitFor();
  await expect.poll(() => page.getByRole('button', { name: 'Next' }).isEnabled()).toBe(true);
  await press(page, 'Next');
  await link('k159').waitFor();
  await press(page, 'Previous');
  await link('k100').waitFor();
});

test('a key can be created by keyboard, and needs a confirmation to be overwritten after a conflict or deleted', async () => {
  await tab.go('keys');
  await link('New key').press('Enter');
  await page.getByLabel('Value to save').waitFor();
  await page.keyboard.type('note');
  await page.keyboard.press('Tab');
  await page.keyboard.type('mine');
  await page.getByLabel('Expires in').fill('1h');
  await page.keyboard.press('Enter');
  await shows(page, 'Value', /expires in .*mine/);
  await press(page, 'Edit');
  await shows(page, 'Key', 'can still be lost');
  await store('note', 'theirs');
  await press(page, 'Save at QUORUM');
  await shows(page, 'Key', 'The key has changed since you loaded it');
  expect(await stored('note')).toBe('theirs');
  await shows(page, 'Value', 'theirs');
  await press(page, 'Overwrite the value below');
  await shows(page, 'Value', /does not expire.*mine/);
  await press(page, 'Delete');
  await page.getByRole('dialog').press('Escape');
  expect(await stored('note')).toBe('mine');
  await press(page, 'Delete');
  await page.getByRole('dialog').getByRole('button', { name: 'Delete' }).click();
  await page.getByText('This key was deleted').waitFor();
  expect(await stored('note')).toBe('(absent)');
});

test('the confirmation of a delete is never visible after it has been closed', async () => {
  await store('asked', 'kept');
  await tab.go('keys?prefix=asked');
  await link('asked').click();
  await page.evaluate(`window.wasShownClosed = false;
    new MutationObserver(() => {
      wasShownClosed ||= !!document.querySelector('dialog:not([open])')?.checkVisibility();
    }).observe(document.body, { subtree: true, childList: true, attributes: true });`);
  await press(page, 'Delete');
  await press(page, 'Cancel');
  await page.locator('dialog').waitFor({ state: 'detached' });
  expect(await page.evaluate('wasShownClosed')).toBe(false);
});

test('the console traces a request over all nodes, filters the log, and measures consistency', async () => {
  await tab.go('requests?tab=trace&level=ALL');
  await press(page, 'Put');
  await press(page, 'Send and trace');
  for (const id of ['n1', 'n2', 'n3']) await shows(page, 'Trace', `sync ${id}`);
  await link('Log').click();
  await shows(page, 'Log', 'n2');
  await page.getByLabel('Filter').fill(MARKUP);
  await shows(page, 'Log', 'No matching lines');
  await link('Consistency').click();
  await press(page, 'Measure');
  await shows(page, 'Results by level', '0 %');
  await press(page, 'Stop');
  await shows(page, 'Results by level', 'Measured at');
});

test('a hidden page sends no requests, and resumes when it is shown', async () => {
  const hide = (is: boolean) =>
    page.evaluate(`Object.defineProperty(document, 'hidden', { value: ${is}, configurable: true });
      document.dispatchEvent(new Event('visibilitychange'));`);
  await page.clock.install();
  await tab.go('requests?tab=log');
  await shows(page, 'Log', 'n1');
  await hide(true);
  await page.evaluate(
    `window.calls = 0; const real = fetch; window.fetch = (...all) => (calls++, real(...all)); 0`,
  );
  await page.clock.runFor(60_000);
  expect(await page.evaluate('calls')).toBe(0);
  await hide(false);
  expect(await page.evaluate('calls')).toBeGreaterThan(0);
});

test('a key whose replicas have not responded is not shown as absent, and is requested again', async () => {
  await store('late', 'in time');
  // Rewrite what the console learns about the replicas: `unknown` means that a replica has not
  // responded, and `nothing` that it lacks the key. `first` is the first replica's state.
  let first = 'unknown';
  await page.route('**/api/copies', async (route) => {
    const answer = (await (await route.fetch()).json()) as KeyCopiesView;
    const copies = answer.copies.map((copy, at) => ({
      ...copy,
      holds: at === 0 ? first : 'unknown',
      wins: false,
    }));
    await route.fulfill({ json: { ...answer, copies } });
  });
  await tab.go('keys?prefix=late');
  await link('late').click();
  await page.getByText('No replica has responded').waitFor();
  first = 'nothing';
  await page.getByText('No replica that responded has this key').waitFor();
  await page.unrouteAll({ behavior: 'wait' });
  await shows(page, 'Value', 'in time');
});

test('in the guided tour, replicas differ, QUORUM fails on the minority, and the higher version wins', async () => {
  await shows(page, 'Partitions', '256 equal');
  await press(page, 'Cut n3 off');
  await shows(page, 'Nodes', /n3.*cut off/);
  await shows(page, 'Findings', 'n3 is cut off from n1 and n2. This fault was injected');
  for (const id of ['n1', 'n3']) {
    await press(page, `Write through ${id}`);
    await press(page, 'Save at ONE');
    await shows(page, 'Receipt', `Put at ONE through ${id} took`);
  }
  await shows(page, 'n1', /behind.*Hello from n1/);
  await shows(page, 'n3', /wins.*Hello from n3/);
  await shows(page, 'Replicas', 'The highest version wins: the value on n3.');
  await press(page, 'Choose QUORUM through n3');
  await press(page, 'Get');
  await shows(page, 'Receipt', /Get at QUORUM through n3 failed.*(NO_QUORUM|TIMED_OUT)/);
  await link('Cluster').click();
  await shows(page, 'Partitions', '1 differ');
  await page.goBack();
  await press(page, 'Heal the network');
  for (const id of ['n1', 'n2', 'n3']) await shows(page, id, /in sync.*Hello from n3/);
  await press(page, 'Show the map');
  await shows(page, 'Partitions', '256 equal');
  expect(await page.getByRole('button', { name: 'Show the map' }).count()).toBe(0);
});

test('the console can add load, and skew, delay, pause, kill and start a node', async () => {
  await page.getByLabel('Light load').click();
  await shows(page, 'Requests/s', /^Requests\/s[1-9]/);
  await page.getByLabel('Light load').click();
  await page.getByLabel('Skew').selectOption('300');
  await shows(page, 'Findings', 'The clock of n3');
  await page.getByLabel('Delay').selectOption('50');
  await shows(page, 'Faults of n3', 'delayed by 50 ms, 300 ms ahead');
  for (const [button, state] of Object.entries({
    Pause: 'paused',
    Resume: 'serving',
    Kill: 'killed',
  })) {
    await press(page, button);
    // The text of a row runs together: node, zone and state.
    await shows(page, 'Nodes', new RegExp(`n3z3${state}`));
  }
  await page.getByRole('heading', { name: '2 of 3 replicas are serving' }).waitFor();
  await press(page, 'Start');
  await page.getByRole('heading', { name: '3 of 3 replicas are serving' }).waitFor();
});
