// Staged commits on three real node processes (n1, n2, n3) and real LevelDB folders, with injected
// disk faults. Stages normally last milliseconds, so most tests patch the nodes to keep them
// (`keepStages`). Any later start of a node is without that patch, so the node then decides and
// releases its stages.

import { readdirSync, readFileSync, renameSync, statSync, writeFileSync } from 'node:fs';
import { constants } from 'node:os';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { STAGED_COMMITS_FEATURE } from '../../../src/core/transactions/stages/stage-body.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { loadStages } from '../../../src/replica/stages/stage-table.js';
import { stageKey } from '../../../src/replica/store/layout.js';
import { withoutHedging } from '../../features/transactions/interference.js';
import { createStream } from '../../sim/world/seed.js';
import { newestBlockOf, spoil } from '../../support/damaged-block.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { ROOT } from '../../support/paths.js';
import { connectTo, startOnFaultyDisks } from './on-faulty-disks.js';

type Cluster = Awaited<ReturnType<typeof startOnFaultyDisks>>;

const random = createStream(/* seed */ 1, 'stages');
const SMALL_VALUE_BYTES = 10;
const LARGE_VALUE_BYTES = 20_010;
/**
 * The values of `a` and `b`. The second is random and large, so that it fills most of the stage's
 * block on disk, and damage to that block hits a value.
 */
const VALUES = [SMALL_VALUE_BYTES, LARGE_VALUE_BYTES].map((length) =>
  Uint8Array.from({ length }, () => random.below(256)),
);

/**
 * A script that nodes preload, so that an acknowledged commit exists only as three stages: no
 * release is sent, and no round on a decision ever ends.
 */
const WITHOUT_DECISIONS = `
const folder = ${JSON.stringify(join(ROOT, 'dist/src/coordinator/'))};
const { StageReleases } = await import(folder + 'transactions/stages/stage-releases.js');
// Releases to the coordinator's own replica are off too, so every node keeps its stage.
StageReleases.prototype.add = StageReleases.prototype.send = () => {};
(await import(folder + 'transactions/decision-rounds.js')).DecisionRounds.prototype.choose = () => new Promise(() => {});
// On a slow machine, the coordinator's read of its own replica could become overdue, and the commit
// would then use intents instead of stages.
(await import(folder + 'peers/hedge-policy.js')).HedgePolicy.prototype.isOverdue = () => false;
`;

async function listStageKeys(folder: string): Promise<Uint8Array[]> {
  const store = await openLevelStore(folder);
  const stages = await loadStages(store, /* keyGroups */ false);
  await store.close();
  return stages.map(({ key }) => stageKey(key));
}

/** Restarts the nodes so that they neither decide nor release stages. */
async function keepStages(cluster: Cluster): Promise<void> {
  const { nodes } = cluster;
  for (const node of nodes)
    await eventually('the cluster has enabled staged commits', async () =>
      (await node.status()).upgrade.final.includes(STAGED_COMMITS_FEATURE),
    );
  const preload = join(cluster.folder, 'without-decisions.mjs');
  writeFileSync(preload, WITHOUT_DECISIONS);
  await Promise.all(nodes.map((node) => node.stop()));
  for (const node of nodes)
    node.launch(`export NODE_OPTIONS='--import "${preload}"'; ${node.script}`);
  await cluster.ready();
  // The SDK must not send a slow commit to a second coordinator as well.
  withoutHedging();
}

/** Commits `VALUES`, preferably through n1 (zone z1), and resolves to the request id. */
async function commitValues(cluster: Cluster): Promise<string> {
  await using kv = await connectTo(cluster);
  const { requestId } = await kv
    .with({ zone: 'z1' })
    .transaction()
    .put('a', VALUES[0] as Uint8Array)
    .put('b', VALUES[1] as Uint8Array)
    .commit();
  return requestId;
}

/** Cuts the power of all nodes after a commit, and returns the commit's request id. */
async function killWithStages(cluster: Cluster): Promise<string> {
  await keepStages(cluster);
  const requestId = await commitValues(cluster);
  await Promise.all(cluster.nodes.map((node) => node.stop('SIGKILL')));
  for (const disk of cluster.disks) {
    disk.losePower(random);
    expect(await listStageKeys(disk.folder)).toHaveLength(1);
  }
  return requestId;
}

/**
 * Checks that the commit has taken effect on all replicas, and that no stage is left. Stops the
 * nodes in order to read their folders.
 */
async function expectCommitted(cluster: Cluster, requestId: string): Promise<void> {
  await using kv = await connectTo(cluster);
  expect(await kv.outcome(requestId)).toMatchObject({ result: 'applied' });
  expect(await kv.count('', { consistency: 'ALL' })).toBe(2);
  expect(await kv.getMany(['a', 'b'], { consistency: 'ALL' })).toEqual(VALUES);
  // The status field `intents` counts all locked keys, including those of stages.
  for (const node of cluster.nodes)
    await eventually(
      'the stage is released',
      async () => (await node.status()).transactions?.intents === 0,
    );
  await Promise.all(cluster.nodes.map((node) => node.stop()));
  for (const { folder } of cluster.disks) expect(await listStageKeys(folder)).toEqual([]);
}

test('a commit that exists only as stages survives a power failure of all nodes', async () => {
  await using cluster = await startOnFaultyDisks(3);
  const requestId = await killWithStages(cluster);
  await cluster.restart();
  await expectCommitted(cluster, requestId);
});

test('a commit that exists only as stages survives if one log loses its end and another node starts late', async () => {
  await using cluster = await startOnFaultyDisks(3);
  await keepStages(cluster);
  const [{ folder }] = cluster.disks;
  // Find the current write-ahead log of n1, and note its size before the commit.
  const logs = readdirSync(folder).filter((name) => /^\d+\.log$/.test(name));
  const log = join(folder, logs.sort().at(-1) as string);
  const { size } = statSync(log);
  const requestId = await commitValues(cluster);
  await Promise.all(cluster.nodes.map((node) => node.stop('SIGKILL')));
  // n1 loses everything that it has logged since just before the commit.
  writeFileSync(log, readFileSync(log).fill(0, size));

  const [n1, n2] = [cluster.node('n1'), cluster.node('n2')];
  for (const node of [n1, n2]) node.launch();
  // Of these two, only n2 has the stage. Start n3 once n2 has had the chance to abort wrongly:
  // either its status says that it waits for n3 (`obstacle`), or n1 has logged its loss.
  await eventually('n2 waits for n3, or n1 knows of its loss', async () => {
    const status = await n2.status().catch(() => undefined);
    const isWaiting = status?.transactions?.obstacle.includes('bring back n3') === true;
    return isWaiting || n1.log.includes('replica.forgot');
  });
  await cluster.restart([cluster.node('n3')]);
  expect(n2.log, 'n3 must start within the 30 s that n2 waits').not.toContain('stage.given-up');
  await expectCommitted(cluster, requestId);
});

/** Renames the folders of n2 and n3. A running node that loses its folder becomes read-only. */
function makeN2AndN3ReadOnly({ disks }: Cluster): void {
  for (const { folder } of disks.slice(1)) renameSync(folder, `${folder}.moved`);
}

function keysOf(exported: string): string[] {
  const lines = exported.trimEnd().split('\n');
  return lines.map((line) => (JSON.parse(line) as { key: string }).key);
}

test('an export includes a commit even if two nodes become read-only right after it is acknowledged', async () => {
  await using cluster = await startOnFaultyDisks(3);
  await using kv = await connectTo(cluster);
  await kv.put('other', VALUES[0] as Uint8Array, { consistency: 'ALL' });
  await kv.transaction().put('a', Buffer.from('a')).put('b', Buffer.from('b')).commit();
  // The releases follow a moment after the acknowledgement, so n2 and n3 may still have the stage.
  makeN2AndN3ReadOnly(cluster);
  const exported = await kvctlOk(['export', '--endpoints', cluster.endpoints.join()]);
  expect(keysOf(exported)).toEqual(['a', 'b', 'other']);
});

test('with an undecided stage, a backup fails and advises an export, which fails and advises --salvage, which saves the other keys', async () => {
  await using cluster = await startOnFaultyDisks(3);
  await keepStages(cluster);
  await using kv = await connectTo(cluster);
  await kv.put('other', VALUES[0] as Uint8Array, { consistency: 'ALL' });
  await commitValues(cluster);
  makeN2AndN3ReadOnly(cluster);
  // Nobody can decide the stage now: n1 is down, and the others cannot store a decision.
  await cluster.node('n1').stop('SIGKILL');
  const toN2AndN3 = ['--endpoints', cluster.endpoints.slice(1).join()];
  const args = ['export', ...toN2AndN3];
  const failed = await kvctl(args);
  expect([failed.code === 0, failed.stdout]).toEqual([false, '']);
  expect(failed.stderr).toMatch(/^ {2}Try --salvage\. .*`kvctl doctor`\.$/m);
  const [salvaged, backup] = await Promise.all([
    kvctl([...args, '--salvage']),
    // `-` writes to stdout, and `--give-up` limits how long the backup keeps trying.
    kvctl(['backup', '-', '--give-up', '1s', ...toN2AndN3]),
  ]);
  expect([salvaged.code, keysOf(salvaged.stdout)]).toEqual([0, ['other']]);
  // The salvage warns that it may have saved old values for the two locked keys.
  expect(salvaged.stderr).toMatch(/locked 2 keys on n2, 2 keys on n3.*OLD values.*kvctl explain/);
  expect(backup.stderr).toMatch(/^error: .*kvctl export FILE/ms);
});

test('a node keeps its stage when it reopens its store after a failed sync', async () => {
  await using cluster = await startOnFaultyDisks(3);
  const requestId = await killWithStages(cluster);
  const node = cluster.node('n1');
  node.launch();
  await eventually('n1 answers', () =>
    node.status().then(
      () => true,
      () => false,
    ),
  );
  // Fail the next sync of n1's log. n1 cannot release its stage before the other nodes start.
  cluster.disks[0].set({ kind: 'sync-once', files: '.log', value: constants.errno.EIO });
  await cluster.restart(cluster.nodes.slice(1));
  await eventually('n1 has reopened its store', () => node.log.includes('disk.recovered'));
  await expectCommitted(cluster, requestId);
});

// A node can correct one wrong byte in a block on disk. With more, it needs a rebuild.
test.each([
  { bytes: 1, logged: 'corrected without loss' },
  { bytes: 64, logged: 'the node is rebuilt from the others' },
])(
  'a node with $bytes wrong bytes in a stage starts, logs $logged, and keeps the commit',
  async ({ bytes, logged }) => {
    await using cluster = await startOnFaultyDisks(3);
    const requestId = await killWithStages(cluster);
    const [{ folder }] = cluster.disks;
    const [key] = await listStageKeys(folder);
    const { path, block } = await newestBlockOf(folder, key as Uint8Array);
    spoil(path, block, bytes);
    await cluster.restart();
    expect(cluster.node('n1').log).toContain(logged);
    await expectCommitted(cluster, requestId);
  },
);
