// Usage: npm run screenshot
//
// Takes the screenshot for README.md, of a new cluster while it recovers from a partition.

import { setTimeout as sleep } from 'node:timers/promises';
import type { ClusterOverview } from '../../../cli/ui/api.js';
import { cleanUp, folder, layout, succeed } from '../integration/cluster-script.js';
import { launchBrowser, openPage, press, runConsole, shows } from './browser.js';

const FILE = 'cli/ui/console.png';
const TRIES = 5;

/** All links are back, and hints have begun to arrive, but some partitions still differ. */
function isHealing({ nodes, findings, history }: ClusterOverview): boolean {
  const [before = 0, now = 0] = history.slice(-2).map(({ differing }) => differing ?? 0);
  const isLinked = nodes.every(({ links }) => Object.keys(links).length === nodes.length - 1);
  return isLinked && !findings.some(({ fails }) => fails) && now > 10 && now < before;
}

try {
  await succeed('up', '--base-port', `${layout.basePort}`);
  await using served = await runConsole('dist/cluster/main.js', 'ui', '--state-dir', folder);
  await using browser = await launchBrowser();
  const { page } = await openPage(browser, served.address, {
    viewport: { width: 1_200, height: 768 },
  });
  await press(page, 'Close');
  await page.getByLabel('Light load').click();
  let isCaught = false;
  // That state is brief, so the page is given no later response.
  await page.route('**/api/cluster', async (route) => {
    if (isCaught) return;
    const response = await route.fetch();
    isCaught = isHealing((await response.json()) as ClusterOverview);
    await route.fulfill({ response });
  });
  for (let tries = 0; ; tries++) {
    if (isCaught) break;
    if (tries === TRIES) throw new Error('The cluster healed too fast for a picture.');
    await sleep(8_000);
    await press(page, 'Cut off');
    await shows(page, 'Partitions differing', /^Partitions differing(9\d|1\d\d)/);
    await press(page, 'Heal');
    await page.getByText(/^(Healthy|Healing)$/).waitFor();
    await sleep(2_000);
  }
  await page.mouse.move(0, 0);
  await page.screenshot({ path: FILE, animations: 'disabled' });
  console.log(FILE);
} finally {
  await cleanUp();
}
