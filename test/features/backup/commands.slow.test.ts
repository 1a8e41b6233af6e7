// Runs `kvctl backup` and `kvctl restore` as processes against one node with TLS. The node's small
// `max-drift-ms` shortens the wait for each snapshot.
//
// `resultOf` requires the exit code 0, and returns the JSON output. Other exit codes: 1 for a
// failure, 2 for wrong usage, 4 for a conflict with existing keys, and 7 for a missing right.

import { execFileSync } from 'node:child_process';
import {
  cpSync,
  mkdirSync,
  readdirSync,
  rmSync,
  statSync,
  symlinkSync,
  truncateSync,
} from 'node:fs';
import { open } from 'node:fs/promises';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest';
import { bytesCodec, connect, type Kv } from '../../../src/index.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { resultOf, startKvctl } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { collect, setAccess } from '../../support/set-access.js';
import { contentsOf } from './quiet-cluster.js';
import { toLatin1 } from '../../../src/core/bytes.js';

/** A real chain of two files, which every release must be able to restore. */
const FORMAT_1 = join(ROOT, 'test/features/backup/format-1');
/** The same for a backup of several prefixes. */
const FORMAT_2 = join(ROOT, 'test/features/backup/format-2');

let cluster: InProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { 'max-drift-ms': 200 } });
  for (const role of ['reader', 'writer', 'shop'])
    cluster.write(role, await cluster.ca.identity(role, role));
  await setAccess(cluster, { roles: { shop: { read: ['user/'] } } });
  kv = await connect({
    endpoints: cluster.endpoints,
    identity: cluster.fileOf('writer'),
    timeoutMs: 20_000,
  });
});

afterAll(async () => {
  await kv.close();
  await cluster[Symbol.asyncDispose]();
});

function startAs(role: string, ...args: string[]) {
  const to = ['--endpoints', cluster.endpoints.join(), '--identity', cluster.fileOf(role)];
  return startKvctl([...args, ...to, '--timeout', '20s', '-o', 'json']);
}

test('a reader makes a full and an incremental backup in private files, and a writer restores the earlier one', async () => {
  const folder = join(cluster.folder, 'backups');
  await kv.putMany(Object.entries({ 'user/1': 'Ada', 'user/2': 'Bob' }));
  const full = await resultOf(startAs('reader', 'backup', folder));
  expect(full).toMatchObject({ kind: 'full', keys: 2 });
  expect(statSync(String(full['file'])).mode & 0o777).toBe(0o600);
  await Promise.all([kv.delete('user/2'), kv.put('user/3', 'Cy')]);
  expect(await resultOf(startAs('reader', 'backup', folder))).toMatchObject({
    kind: 'changes',
    changed: 1,
    deleted: 1,
  });
  expect((await cluster.node().status()).snapshots).toMatchObject({ held: 0 });
  expect(
    await resultOf(startAs('reader', 'backup', folder, '--check-latest', '26h')),
  ).toMatchObject({
    keys: 2,
  });

  const earlier = ['restore', folder, '--at', String(full['at'])];
  expect((await startAs('writer', ...earlier).ended).code).toBe(4);
  expect(await resultOf(startAs('writer', ...earlier, '--replace'))).toMatchObject({
    written: 1,
    deleted: 1,
    unchanged: 1,
  });
  expect(await contentsOf(kv)).toEqual({ 'user/1': 'Ada', 'user/2': 'Bob' });
});

test('a role that may read only a prefix cannot make a backup, even of that prefix', async () => {
  expect(await startAs('shop', 'backup', '-', '--prefix', 'user/').ended).toMatchObject({
    code: 7,
    stdout: '',
  });
});

test.each(['--prefix', '--to'])('--replace refuses an empty %s', async (flag) => {
  const { code, stderr } = await startAs('writer', 'restore', FORMAT_1, '--replace', flag, '')
    .ended;
  expect(`${code} ${stderr}`).toMatch(/^2 .*with an empty --prefix or --to/s);
});

test('a backup goes through a pipe into a restore', async () => {
  await kv.put('pipe/a', '1');
  const restore = startAs('writer', 'restore', '-', '--to', 'piped/', '--missing');
  startAs('reader', 'backup', '-', '--prefix', 'pipe/').child.stdout.pipe(restore.child.stdin);
  expect(await resultOf(restore)).toMatchObject({ written: 1 });
  expect(await kv.get('piped/a')).toBe('1');
});

test('a backup of format 1 is listed, printed and restored', async () => {
  expect(await resultOf(startAs('reader', 'restore', FORMAT_1, '--list'))).toMatchObject([
    { kind: 'full', keys: 5 },
    { kind: 'changes', keys: 5 },
  ]);
  expect(
    await resultOf(startAs('reader', 'restore', FORMAT_1, '--print', '--prefix', 'session')),
  ).toMatchObject({
    key: 'session',
    value: 'brief',
    expiresAt: expect.stringMatching(/Z$/) as unknown,
  });
  await resultOf(startAs('writer', 'restore', FORMAT_1, '--to', 'old/'));
  const entries = await collect(kv.namespace('old/').withCodec(bytesCodec).scan());
  // Whether the session has expired depends on the clock of this machine.
  const lasting = entries.filter(({ expiresAtMs }) => expiresAtMs === undefined);
  // The keys of the stored chain, with bytes shown as Latin-1 text.
  expect(lasting.map(({ key, value }) => [toLatin1(key), toLatin1(value)])).toEqual([
    ['changed', 'second'],
    ['empty', ''],
    [toLatin1(Buffer.from('größe')), 'two\nlines'],
    ['\u00ff\0', '\u0080\0'],
  ]);
});

test('a backup of format 2 is restored', async () => {
  await resultOf(startAs('writer', 'restore', FORMAT_2, '--prefix', '', '--to', 'two/'));
  expect(await contentsOf(kv.namespace('two/'))).toEqual({ 'a/1': 'second', 'c/1': 'first' });
});

test('backup, export, del and restore take several prefixes, which may overlap', async () => {
  const folder = join(cluster.folder, 'tenant');
  const run = (...args: string[]) => resultOf(startAs('writer', ...args));
  const prefixes = ['t/c/', 't/a/1', 't/a/', 't/c/'].flatMap((prefix) => ['--prefix', prefix]);
  const contents = { 'a/1': 'v', 'a/2': 'v', 'b/1': 'v', 'c/1': 'v' };
  await kv.namespace('t/').putMany(Object.entries(contents));
  expect(await resultOf(startAs('reader', 'backup', folder, ...prefixes))).toMatchObject({
    keys: 3,
  });
  expect(await run('export', '--format', 'json', ...prefixes)).toMatchObject(
    ['t/a/1', 't/a/2', 't/c/1'].map((key) => ({ key })),
  );
  expect(await run('del', ...prefixes)).toEqual({ deleted: 3 });
  expect(await contentsOf(kv.namespace('t/'))).toEqual({ 'b/1': 'v' });
  expect(await run('restore', folder, ...prefixes, '--replace')).toMatchObject({ written: 3 });
  expect(await contentsOf(kv.namespace('t/'))).toEqual(contents);

  const { code, stderr } = await startAs('reader', 'backup', folder, '--prefix', 't/a/').ended;
  expect(`${code} ${stderr}`).toMatch(/^1 .*OTHER_BACKUPS/s);
});

test('backup and export name a prefix without keys, which the total would hide', async () => {
  await kv.put('audit/1', 'v');
  const prefixes = ['--prefix', 'audit/', '--prefix', 'audti/'];
  for (const command of [['export'], ['backup', join(cluster.folder, 'misspelled')]]) {
    const { code, stderr } = await startAs('reader', ...command, ...prefixes).ended;
    expect([code, stderr.match(/no key begins with [\w/]+/g)]).toEqual([
      0,
      ['no key begins with audti/'],
    ]);
  }
  await kv.delete('audit/1');
});

test('--check-latest reports a backup that is too old, and nothing is restored from a damaged chain', async () => {
  const folder = join(cluster.folder, 'damaged');
  cpSync(FORMAT_1, folder, { recursive: true });
  const monitor = await startAs('reader', 'backup', folder, '--check-latest', '1s').ended;
  expect(`${monitor.code} ${monitor.stderr}`).toMatch(/^1 .*BACKUP_TOO_OLD/s);
  const file = join(folder, readdirSync(folder).sort()[1] as string);
  truncateSync(file, statSync(file).size - 20);
  const { code, stderr } = await startAs('writer', 'restore', folder, '--to', 'none/').ended;
  expect(`${code} ${stderr}`).toMatch(/^1 .*BACKUP_DAMAGED/s);
  expect(await contentsOf(kv.namespace('none/'))).toEqual({});
});

test('a backup into a folder that is in use is refused, and a killed backup leaves no lock behind', async () => {
  const folder = join(cluster.folder, 'shared');
  // The first backup holds its lock forever, because the previous backup that it reads is a FIFO.
  const pipe = join(folder, '20200101T000000Z-full.jsonl.gz');
  mkdirSync(folder);
  execFileSync('mkfifo', [pipe]);
  const first = startAs('reader', 'backup', folder);
  onTestFinished(() => void first.child.kill('SIGKILL'));
  // This returns once the first backup has opened the FIFO, and so has the lock.
  const writer = await open(pipe, 'w');
  onTestFinished(() => writer.close());
  rmSync(pipe);

  symlinkSync(folder, `${folder}-link`);
  const second = await startAs('reader', 'backup', `${folder}-link`).ended;
  expect(second).toMatchObject({ code: 1, stderr: expect.stringContaining('LOCKED') });
  expect(readdirSync(folder)).toEqual(['.lock']);

  first.child.kill('SIGKILL');
  await first.ended;
  expect(await resultOf(startAs('reader', 'backup', folder))).toMatchObject({ kind: 'full' });
});

test('a folder that cannot be locked still gets its backup, with a warning', async () => {
  const folder = join(cluster.folder, 'no-locks');
  // A folder in the place of the lock file makes locking fail.
  mkdirSync(join(folder, '.lock'), { recursive: true });
  expect(await startAs('reader', 'backup', folder).ended).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('Continuing without a lock'),
  });
});
