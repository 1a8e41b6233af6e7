// When empty folders may become a cluster. The nodes are real, and run in virtual time.
// `diskOf(id).restore()` without a backup empties a node's disk.

import { expect, test } from 'vitest';
import { RESTART_WAIT_MS } from '../../../src/core/maintenance-timing.js';
import { ScriptedCluster } from '../../sim/world/scripted-cluster.js';

const SECOND = 1_000;
/** Long enough for nodes to connect and introduce themselves. */
const SETTLE_MS = 3 * SECOND;
const AWAITS_INIT = /^waiting: its data folder is empty.*volumes are mounted.*kvctl cluster init/;

async function startEmpty(size: number, replication = 3): Promise<ScriptedCluster> {
  const cluster = new ScriptedCluster(size, replication);
  cluster.initializesItself = false;
  for (const id of cluster.ids) await cluster.start(id);
  await cluster.advance(SETTLE_MS);
  return cluster;
}

async function startWithData(size: number, replication = 3): Promise<ScriptedCluster> {
  const cluster = await startEmpty(size, replication);
  expect(await cluster.initialize('n1')).toBe('created');
  await cluster.untilServing(cluster.ids, 2 * SECOND);
  expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
  await cluster.advance(SETTLE_MS);
  return cluster;
}

/** Stops all nodes, and empties the disks of `ids`. Returns the function that mounts them again. */
async function loseVolumes(cluster: ScriptedCluster, ids = cluster.ids) {
  for (const id of cluster.ids) await cluster.stop(id);
  const volumes = ids.map((id) => [cluster.diskOf(id), cluster.diskOf(id).backup()] as const);
  for (const [disk] of volumes) disk.restore();
  return () => volumes.forEach(([disk, entries]) => disk.restore(entries));
}

const LAYOUTS = [
  [1, 1],
  [3, 1],
  [3, 3],
  [4, 3],
] as const;

test.each(LAYOUTS)('%i new nodes with %i replicas wait for one init', async (size, replication) => {
  const cluster = await startEmpty(size, replication);
  for (const id of cluster.ids) expect(cluster.servingState(id)).toMatch(AWAITS_INIT);
  expect(await cluster.put('n1', 'k', 'v')).toMatch(/^(?:NO_QUORUM|UNAVAILABLE)$/);
  expect(await cluster.initialize('n1')).toBe('created');
  await cluster.untilServing(cluster.ids, 2 * SECOND);
  expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
  for (const id of cluster.ids)
    expect(await cluster.initialize(id)).toMatch(/^REFUSED: the cluster already exists/);
  expect(await cluster.get('n1', 'k')).toBe('v');
});

test.each(LAYOUTS)(
  '%i nodes with %i replicas that all lose their volumes serve nothing until they are back',
  async (size, replication) => {
    const cluster = await startWithData(size, replication);
    const mount = await loseVolumes(cluster);
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.advance(RESTART_WAIT_MS + SETTLE_MS);
    for (const id of cluster.ids) expect(cluster.servingState(id)).toMatch(AWAITS_INIT);
    expect(await cluster.get('n1', 'k')).toMatch(/^(?:NO_QUORUM|UNAVAILABLE)$/);

    for (const id of cluster.ids) await cluster.stop(id);
    mount();
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.untilServing(cluster.ids, 5 * SECOND);
    await cluster.advance(SECOND);
    expect(await cluster.get('n1', 'k')).toBe('v');
  },
);

test('volumes that return one at a time, beside nodes that still wait, lose nothing', async () => {
  const cluster = await startWithData(3);
  for (const id of cluster.ids) await cluster.stop(id);
  const volumes = new Map(cluster.ids.map((id) => [id, cluster.diskOf(id).backup()]));
  for (const id of cluster.ids) cluster.diskOf(id).restore();
  for (const id of cluster.ids) await cluster.start(id);
  for (const [id, volume] of volumes) {
    await cluster.advance(SETTLE_MS);
    await cluster.stop(id);
    cluster.diskOf(id).restore(volume);
    await cluster.start(id);
  }
  await cluster.untilServing(cluster.ids, 5 * SECOND);
  await cluster.advance(SECOND);
  expect(await cluster.get('n1', 'k')).toBe('v');
});

test.each([
  [3, 1],
  [3, 3],
  [5, 5],
])(
  'init creates no second cluster beside the last of %i nodes with %i replicas, whether or not it runs',
  async (size, replication) => {
    const cluster = await startWithData(size, replication);
    const [last = '', ...emptied] = cluster.ids.toReversed();
    const { id: identity } = cluster.node(last).replica.clusterIdentity;
    await loseVolumes(cluster, emptied);
    for (const id of emptied) await cluster.start(id);
    await cluster.advance(SETTLE_MS);
    expect(await cluster.initialize('n1')).toBe(`UNAVAILABLE: n1 is not connected to ${last}`);
    await cluster.advance(SETTLE_MS);
    for (const id of emptied) expect(cluster.servingState(id)).toMatch(AWAITS_INIT);

    await cluster.start(last);
    await cluster.advance(SETTLE_MS);
    expect(await cluster.initialize('n1')).toMatch(/^REFUSED/);
    expect(cluster.node('n1').replica.clusterIdentity.id).toBe(identity);
  },
);

test('a member that was empty earlier does not count once it has stopped', async () => {
  const cluster = await startEmpty(3);
  await cluster.stop('n3');
  expect(await cluster.initialize('n1')).toBe('UNAVAILABLE: n1 is not connected to n3');
});

test('a member that is being rebuilt does not let empty nodes create a cluster', async () => {
  const cluster = await startEmpty(5, /* replication */ 5);
  await cluster.stop('n5');
  cluster.diskOf('n5').restore(cluster.diskOf('n5').backup(), 'damaged');
  await cluster.start('n5');
  await cluster.advance(SETTLE_MS);
  expect(cluster.servingState('n1')).toMatch(/^waiting: .*exists \(n5 belongs to it\)/);
  expect(await cluster.initialize('n1')).toMatch(/^REFUSED/);
});

test('the others join a node that restarts right after it was initialized', async () => {
  const cluster = await startEmpty(3);
  expect(await cluster.initialize('n1')).toBe('created');
  for (const id of cluster.ids) await cluster.stop(id);
  for (const id of cluster.ids) await cluster.start(id);
  await cluster.untilServing(cluster.ids, 5 * SECOND);
  await cluster.advance(SECOND);
  expect(await cluster.put('n2', 'k', 'v')).toBe('stored');
});

test('if the initialized node loses its disk before the others join, its advice ends the wait', async () => {
  const cluster = await startEmpty(3);
  cluster
    .node('n1')
    .init.initialize(cluster.deadlineMs)
    .catch(() => {});
  await cluster.until(() => cluster.serves('n1'), SECOND);
  await cluster.stop('n1');
  cluster.diskOf('n1').restore();
  await cluster.start('n1');
  await cluster.advance(SETTLE_MS);
  // n2 and n3 are running, so the advice must not be conditional on their staying down.
  expect(cluster.servingState('n1')).toMatch(/If the data of n2, n3 will never .* --trust-folder/);
  await cluster.stop('n1');
  await cluster.start('n1', /* trustFolder */ true);
  await cluster.untilServing(cluster.ids, 5 * SECOND);
});

test('two calls at once create one cluster', async () => {
  const cluster = await startEmpty(3);
  const calls = ['n1', 'n3'].map((id) => cluster.node(id).init.initialize(cluster.deadlineMs));
  await cluster.advance(5 * SECOND);
  await Promise.all(calls);
  const identities = cluster.ids.map((id) => cluster.node(id).replica.clusterIdentity.id);
  expect([...new Set(identities)]).toEqual([expect.stringMatching(/^[\da-f]{32}$/)]);
});

test('a call that times out leaves no permission behind', async () => {
  const cluster = await startEmpty(3);
  const { init } = cluster.node('n1');
  // The call is accepted, but n1 cannot have its incarnation recorded.
  for (const id of ['n2', 'n3']) cluster.cut('n1', id);
  const failure = init.initialize(cluster.deadlineMs).catch((error: unknown) => error);
  await cluster.advance(70 * SECOND);
  expect(await failure).toMatchObject({ code: 'UNAVAILABLE', outcome: 'unknown' });
  expect(cluster.servingState('n1')).toMatch(AWAITS_INIT);
});
