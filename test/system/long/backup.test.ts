// One long scenario. A backup writes a `.part` file, and renames it when it is complete. `resultOf`
// waits for kvctl to succeed, and returns its JSON output.

import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { openUnaryClient } from '../../../src/wire/client/unary-client.js';
import { NO_FAULT_SETTINGS } from '../../../src/wire/messages/reports.js';
import { eventually } from '../../support/eventually.js';
import { resultOf, startKvctl } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const KEY_COUNT = 20_000;
const TIMEOUT_MS = 60_000;

async function injectDelay(endpoint: string, delayMs: number): Promise<void> {
  const node = openUnaryClient(endpoint, { timeoutMs: TIMEOUT_MS });
  await node.setFaults({ ...NO_FAULT_SETTINGS, delayMs }).finally(() => node.close());
}

test('a backup and a restore complete despite a full disk, Ctrl-C, a killed kvctl and killed nodes', async () => {
  await using cluster = await ProcessCluster.start(3);
  await using kv = await connect({ endpoints: cluster.endpoints, timeoutMs: TIMEOUT_MS });
  await kv.putMany(
    Array.from(
      { length: KEY_COUNT },
      (_, i) => [`k${i}`, randomBytes(128).toString('hex')] as const,
    ),
  );
  const folder = join(cluster.folder, 'backups');
  mkdirSync(folder);
  const argsFor = (endpoints: readonly string[]) => [
    folder,
    '--endpoints',
    endpoints.join(),
    '-o',
    'json',
  ];
  const backup = ['backup', ...argsFor(cluster.endpoints)];
  const startBackupUntilWriting = async () => {
    const before = readdirSync(folder);
    const run = startKvctl(backup);
    const isNew = (name: string) => !before.includes(name) && statSync(join(folder, name)).size > 0;
    await eventually('a part is being written', () => readdirSync(folder).some(isNew), TIMEOUT_MS);
    return run;
  };

  // A limit on the size of files fails a write halfway, as a full disk does.
  const full = await startKvctl(backup, { script: 'ulimit -f 400; exec "$@"' }).ended;
  expect(`${full.code} ${full.stderr}`).toMatch(/^1 .*EFBIG/s);
  // Slow the nodes down, so that no backup ends before it is interrupted.
  await Promise.all(cluster.endpoints.map((endpoint) => injectDelay(endpoint, 100)));
  for (const [signal, code] of [
    // The signal, and the exit code that it causes.
    ['SIGINT', 130],
    ['SIGKILL', null],
  ] as const) {
    const { child, ended } = await startBackupUntilWriting();
    child.kill(signal);
    expect((await ended).code).toBe(code);
  }
  expect(readdirSync(folder).filter((name) => !name.endsWith('.part'))).toEqual(['.lock']);

  // A backup that loses a majority of its nodes starts over once n2 is back.
  const survivingBackup = await startBackupUntilWriting();
  await Promise.all(cluster.nodes.slice(1).map((node) => node.stop('SIGKILL')));
  cluster.node('n2').launch();
  await injectDelay(cluster.node('n1').endpoint, 0);
  expect(await resultOf(survivingBackup)).toMatchObject({ keys: KEY_COUNT });
  expect((await survivingBackup.ended).stderr).toMatch(/with a new snapshot.*resuming from/s);
  expect(readdirSync(folder)).toHaveLength(3);
  expect(await resultOf(startKvctl(['restore', ...argsFor(cluster.endpoints)]))).toMatchObject({
    unchanged: KEY_COUNT,
  });

  // The pipe is full after the first pieces, so the backup is under way when n2 is killed.
  const piped = startKvctl(['backup', '-', '--endpoints', cluster.endpoints.join()]);
  await once(piped.child.stdout, 'data');
  piped.child.stdout.pause();
  await cluster.node('n2').stop('SIGKILL');
  cluster.node('n2').launch();
  await eventually('progress is shown', () => /backed up [\d,]+ keys/.test(piped.output.stderr));
  piped.child.stdout.resume();
  const { stdout } = await piped.ended;
  expect(stdout).toContain('{"abandoned":true}');
  // The output has an abandoned attempt and then a complete one, and can be restored as it is.
  const check = startKvctl(['restore', '-', '--endpoints', cluster.endpoints.join(), '-o', 'json']);
  check.child.stdin.end(stdout);
  expect(await resultOf(check)).toMatchObject({ unchanged: KEY_COUNT });
  expect(await resultOf(startKvctl([...backup, '--full', '--keep', '1']))).toMatchObject({
    removed: [expect.stringMatching(/-full/)],
  });

  // A restore into an empty cluster is killed. The next run writes only what is missing.
  await using other = await ProcessCluster.start(1);
  await using target = await connect({ endpoints: other.endpoints, timeoutMs: TIMEOUT_MS });
  const restore = ['restore', ...argsFor(other.endpoints)];
  const killed = startKvctl(restore);
  await eventually(
    'the restore writes',
    async () => (await target.get('k0')) !== undefined,
    TIMEOUT_MS,
  );
  killed.child.kill('SIGKILL');
  await killed.ended;
  expect((await resultOf(startKvctl(restore)))['written']).toBeLessThan(KEY_COUNT);
  expect(await resultOf(startKvctl(restore))).toMatchObject({ written: 0, unchanged: KEY_COUNT });
});
