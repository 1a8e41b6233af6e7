import { writeFileSync } from 'node:fs';
import { constants } from 'node:os';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { STAGED_COMMITS } from '../../../src/core/transactions/stage.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { loadStages } from '../../../src/replica/stages/stages.js';
import { stageKey } from '../../../src/replica/store/layout.js';
import { withoutHedging } from '../../features/transactions/interference.js';
import { createStream } from '../../sim/world/seed.js';
import { newestBlockOf, spoil } from '../../support/damaged-block.js';
import { eventually } from '../../support/eventually.js';
import { ROOT } from '../../support/paths.js';
import { connectTo, startOnFaultyDisks } from './on-faulty-disks.js';

type Cluster = Awaited<ReturnType<typeof startOnFaultyDisks>>;

const stream = createStream(1, 'stages');
/** Incompressible, and most of the stage's block, so that damage hits a value. */
const VALUES = [0, 1].map((size) =>
  Uint8Array.from({ length: 10 + size * 20_000 }, () => stream.below(256)),
);

/** Preloaded into nodes, so that an acknowledged commit exists only as three stages. */
const WITHOUT_DECISIONS = `
const folder = ${JSON.stringify(join(ROOT, 'dist/src/coordinator/transactions/'))};
(await import(folder + 'stage-releases.js')).StageReleases.prototype.send = () => {};
(await import(folder + 'decisions.js')).Decisions.prototype.choose = () => new Promise(() => {});
// On a slow machine, an overdue local read would make the commit use intents.
(await import(folder + '../hedge-policy.js')).HedgePolicy.prototype.isLate = () => false;
`;

async function listStageKeys(folder: string): Promise<Uint8Array[]> {
  const store = await openLevelStore(folder);
  const stages = await loadStages(store);
  await store.close();
  return stages.map(({ key }) => stageKey(key));
}

/** Cuts the power of all nodes after a commit, and returns the commit's request id. */
async function killWithStages(cluster: Cluster): Promise<string> {
  const { nodes, disks } = cluster;
  for (const node of nodes)
    await eventually(
      'stages are finalized',
      async () => (await node.status()).upgrade?.final.includes(STAGED_COMMITS) === true,
    );
  const preload = join(cluster.folder, 'without-decisions.mjs');
  writeFileSync(preload, WITHOUT_DECISIONS);
  await Promise.all(nodes.map((node) => node.stop()));
  for (const node of nodes)
    node.launch(`export NODE_OPTIONS='--import "${preload}"'; ${node.script}`);
  await cluster.ready();
  withoutHedging();
  await using kv = await connectTo(cluster);
  const { requestId } = await kv
    .transaction()
    .put('a', VALUES[0] as Uint8Array)
    .put('b', VALUES[1] as Uint8Array)
    .commit();
  await Promise.all(nodes.map((node) => node.stop('SIGKILL')));
  for (const disk of disks) {
    disk.losePower(stream);
    expect(await listStageKeys(disk.folder)).toHaveLength(1);
  }
  return requestId;
}

async function expectCommitted(cluster: Cluster, requestId: string): Promise<void> {
  await using kv = await connectTo(cluster);
  expect(await kv.outcome(requestId)).toMatchObject({ result: 'applied' });
  expect(await kv.count('', { consistency: 'ALL' })).toBe(2);
  expect(await kv.getMany(['a', 'b'], { consistency: 'ALL' })).toEqual(VALUES);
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

test('a node keeps its stage when it reopens its store after a failed sync', async () => {
  await using cluster = await startOnFaultyDisks(3);
  const requestId = await killWithStages(cluster);
  const node = cluster.node();
  node.launch();
  await eventually('n1 answers', () =>
    node.status().then(
      () => true,
      () => false,
    ),
  );
  cluster.disks[0].set({ kind: 'sync-once', files: '.log', value: constants.errno.EIO });
  await cluster.restart(cluster.nodes.slice(1));
  await eventually('n1 has reopened its store', () => node.log.includes('disk.recovered'));
  await expectCommitted(cluster, requestId);
});

test.each([
  { bytes: 1, logged: 'corrected without loss' },
  { bytes: 64, logged: 'the node is rebuilt from the others' },
])('with $bytes wrong bytes in a stage, a node starts: $logged', async ({ bytes, logged }) => {
  await using cluster = await startOnFaultyDisks(3);
  const requestId = await killWithStages(cluster);
  const [{ folder }] = cluster.disks;
  const [key] = await listStageKeys(folder);
  const { path, block } = await newestBlockOf(folder, key as Uint8Array);
  spoil(path, block, bytes);
  await cluster.restart();
  expect(cluster.node().log).toContain(logged);
  await expectCommitted(cluster, requestId);
});
