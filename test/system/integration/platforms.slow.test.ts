import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { kvctl } from '../../support/kvctl.js';
import { built } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

/** Runs the cluster script as if on another platform, where no other program can be found. */
async function runOn(platform: string, ...flags: string[]) {
  const code = `Object.defineProperty(process, 'platform', { value: '${platform}' })`;
  const folder = join(tempFolder(), 'state');
  const args = ['up', '--nodes', '1', '--base-port', String((await freePorts(1))[0]), ...flags];
  const result = await kvctl([...args, '--state-dir', folder], {
    program: built('cluster/main.js'),
    nodeFlags: ['--import', `data:text/javascript,${code}`],
    env: { PATH: '' },
  });
  return { ...result, hasFolder: existsSync(folder) };
}

test('on Windows, the local cluster starts nothing, and points to WSL and kvctl dev', async () => {
  expect(await runOn('win32')).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/needs Linux or macOS.*WSL.*npx kvctl dev/s),
    hasFolder: false,
  });
  expect(await runOn('win32', '--help')).toMatchObject({ code: 0 });
});

test('on macOS without ps, the local cluster says that it needs that program', async () => {
  const { code, stderr } = await runOn('darwin');
  expect(`${code} ${stderr}`).toMatch(/^1 .*needs the program ps/);
});
