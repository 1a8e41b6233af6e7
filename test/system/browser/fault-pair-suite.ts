// Injects pairs of faults into real nodes with the console's buttons, and compares the page's
// headline and table with what requests do. Nodes take seconds to notice a fault, so the two only
// have to come to agree. `features/console/fault-pairs.virtual.test.ts` checks the settled state.

import type { Browser } from 'playwright-core';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { medianOffset } from '../../../src/core/clocks/clock-health.js';
import { isLocal } from '../../../src/core/quorums/consistency.js';
import {
  nameFaults,
  NODES,
  observeRequests,
  readClaims,
  type Attempt,
  type NodeFault,
} from '../../features/console/fault-pairs.js';
import {
  cleanUp,
  endpointOf,
  folder,
  layout,
  succeed,
  withClient,
} from '../integration/cluster-script.js';
import { launchBrowser, openPage, runConsole, type OpenPage } from './browser.js';
import { inject, recover } from './fault-buttons.js';

let browser: Browser;
let served: Awaited<ReturnType<typeof runConsole>>;
let tab: OpenPage;

/** Returns what an SDK that reaches these nodes adds to the clock of this machine. */
async function fetchSdkOffsetMs(running: readonly string[]): Promise<number> {
  const reports = await Promise.all(
    running.map((id) => withClient(endpointOf(id), (client) => client.status())),
  );
  const followed = reports.filter(({ state }) => state !== 'quarantined');
  return medianOffset(followed.map(({ conditions }) => conditions.injected.skewMs));
}

const attemptWith =
  (sdkOffsetMs: number): Attempt =>
  (operation, consistency, via) =>
    withClient<unknown>(endpointOf(via), (client) => {
      const key = Buffer.from(crypto.randomUUID());
      const options = { consistency, ...(isLocal(consistency) && { zone: via.replace('n', 'z') }) };
      if (operation === 'get') return client.get(key, options);
      const version = { wallMs: Date.now() + sdkOffsetMs, logical: 0, writerHi: 1, writerLo: 1 };
      return Promise.all([
        client.put(key, key, options),
        client.put(Buffer.from(crypto.randomUUID()), key, { ...options, version }),
      ]);
    }).then(
      () => true,
      () => false,
    );

async function readPage() {
  const { page } = tab;
  const verdict = await page.getByRole('heading', { level: 1 }).innerText();
  const lines = await page.getByLabel('Fault tolerance').locator('tbody tr').allInnerTexts();
  const rows = lines.map((line) => {
    const [level = '', zones = '', now = '', except = ''] = line.split('\t');
    const exceptThrough = except.replace('–', '');
    return { level, zones, now, exceptThrough, afterNodeLoss: '', afterZoneLoss: '' };
  });
  return readClaims(verdict, rows);
}

/** Defines a test for each pair. They share one local cluster. */
export function testFaultPairs(pairs: readonly (readonly NodeFault[])[]): void {
  beforeAll(async () => {
    await succeed('up', '--base-port', `${layout.basePort}`);
    served = await runConsole('dist/cluster/main.js', 'ui', '--state-dir', folder);
    browser = await launchBrowser();
    tab = await openPage(browser, served.address);
  });

  afterAll(async () => {
    await Promise.allSettled([browser?.close(), served?.[Symbol.asyncDispose]()]);
    await cleanUp();
  });

  test.each(pairs.map((faults) => ({ name: nameFaults(faults), faults })))(
    'after $name, requests do what the page says',
    async ({ faults }) => {
      const { page } = tab;
      const running = NODES.filter(
        (id) => !faults.some(({ kind, node }) => node === id && ['kill', 'pause'].includes(kind)),
      );
      try {
        for (const fault of faults) await inject(page, fault);
        await page.getByLabel('Findings').waitFor();
        await expect
          .poll(async () => {
            const attempt = attemptWith(await fetchSdkOffsetMs(running));
            const seen = await observeRequests(running, attempt);
            expect(await readPage()).toEqual(seen);
            return true;
          })
          .toBe(true);
      } finally {
        await recover(page, faults);
      }
      expect(tab.problems).toEqual([]);
    },
  );
}
