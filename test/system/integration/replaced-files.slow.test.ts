// kvctl changes a token or identity file by writing a new file and renaming it. These tests check
// what happens to the old file's ACL and hard links, and to concurrent changes.

import { execFileSync, spawnSync } from 'node:child_process';
import { linkSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { tryLockFile } from '../../../src/io/level/file-lock.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { tempFolder } from '../../support/temp-folder.js';

const ADD_TOKEN = 'token add prod/admin.pem';
const TOKEN_FILE = 'prod/admin.tokens';
/** Commands, each with the file that it replaces. */
const CHANGES = [
  [ADD_TOKEN, TOKEN_FILE],
  ['cert renew admin --offline --in prod', 'prod/admin.pem'],
] as const;
// 61001 is an arbitrary id of another user.
const canSetAcl = spawnSync('setfacl', ['-m', 'u:61001:r', tempFolder()]).status === 0;

let cwd: string;
const read = (name: string): string => readFileSync(join(cwd, name), 'utf8');
const shell = (script: string): string =>
  execFileSync('sh', ['-c', script], { cwd, encoding: 'utf8' });
const listTokenFiles = (): string[] =>
  readdirSync(join(cwd, 'prod')).filter((name) => name.includes('.tokens'));

beforeEach(async () => {
  cwd = tempFolder();
  await kvctlOk('cert init prod --members n1=127.0.0.1:7101', { cwd });
  await kvctlOk(ADD_TOKEN, { cwd });
});

describe.runIf(canSetAcl)('an ACL', () => {
  test.each(CHANGES)('is kept by `%s`', async (command, file) => {
    const [acl, text] = [shell(`setfacl -m u:61001:r ${file}; getfacl ${file}`), read(file)];
    await kvctlOk(command, { cwd });
    expect(read(file)).not.toBe(text);
    expect(shell(`getfacl ${file}`)).toBe(acl);
  });

  test('of the folder gives a replaced file no new reader', async () => {
    const acl = shell(`setfacl -dm u:61001:r prod; chmod 640 ${TOKEN_FILE}; getfacl ${TOKEN_FILE}`);
    await kvctlOk(ADD_TOKEN, { cwd });
    expect(shell(`getfacl ${TOKEN_FILE}`)).toBe(acl);
  });

  test('that cannot be copied stops the change', async () => {
    const [acl, text] = [
      shell(`setfacl -m u:61001:r ${TOKEN_FILE}; getfacl ${TOKEN_FILE}`),
      read(TOKEN_FILE),
    ];
    // kvctl copies an ACL with `cp`, so put a `cp` that fails first in the path.
    mkdirSync(join(cwd, 'bin'));
    writeFileSync(join(cwd, 'bin/cp'), '#!/bin/sh\nexit 1\n', { mode: 0o755 });
    expect(await kvctl(ADD_TOKEN, { cwd, script: 'PATH=$PWD/bin:$PATH exec "$@"' })).toMatchObject({
      code: 1,
      stdout: '',
      stderr: expect.stringMatching(/its ACL.*Nothing was changed/s),
    });
    expect([shell(`getfacl ${TOKEN_FILE}`), read(TOKEN_FILE)]).toEqual([acl, text]);
    expect(listTokenFiles()).toEqual(['admin.tokens']);
  });
});

test.each(CHANGES)('`%s` says once that a hard link keeps the old contents', async (line, file) => {
  linkSync(join(cwd, file), join(cwd, 'link'));
  const { code, stderr } = await kvctl(line, { cwd });
  expect([code, stderr.match(/had other hard links/g)?.length]).toEqual([0, 1]);
  expect(read('link')).not.toBe(read(file));
  expect((await kvctl(line, { cwd })).stderr).not.toContain('hard links');
});

describe('the lock of a token file', () => {
  test('stops other commands while it is held, but not once its holder is gone', async () => {
    const [id] = (await kvctlOk('token list prod/admin.pem -o raw', { cwd })).split('\t');
    const remove = `token remove prod/admin.pem ${id}`;
    const lock = await tryLockFile(join(cwd, `${TOKEN_FILE}.lock`));
    expect(await kvctl(remove, { cwd })).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('another command is changing'),
    });
    await lock?.close();
    expect(listTokenFiles()).toEqual(['admin.tokens', 'admin.tokens.lock']);
    await kvctlOk(remove, { cwd });
    expect(read(TOKEN_FILE)).not.toContain(id);
    expect(listTokenFiles()).toEqual(['admin.tokens']);
  });

  test('keeps concurrent commands from losing a token', async () => {
    const results = await Promise.all(
      Array.from({ length: 8 }, () => kvctl(`${ADD_TOKEN} -o json`, { cwd })),
    );
    const added = results.filter(({ stderr }) => !stderr.includes('another command is changing'));
    expect(added.length).toBeGreaterThan(0);
    for (const { stdout } of added)
      expect(read(TOKEN_FILE)).toContain((JSON.parse(stdout) as { id: string }).id);
  });
});
