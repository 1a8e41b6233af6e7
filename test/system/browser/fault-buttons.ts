// Operates the fault controls of the console's Cluster view, as a user does.

import type { Page } from 'playwright-core';
import type { NodeFault } from '../../features/console/fault-pairs.js';
import { press } from './browser.js';

const BUTTONS = { cut: 'Cut off', pause: 'Pause', resume: 'Resume', kill: 'Kill', start: 'Start' };

async function selectNode(page: Page, id: string): Promise<void> {
  await page.getByLabel('Nodes', { exact: true }).getByRole('button', { name: id }).click();
  await page.getByLabel(`Faults of ${id}`).waitFor();
}

/** Resolves once the console has applied the fault. */
export async function inject(page: Page, fault: NodeFault): Promise<void> {
  await selectNode(page, fault.node);
  await untilApplied(page, () =>
    'ms' in fault
      ? page.getByLabel(fault.kind === 'skew' ? 'Skew' : 'Delay').selectOption(`${fault.ms}`)
      : press(page, BUTTONS[fault.kind]),
  );
}

/** Undoes the faults, and waits until the page says that all is well. */
export async function recover(page: Page, faults: readonly NodeFault[]): Promise<void> {
  for (const { kind, node } of faults) {
    if (kind === 'kill') await inject(page, { kind: 'start', node });
    if (kind === 'pause') await inject(page, { kind: 'resume', node });
  }
  await page
    .getByLabel('Nodes', { exact: true })
    .filter({ hasNotText: /killed|starting|paused|unreachable/ })
    .waitFor();
  await untilApplied(page, () => press(page, 'Heal'));
  await page.getByRole('heading', { name: /tolerate a node failure: 3 of 3 [^.]*\.$/ }).waitFor();
}

async function untilApplied(page: Page, act: () => Promise<unknown>): Promise<void> {
  const [response] = await Promise.all([page.waitForResponse('**/api/fault'), act()]);
  if (!response.ok()) throw new Error(await response.text());
}
