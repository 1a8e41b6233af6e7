// The log events, metrics and commands by which recovery.md lets an operator follow a recovery.
//
// The nodes run in this process, on real data folders. `cluster.node()` is n1, and its `start`
// restarts it if it is running. `untilPrinted` repeats a command until its output matches.

import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { formatNodeMetrics } from '../../../cli/commands/serve/metrics.js';
import { KvError } from '../../../src/core/errors.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { restartAfterDamage } from '../../../src/node/restart.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { newestBlockOf, spoil } from '../../support/damaged-block.js';
import { eventually } from '../../support/eventually.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { read, shell, untilPrinted, write } from '../advice/operator.js';

const DATA = Object.fromEntries(Array.from({ length: 12 }, (_, i) => [`key/${i}`, `value ${i}`]));

async function startWithData(size: number): Promise<InProcessCluster> {
  // Without a grace period, nodes stop at once.
  const cluster = await InProcessCluster.start(size, { flags: { 'grace-ms': 0 } });
  await write(cluster, DATA);
  return cluster;
}

interface Logged {
  readonly node: string;
  readonly event: string;
  readonly key?: string;
  readonly latest?: readonly string[];
}

function loggedByN1({ log }: InProcessCluster, events: RegExp): Logged[] {
  return log
    .map((line) => JSON.parse(line) as Logged)
    .filter(({ node, event }) => node === 'n1' && events.test(event));
}

test('a node with a new disk logs its loss, each source of its rebuild and its return, and ends up equal to the others', async () => {
  await using cluster = await startWithData(3);
  await cluster.node().stop();
  rmSync(join(cluster.folder, 'n1'), { recursive: true });
  cluster.log.length = 0;
  await cluster.node().start();
  await cluster.ready();
  expect(
    loggedByN1(cluster, /^replica\.(forgot|rebuilt|serving)$/).map(({ event }) => event),
  ).toEqual(['replica.forgot', 'replica.rebuilt', 'replica.rebuilt', 'replica.serving']);
  await untilPrinted(cluster, 'kvctl verify', /^All replicas of all keys are equal/);
});

test('damaged records are counted, logged and explained, and so is the loss of each', async () => {
  await using cluster = await startWithData(2);
  const node = cluster.node();
  await node.stop();
  const store = await openLevelStore(join(cluster.folder, 'n1'));
  const batch = store.batch();
  // Overwrite every record with bytes that fail the checksum.
  for (const key of Object.keys(DATA)) batch.put(recordKey(Buffer.from(key)), Buffer.alloc(60, 1));
  await batch.commit({ sync: true });
  await store.close();
  await node.start();
  await untilPrinted(cluster, 'kvctl verify --deep', /n1 has 12 damaged records/);

  expect(formatNodeMetrics(await node.status())).toMatch(/^quorate_corrupt_keys\S* 12$/m);
  expect((await shell(cluster, 'kvctl cluster status')).text).toContain(
    'n1 has damaged records for 12 keys',
  );
  expect((await shell(cluster, 'kvctl explain key/3')).text).toMatch(/^n2 +yes +found/m);
  // One log line lists at most ten of the twelve keys.
  await eventually('it logs ten keys', () =>
    loggedByN1(cluster, /^record\.unreadable$/).some(({ latest }) => latest?.length === 10),
  );

  await untilPrinted(cluster, 'kvctl repair --node n1 --accept-loss', /discarded \d+ damaged/);
  const givenUp = loggedByN1(cluster, /^record\.given-up$/).map(({ key }) => key);
  expect(new Set(givenUp)).toEqual(new Set(Object.keys(DATA)));
  expect(await read(cluster)).toEqual(DATA);
});

test('a node that cannot restart after damage says why it is waiting, and tries again', async () => {
  await using cluster = await startWithData(1);
  // The cluster only supplies a real status for a fake node, which cannot start while `isFull`.
  const report = await cluster.node().status();
  let reportDamage: ((reason: string) => void) | undefined;
  let isFull = false;
  const node = await restartAfterDamage(silentLog, async (onDamage) => {
    if (isFull) throw new KvError('STORE_FAILED', 'no space', { advice: 'Free some space.' });
    reportDamage = onDamage;
    return { status: async () => report, stop: async () => {} };
  });
  isFull = true;
  reportDamage?.('a bad block');
  await expect
    .poll(() => node.status())
    .toMatchObject({ state: 'waiting', reason: expect.stringContaining('Free some space') });
  isFull = false;
  await expect.poll(() => node.status()).toMatchObject({ state: 'serving' });
  await node.stop();
});

test('verify --deep finds a damaged table under a running node, which corrects it', async () => {
  await using cluster = await startWithData(1);
  // Restart the node, because opening the store turns LevelDB's log into a table file.
  await cluster.node().start();
  await untilPrinted(cluster, 'kvctl verify --deep', /equal/);
  const { path, block } = await newestBlockOf(
    join(cluster.folder, 'n1'),
    recordKey(Buffer.from('key/3')),
  );
  // Changes one byte of the block on disk, which a node can correct.
  spoil(path, block);
  await shell(cluster, 'kvctl verify --deep');
  await eventually('it is corrected', () => loggedByN1(cluster, /^disk\.corrected$/).length > 0);
  await cluster.ready();
  expect(await read(cluster)).toEqual(DATA);
});
