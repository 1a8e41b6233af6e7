// A URL, or a path with literal quotes, would silently create an oddly named local file. Every
// argument and option that takes a path must refuse both. No node listens at PORT.

import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeAll, expect, test } from 'vitest';
import { createProgram } from '../../../cli/program.js';
import { createClusterProgram } from '../../../cluster/commands.js';
import { kvctlTranscript } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

const URL = 's3://key:secret@bucket/x';
let port: string;

beforeAll(async () => {
  port = String((await freePorts(1))[0]);
});

/** Runs a kvctl command in this process, with the words URL and PORT replaced. */
function parse(line: string): Promise<unknown> {
  const words = `--endpoints 127.0.0.1:PORT --timeout 100ms ${line}`.split(' ');
  const args = words.map((word) => word.replace('URL', URL).replace('PORT', port));
  return createProgram().parseAsync(args, { from: 'user' });
}

test.each([
  ['backup URL', 'kvctl backup - | '],
  ['backup URL --check-latest 1h', 'kvctl backup - | '],
  ['restore URL', ' | kvctl restore -'],
  ['export URL', 'kvctl export - | '],
  ['import URL', ' | kvctl import -'],
  ['batch URL', ' | kvctl batch -'],
  ['transact URL', ' | kvctl transact -'],
  ['role load URL', ' | kvctl role load -'],
  ['put key --file URL', ' | kvctl put KEY -'],
  ['import --rejects URL', 'on this machine'],
  ['import --resume-file URL', 'on this machine'],
  ['watch --resume URL', 'on this machine'],
  ['cert init prod --members n1=127.0.0.1:PORT --in URL', 'on this machine'],
  ['cert show URL', 'on this machine'],
  ['get key --identity URL', 'on this machine'],
  ['serve --config URL', 'on this machine'],
  ['dev --port PORT --data URL', 'on this machine'],
])('kvctl %s is refused, without repeating the URL', async (line, advice) => {
  await expect(parse(line)).rejects.toMatchObject({
    message: expect.stringMatching(/^[\w-]+: s3:\/\/\.\.\. is a URL, not a path$/) as string,
    advice: expect.stringContaining(advice) as string,
  });
});

test('the local cluster refuses a URL as its folder', async () => {
  const parsed = createClusterProgram().parseAsync(['status', '--state-dir', URL], {
    from: 'user',
  });
  await expect(parsed).rejects.toThrow('is a URL');
});

test.each(['s3:/bucket/x', 'ada@host:/backups'])(
  'the remote path %s is refused as a URL',
  async (path) => {
    await expect(parse(`restore ${path} --list`)).rejects.toThrow('is a URL');
  },
);

test.each(['./s3:/bucket', 'C:/backups', 'at-10:30/x'])(
  '%s is accepted as a local path, despite its colon',
  async (path) => {
    await expect(parse(`restore ${path} --list`)).rejects.not.toThrow('is a URL');
  },
);

test('keys and values may be URLs', async () => {
  // The command gets as far as connecting, which fails with a retryable error.
  await expect(parse('put URL URL')).rejects.toMatchObject({ retryable: true });
});

test.each([
  'backup "/volume"',
  "export '/volume/keys.csv'",
  'export "keys.csv"',
  'import --rejects "/volume"/rejects',
  'import --resume-file "/volume',
  'watch --resume "/volume"',
  'cert init prod --members n1=127.0.0.1:PORT --in "/volume"',
  'token add "/volume/shop.pem"',
  'gateway --tokens "/volume"',
  'serve --config "/volume"',
  'dev --port PORT --data "/volume"',
])('kvctl %s is refused for its literal quotes', async (line) => {
  await expect(parse(line)).rejects.toThrow(/^[\w-]+: the path has literal quotes$/);
});

test('the local cluster refuses a folder with literal quotes', async () => {
  const parsed = createClusterProgram().parseAsync(['status', '--state-dir', '"/volume"'], {
    from: 'user',
  });
  await expect(parsed).rejects.toThrow('literal quotes');
});

test.each(['./"backups"', "'90s", "ada's/'old'"])(
  '%s is accepted as a path, despite its quotes',
  async (path) => {
    await expect(parse(`restore ${path} --list`)).rejects.not.toThrow('literal quotes');
  },
);

test('a folder with literal quotes opens with a warning, but only if it is not empty', async () => {
  const cwd = tempFolder();
  mkdirSync(join(cwd, '"/volume"'), { recursive: true });
  const list = () => kvctlTranscript('restore "/volume" --list', { cwd });
  // The transcript starts with the exit code, and 2 means wrong usage.
  expect(await list()).toMatch(/^2: .*literal quotes/);
  writeFileSync(join(cwd, '"/volume"/file'), '');
  expect(await list()).toMatch(/^0: .*warning: folder: the quotes are part of the path/s);
});
