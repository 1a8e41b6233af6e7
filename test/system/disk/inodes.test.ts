// Runs a real node on a small tmpfs, and uses up its inodes with empty files.

import { spawn, spawnSync } from 'node:child_process';
import { randomBytes, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, rmSync, statfsSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { startKvctl } from '../../support/kvctl.js';
import { ProcessCluster } from '../../support/process-cluster.js';

const canMount = spawnSync('sh', ['-c', 'unshare -Urm mount -t tmpfs none /mnt']).status === 0;
const [KEY, VALUE] = [Buffer.from('key'), randomBytes(500_000)];
const MESSAGE = 'the disk has no free inodes';

/** Prepares a node on a tmpfs in a mount namespace, which lasts for the test. */
async function createWithInodes(inodes: number) {
  const cluster = await ProcessCluster.create(1, ['--memory=192MiB']);
  const mount = `mount -t tmpfs -o size=512m,nr_inodes=${inodes} none ${cluster.folder}`;
  const namespaceHolder = spawn('unshare', ['-Urm', 'sh', '-c', `${mount} && echo && exec cat`]);
  onTestFinished(async () => {
    namespaceHolder.kill();
    await cluster[Symbol.asyncDispose]();
  });
  await once(namespaceHolder.stdout, 'data');
  const node = cluster.node();
  node.script = `exec nsenter -t ${namespaceHolder.pid} -U -m --preserve-credentials "$@"`;
  // Through /proc, the test reaches the tmpfs from outside its namespace.
  const filler = join(`/proc/${namespaceHolder.pid}/root`, cluster.folder, 'filler');
  const leaveFreeInodes = (count: number): void => {
    mkdirSync(filler, { recursive: true });
    while (statfsSync(filler).ffree > count) writeFileSync(join(filler, randomUUID()), '');
  };
  const doctor = async () =>
    (await startKvctl('doctor --timeout 30s', { endpoints: cluster.endpoints }).ended).stdout;
  return {
    cluster,
    node,
    doctor,
    leaveFreeInodes,
    freeAll: () => rmSync(filler, { recursive: true }),
  };
}

describe.skipIf(!canMount)('a node on a file system with a limit on inodes', () => {
  test('gets a warning from doctor, reports when none is left, keeps serving reads, and recovers', async () => {
    const { cluster, node, doctor, leaveFreeInodes, freeAll } = await createWithInodes(1_000);
    await cluster.launch();
    const put = () => node.ask((client) => client.put(KEY, VALUE)).then(() => 'stored', String);
    leaveFreeInodes(50);
    expect(await doctor()).toMatch(/has only \d+ of 1,000 inodes free/);
    expect(await put()).toBe('stored');

    leaveFreeInodes(0);
    await eventually('the node needs a new file', async () => (await put()) !== 'stored');
    expect(await put()).toContain(MESSAGE);
    await eventually('the node logs the cause', () => node.log.includes(MESSAGE));

    // Two inodes are too few to reopen the store, so the node must not close it. The node is frozen
    // meanwhile, so that it never sees all inodes free.
    node.signal('SIGSTOP');
    freeAll();
    leaveFreeInodes(2);
    node.signal('SIGCONT');
    const diagnosis = await doctor();
    expect(diagnosis).toMatch(/no free inodes.*\n.*df -i/);
    expect(diagnosis).not.toContain('Delete keys');
    expect(await node.ask((client) => client.get(KEY))).toMatchObject({ found: true });

    freeAll();
    await eventually('the node writes again', async () => (await put()) === 'stored');
    expect(await doctor()).not.toContain('inodes');
  });

  test('says why it cannot start without free inodes, and loses nothing', async () => {
    const { cluster, node, leaveFreeInodes, freeAll } = await createWithInodes(1_000);
    const failToStart = async (free: number): Promise<void> => {
      leaveFreeInodes(free);
      node.log = '';
      node.launch();
      expect(await node.ended()).toBe(1);
      await expect.poll(() => node.log).toMatch(/no free inodes.*df -i/s);
      freeAll();
    };
    await failToStart(0);
    await cluster.launch();
    await node.ask((client) => client.put(KEY, VALUE));
    await node.stop();
    for (const free of [0, 2]) await failToStart(free);
    await cluster.launch();
    expect(await node.ask((client) => client.get(KEY))).toMatchObject({ found: true });
  });

  test('gets no warning if the limit is 0, which means none', async () => {
    const { cluster, node, doctor } = await createWithInodes(0);
    await cluster.launch();
    expect((await node.status()).load?.resources.diskInodes).toBe(0);
    expect(await doctor()).not.toContain('inodes');
  });
});
