import { readFileSync, renameSync, rmSync, truncateSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, test } from 'vitest';
import { checkVerification } from '../../../cli/commands/repair/verify.js';
import type { KvError } from '../../../src/index.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { Scrub } from '../../../src/maintenance/scrub.js';
import {
  openOrReplaceFolder,
  type DamageOptions,
} from '../../../src/replica/folder/damaged-folder.js';
import { horizonKey, promisesKey, recordKey, stageKey } from '../../../src/replica/store/layout.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { untilReady, untilState } from '../../support/readiness.js';
import { recordLog } from '../../support/recorded-log.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createFaultyDisk } from '../../unit/replica/faulty-disk.js';
import { applyOne, closeReplica, openTestReplica, recordOf } from '../../unit/replica/fixtures.js';
import { adviceIn, read, shell, untilPrinted, write } from './operator.js';

// Some messages advise an operator to empty, delete or give up a data folder. Each test provokes
// such a message on nodes with real folders, extracts the advised step from its text (`adviceIn`),
// takes that step, and checks that no key is lost.
//
// `cluster.node()` is n1, and starting a running node restarts it. `read` returns all keys and
// values. `shell` runs a command line in the cluster's folder, where a placeholder such as FILE is
// an ordinary file name.

const DATA = Object.fromEntries(Array.from({ length: 30 }, (_, i) => [`key/${i}`, `value ${i}`]));

const TOKEN = /once with --trust-folder (t[\da-f]{12})/;

async function startWithData(size: number): Promise<InProcessCluster> {
  const cluster = await InProcessCluster.start(size, { flags: { 'grace-ms': 0 } });
  await write(cluster, DATA);
  return cluster;
}

const folderOf = (cluster: InProcessCluster, id: string) => join(cluster.folder, id);

/**
 * Advice may say "only if `kvctl ...` succeeds". Runs that command, and returns whether it has
 * succeeded. Advice without such a condition is always allowed.
 */
async function isAllowed(cluster: InProcessCluster, advice: string): Promise<boolean> {
  const condition = /only if `(kvctl [^`]+)` succeeds/i.exec(advice)?.[1];
  return condition === undefined || (await shell(cluster, condition)).code === 0;
}

/** Stops the nodes in `down`, and returns those that run. */
async function stopAndListRunning(cluster: InProcessCluster, down: readonly string[]) {
  for (const id of down) await cluster.node(id).stop();
  return cluster.nodes.filter(({ id }) => !down.includes(id));
}

/** The size of the cluster, the nodes that are down, and whether the others can rebuild n1. */
const LAYOUTS: [string, number, string[], boolean][] = [
  ['is alone', 1, [], false],
  ['has a peer that is down', 3, ['n3'], false],
  ['has two peers that serve', 3, [], true],
];

/**
 * Provokes three messages that advise emptying the data folder, and returns them with n1 as the
 * node: for a failed scrub, a failed scan of all records, and a damaged store that cannot be set
 * aside because the disk is full.
 */
async function provokeUnreadableStoreMessages(): Promise<string[]> {
  const [disk, log, key] = [createFaultyDisk(), recordLog(), Buffer.from('k')];
  const first = await openTestReplica(disk);
  await applyOne(first, key, recordOf(key, 1));
  // First message: the scrub cannot read a record.
  disk.damagedKey = recordKey(key);
  const { replica, time } = first;
  new Scrub({ replica, timers: time.timers, random: seededRandom(3), log, everyMs: 10 }).start();
  // Enough steps of 10 ms for the scrub to visit all 256 partitions.
  await time.advance(10 * 257);
  // Second message: a restarted replica cannot scan its records.
  const failingScanDisk = createFaultyDisk();
  await closeReplica(await openTestReplica(failingScanDisk));
  failingScanDisk.indexLoadGate = Promise.reject(new StoreError('failed', 'Input/output error'));
  await openTestReplica(failingScanDisk, { log });
  // Third message: the store is corrupt, and there is no room to set it aside.
  const opener = {
    ...createMemoryStoreOpener(),
    open: () => Promise.reject(new StoreError('corrupt', 'no manifest')),
    setAside: () => Promise.reject(new StoreError('full', 'no room')),
  };
  const options = {
    hasCopies: true,
    identity: { nodeId: 'n1' },
    log,
  } as unknown as DamageOptions;
  const noRoom = await openOrReplaceFolder(opener, options).then(
    String,
    ({ advice }: KvError) => advice,
  );
  const lines = log.lines.filter((line) => line.startsWith('disk.unreadable'));
  expect(lines).toEqual([
    expect.stringContaining('a partition'),
    expect.stringContaining('the scan of all records'),
  ]);
  return [...lines, noRoom].map((message) => message.replaceAll('NODE', 'n1'));
}

describe('a node that cannot read its store', () => {
  test.each(LAYOUTS)(
    'and %s is emptied only if the others can rebuild it',
    async (_, size, down, canRebuild) => {
      await using cluster = await startWithData(size);
      const running = await stopAndListRunning(cluster, down);
      for (const message of await provokeUnreadableStoreMessages()) {
        expect(await isAllowed(cluster, message), message).toBe(canRebuild);
        if (!canRebuild) continue;
        expect(message).toContain('with an empty data folder and --seeds');
        await cluster.node().stop();
        rmSync(folderOf(cluster, 'n1'), { recursive: true });
        await cluster.node().start({ seeds: cluster.endpoints.join(), 'grace-ms': 0 });
        await untilReady(running);
        expect(await cluster.node().status()).toMatchObject({ contents: { keys: 30 } });
      }
      expect(await read(cluster)).toEqual(DATA);
    },
  );
});

test.each(LAYOUTS)(
  'a node whose folder was deleted and that %s is restarted without loss',
  async (_, size, down, canRebuild) => {
    await using cluster = await startWithData(size);
    await stopAndListRunning(cluster, down);
    rmSync(folderOf(cluster, 'n1'), { recursive: true });
    const doctor = await untilPrinted(cluster, 'kvctl doctor', /cannot store writes/);
    await eventually('it is logged', () => cluster.log.join().includes('disk.gone'));
    const advice = adviceIn(doctor, /cannot store writes.*\n *-> (.*)\./);
    expect(cluster.log.find((line) => line.includes('disk.gone'))).toContain(advice);

    expect(await isAllowed(cluster, advice)).toBe(canRebuild);
    if (!canRebuild) {
      const save = adviceIn(advice, /Otherwise first save the keys with `(.*?)`/);
      expect(await shell(cluster, save)).toMatchObject({ code: 0 });
      expect(readFileSync(join(cluster.folder, 'FILE'), 'utf8').trim().split('\n')).toHaveLength(
        30,
      );
    }
    for (const id of ['n1', ...down]) await cluster.node(id).start();
    await cluster.ready();
    if (size === 1) await shell(cluster, 'kvctl import FILE');
    expect(await read(cluster)).toEqual(DATA);
  },
);

/** Deletes the folders that a status offers for deletion, and counts them. */
function deleteOffered(text: string): number {
  const folders = [...text.matchAll(/delete (\S+) on that node/g)];
  for (const [, folder = ''] of folders) rmSync(folder, { recursive: true });
  return folders.length;
}

test('a damaged store is offered for deletion only after its node has all keys again', async () => {
  await using cluster = await startWithData(2);
  for (const node of cluster.nodes) await node.stop();
  for (const node of cluster.nodes) {
    // LevelDB cannot open a store whose file CURRENT is empty.
    truncateSync(join(folderOf(cluster, node.id), 'CURRENT'));
    await node.start();
  }
  const text = await untilPrinted(cluster, 'kvctl cluster status', /also lost data/);
  expect(text).toContain('has kept a damaged store');
  // Delete whatever is offered now. If that were a needed store, the read below would miss keys.
  deleteOffered(text);
  const trusted = adviceIn(text, /restart (\w+) once with --trust-folder/);
  const token = adviceIn(await untilPrinted(cluster, 'kvctl cluster status', TOKEN), TOKEN);
  await cluster.node(trusted).start({ 'trust-folder': token });
  await cluster.ready();
  expect(await read(cluster)).toEqual(DATA);

  expect(deleteOffered((await shell(cluster, 'kvctl cluster status')).text)).toBe(1);
  for (const node of cluster.nodes) await node.start();
  await cluster.ready();
  expect(await read(cluster)).toEqual(DATA);
  expect((await shell(cluster, 'kvctl cluster status')).text).not.toContain('damaged store');
});

describe.each([
  ['stage', stageKey(Buffer.from('k'))],
  ['promise', promisesKey(1_000_000)],
  ['tombstone GC horizon', horizonKey(1)],
])('a node whose stored %s fails its checksum', (_, key) => {
  /** Stores zeros under the key, so that only the checksum of the record fails, not LevelDB's. */
  async function damage(cluster: InProcessCluster): Promise<void> {
    await cluster.node('n1').stop();
    const store = await createLevelStoreOpener(folderOf(cluster, 'n1')).open();
    await store.batch().put(key, new Uint8Array(100)).commit({ sync: true });
    await store.close();
  }

  test('is rebuilt from the others', async () => {
    await using cluster = await startWithData(3);
    await damage(cluster);
    await cluster.node('n1').start();
    await cluster.ready();
    expect(cluster.log.join()).toContain('the node is rebuilt from the others');
    expect(await cluster.node('n1').status()).toMatchObject({ contents: { keys: 30 } });
  });

  test('keeps its keys if it is alone and is started with --trust-folder, as its error advises', async () => {
    await using cluster = await startWithData(1);
    await damage(cluster);
    const adviceOnStart = (flags = {}) =>
      cluster
        .node()
        .start(flags)
        .then(String, ({ advice }: KvError) => advice);
    const token = adviceIn(await adviceOnStart(), TOKEN);
    // The token outlasts the restarts by a supervisor, and no other one works.
    expect(await adviceOnStart({ 'trust-folder': 't000000000000' })).toContain(token);
    await cluster.node().start({ 'trust-folder': token });
    await cluster.ready();
    expect(await read(cluster)).toEqual(DATA);
  });
});

test('a node whose volume is not mounted is told to mount it before using --trust-folder', async () => {
  await using cluster = await startWithData(3);
  const [n1, n2, n3] = [cluster.node('n1'), cluster.node('n2'), cluster.node('n3')];
  await n1.stop();
  await write(cluster, { 'only on n2 and n3': 'value' }, 'QUORUM');
  for (const node of [n2, n3]) await node.stop();
  await n1.start();
  // n2 starts on an empty folder, as if its volume were not mounted, and n3 stays down.
  await n2.start({ data: folderOf(cluster, 'mount-point') });
  const text = await untilPrinted(cluster, 'kvctl cluster status', /never come back/);

  const hasVolumeStep = /not mounted, restart that node with it first.*--trust-folder/.test(text);
  // Do as the message says. Trusting the empty folder would lose the last write.
  const trusting = {
    data: folderOf(cluster, 'mount-point'),
    'trust-folder': adviceIn(text, TOKEN),
  };
  await n2.start(hasVolumeStep ? {} : trusting);
  await untilReady([n1, n2]);
  expect(await read(cluster)).toEqual({ ...DATA, 'only on n2 and n3': 'value' });
});

test('a token that was not needed after all no longer works once the node serves', async () => {
  await using cluster = await startWithData(3);
  await cluster.node('n3').stop();
  const data = folderOf(cluster, 'new-disk');
  await cluster.node('n2').start({ data });
  const token = adviceIn(await untilPrinted(cluster, 'kvctl cluster status', /never come/), TOKEN);
  await cluster.node('n3').start();
  await cluster.ready();
  await cluster.node('n2').start({ data, 'trust-folder': token });
  expect(await cluster.node('n2').status()).toMatchObject({ conditions: { trustFolder: false } });
});

test('the file that verify names after a disk error can be deleted, and the node keeps its keys', async () => {
  await using cluster = await startWithData(1);
  const found = { summary: {}, disks: [{ node: 'n1', misread: 1 }] };
  const advice =
    checkVerification(found as unknown as Parameters<typeof checkVerification>[0])?.advice ?? '';
  await cluster.node().stop();
  rmSync(join(folderOf(cluster, 'n1'), adviceIn(advice, /delete the file (\S+) in its data/)));
  await cluster.node().start();
  await cluster.ready();
  expect(cluster.log.join()).toContain('disk.compacting');
  expect(await read(cluster)).toEqual(DATA);
});

test('commands that name a node of another cluster do not advise deleting its folder', async () => {
  await using staging = await startWithData(1);
  await using production = await startWithData(3);
  const stranger = production.node('n3').endpoint;
  const add = await shell(staging, `kvctl cluster add n3=${stranger}`);
  expect(add.text).toMatch(/cannot join.*If it belongs to another cluster, leave it/s);
  for (const line of ['kvctl cluster remove n3', 'kvctl cluster replace n3 --with n1'])
    expect((await shell(staging, line)).text).not.toMatch(/no longer needed|data folder/);
});

test('the steps that shrink a cluster to one node say what they delete, and keep all keys', async () => {
  await using cluster = await startWithData(4);
  // Three steps follow: remove n4, remove the stopped n3, and give up n2 in a rescue.
  const [n1, n2, n3, n4] = ['n1', 'n2', 'n3', 'n4'].map((id) => cluster.node(id));
  if (!n1 || !n2 || !n3 || !n4) throw new Error('four nodes are needed');

  const removed = await shell(cluster, 'kvctl cluster remove n4');
  const id = adviceIn(removed.text, /(\w+) is no longer needed, and neither is its data folder/);
  await untilState([n4], 'removed');
  expect((await n4.status()).reason).toContain('its data folder can be deleted');
  await cluster.node(id).stop();
  rmSync(folderOf(cluster, id), { recursive: true });
  expect(await read(cluster)).toEqual(DATA);

  await n3.stop();
  const needless = await shell(cluster, 'kvctl cluster rescue --lost n3');
  const remove = adviceIn(needless.text, /Use `(kvctl cluster remove .*?)`/);
  expect((await shell(cluster, remove)).text).toContain('that reached only n3 are lost');
  expect(await read(cluster)).toEqual(DATA);

  await n2.stop();
  const status = await untilPrinted(cluster, 'kvctl cluster status', /cluster rescue/);
  const rescue = adviceIn(status, /`(kvctl cluster rescue .*?)`/);
  const preview = await shell(cluster, rescue);
  expect(preview.text).toContain('a rescue loses the writes');
  const confirmed = await shell(cluster, `${rescue} ${adviceIn(preview.text, /add (--yes)/)}`);
  expect(confirmed).toMatchObject({ code: 0 });
  expect(await read(cluster)).toEqual(DATA);

  // The folder of a node that was given up may hold the last copy of what the rescue lost.
  await n2.start();
  await untilState([n2], 'removed');
  const add = `kvctl cluster add n2=${n2.endpoint}`;
  const { reason } = await n2.status();
  for (const text of [reason, (await shell(cluster, add)).text])
    expect(text).toMatch(/only copy.*copy them elsewhere, empty its folder/is);
  await n2.stop();
  renameSync(folderOf(cluster, 'n2'), folderOf(cluster, 'elsewhere'));
  await n2.start({ seeds: n1.endpoint });
  expect(await shell(cluster, adviceIn(reason, /`(kvctl cluster add .*?)`/))).toMatchObject({
    code: 0,
  });
  expect(await read(cluster)).toEqual(DATA);
});

test('doctor says that a lower replication factor deletes copies, and the step keeps all keys', async () => {
  await using cluster = await startWithData(3);
  // A node may start with settings that differ from the cluster's only after a membership change.
  // Any change will do.
  expect(await shell(cluster, 'kvctl cluster zone n3 east')).toMatchObject({ code: 0 });
  await cluster.node().start({ replication: 2 });
  await cluster.ready();
  const { text } = await shell(cluster, 'kvctl doctor');
  const lower = adviceIn(
    text,
    /`(kvctl cluster replication \d)`, which deletes one copy of each key/,
  );
  expect(await shell(cluster, lower)).toMatchObject({ code: 0 });
  expect(await read(cluster)).toEqual(DATA);
});

test('a membership change that continues without an absent node keeps all keys, also after that node returns', async () => {
  await using cluster = await startWithData(4);
  await cluster.node('n3').stop();
  const remove = 'kvctl cluster remove n4';
  // This waits for n3, which is down.
  const waiting = shell(cluster, remove);
  const text = await untilPrinted(cluster, 'kvctl cluster changes', /--absent/);
  const option = adviceIn(text, /repeat the change with (--absent \w+)\. That may lose/);
  expect(await shell(cluster, `${remove} ${option}`)).toMatchObject({ code: 0 });
  await waiting;
  await cluster.node('n4').stop();
  await cluster.node('n3').start();
  await untilReady(cluster.nodes.slice(0, 3));
  expect(await read(cluster)).toEqual(DATA);
});
