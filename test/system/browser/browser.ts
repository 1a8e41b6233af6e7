import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import { createInterface } from 'node:readline';
import { chromium, type Browser, type BrowserContextOptions, type Page } from 'playwright-core';

const NAMES = ['chromium', 'chromium-browser', 'google-chrome'];

/** Starts the Chromium on the PATH. */
export function launchBrowser(): Promise<Browser> {
  const executablePath = (process.env['PATH'] ?? '')
    .split(delimiter)
    .flatMap((folder) => NAMES.map((name) => join(folder, name)))
    .find((path) => existsSync(path));
  if (executablePath === undefined) throw new Error(`None of ${NAMES.join(', ')} is on the PATH.`);
  return chromium.launch({ executablePath, args: ['--disable-gpu', '--disable-quic'] });
}

/** Runs a command that serves a console, and resolves when it has printed its address. */
export async function runConsole(...args: string[]) {
  const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'pipe'] });
  let stderr = '';
  child.stderr.on('data', (text: Buffer) => (stderr += text.toString()));
  const exited = once(child, 'close');
  const [address] = (await Promise.race([
    once(createInterface(child.stdout), 'line'),
    exited,
  ])) as unknown[];
  if (typeof address !== 'string') throw new Error(`The console ended: ${stderr}`);
  return {
    address,
    signal: (name: NodeJS.Signals) => void child.kill(name),
    async [Symbol.asyncDispose]() {
      child.kill();
      await exited;
    },
  };
}

export interface OpenPage extends AsyncDisposable {
  readonly page: Page;
  /** Errors of scripts, violations of the security policy, and requests to other servers. */
  readonly problems: string[];
  go(place: string): Promise<unknown>;
}

export async function openPage(
  browser: Browser,
  address: string,
  options: BrowserContextOptions = {},
): Promise<OpenPage> {
  const page = await browser.newPage({ viewport: { width: 1_024, height: 900 }, ...options });
  // Only a page that hangs should fail a test, not a slow one.
  page.setDefaultTimeout(120_000);
  const { origin } = new URL(address);
  const problems: string[] = [];
  page.on('pageerror', (error) => problems.push(error.message));
  page.on('request', (request) => request.url().startsWith(origin) || problems.push(request.url()));
  page.on('console', (message) => {
    // A call that is answered with an error is no defect of the page.
    const isFailedCall = message.location().url.includes('/api/');
    if (message.type() === 'error' && !isFailedCall) problems.push(message.text());
  });
  await page.goto(address);
  return {
    page,
    problems,
    go: (place) => page.goto(`${origin}/#/${place}`),
    [Symbol.asyncDispose]: () => page.close(),
  };
}

export function press(page: Page, name: string): Promise<void> {
  return page.getByRole('button', { name, exact: true }).click();
}

/** Waits until the part of the page with this label shows the text. */
export function shows(page: Page, label: string, text: string | RegExp): Promise<void> {
  return page.getByLabel(label, { exact: true }).filter({ hasText: text }).first().waitFor();
}
