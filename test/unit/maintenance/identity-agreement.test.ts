// The cluster identity, with real nodes in virtual time. `misroute(from, to, cluster)` makes the
// node `from` reach the member `to` of the given cluster instead of its own.
//
// A cluster that is created `beside` another shares its network, name and node ids.
// `diskOf(id).restore()` empties a disk, and `held` reads a key from one node alone.

import { describe, expect, test } from 'vitest';
import { CLUSTER_KEY } from '../../../src/replica/store/meta.js';
import type { SimDisk } from '../../sim/world/disk.js';
import { ScriptedCluster } from '../../sim/world/scripted-cluster.js';
import { textOf } from '../../sim/world/sorted-entries.js';

const SECOND = 1_000;
const MINUTE = 60 * SECOND;

function identityOf(cluster: ScriptedCluster, id: string): string {
  return cluster.node(id).buildWelcome().clusterIdentity ?? '';
}

function identities(cluster: ScriptedCluster, ids = cluster.ids): string[] {
  return [...new Set(ids.map((id) => identityOf(cluster, id)))];
}

async function startCluster(
  size: number,
  beside?: ScriptedCluster,
  replication = 3,
): Promise<ScriptedCluster> {
  const cluster = new ScriptedCluster(size, replication, beside);
  for (const id of cluster.ids) await cluster.start(id);
  await cluster.untilServing(cluster.ids, 2 * SECOND);
  await expectAgreement(cluster);
  return cluster;
}

/** Waits until the nodes know the cluster identity, checks that they agree, and returns it. */
async function expectAgreement(cluster: ScriptedCluster, ids = cluster.ids): Promise<string> {
  const isKnown = () => ids.every((id) => identityOf(cluster, id) !== '');
  await cluster.until(isKnown, 5 * SECOND);
  const [identity = '', ...others] = identities(cluster, ids);
  expect(others).toEqual([]);
  expect(identity).toMatch(/^[0-9a-f]{32}$/);
  return identity;
}

/** Removes the identity from a folder, as if a release without identities had written it. */
function removeIdentity(disk: SimDisk): void {
  const entries = disk.backup();
  entries.delete(textOf(CLUSTER_KEY));
  disk.restore(entries);
}

/** Checks that both clusters serve, and that each still has its own value on all nodes. */
async function expectSeparate(a: ScriptedCluster, b: ScriptedCluster): Promise<void> {
  for (const [cluster, value] of [
    [a, 'of a'],
    [b, 'of b'],
  ] as const) {
    expect(cluster.serves(...cluster.ids)).toBe(true);
    for (const id of cluster.ids) expect(await cluster.held(id, 'k')).toBe(value);
  }
}

async function twoClusters(): Promise<[ScriptedCluster, ScriptedCluster]> {
  const a = await startCluster(3);
  const b = await startCluster(3, a);
  expect(await a.put('n1', 'k', 'of a')).toBe('stored');
  expect(await b.put('n1', 'k', 'of b')).toBe('stored');
  await a.advance(3 * SECOND);
  expect(identityOf(a, 'n1')).not.toBe(identityOf(b, 'n1'));
  return [a, b];
}

describe('the members of a cluster', () => {
  test.each([
    [1, 3],
    [2, 3],
    [3, 3],
    [4, 3],
    [5, 5],
    [3, 1],
  ])(
    'agree on one identity at the first start of %i nodes with %i replicas',
    async (size, replication) => {
      const cluster = await startCluster(size, undefined, replication);
      const identity = identityOf(cluster, 'n1');
      for (const id of cluster.ids) await cluster.stop(id);
      for (const id of cluster.ids) await cluster.start(id);
      expect(identities(cluster)).toEqual([identity]);
    },
  );

  test('agree without a Node.js warning about listeners, even if there are many', async () => {
    const warned: string[] = [];
    const onWarning = ({ message }: Error): void => void warned.push(message);
    process.on('warning', onWarning);
    // Node.js warns once an event has more than ten listeners.
    await startCluster(16);
    await new Promise(setImmediate);
    process.off('warning', onWarning);
    expect(warned).toEqual([]);
  });

  test('tell the identity to a member that lost its disk', async () => {
    const cluster = await startCluster(3);
    const identity = identityOf(cluster, 'n1');
    await cluster.stop('n3');
    cluster.diskOf('n3').restore();
    await cluster.start('n3');
    await cluster.untilServing(['n3'], 5 * SECOND);
    expect(identities(cluster)).toEqual([identity]);
  });

  test('tell the identity to an emptied member that an operator trusts, while another member is down', async () => {
    const cluster = await startCluster(3);
    const identity = identityOf(cluster, 'n1');
    await cluster.stop('n2');
    await cluster.stop('n3');
    cluster.diskOf('n3').restore();
    await cluster.start('n3', /* trustFolder */ true);
    await cluster.advance(3 * SECOND);
    expect(identityOf(cluster, 'n3')).toBe(identity);
    expect(await cluster.put('n1', 'k', 'v')).toBe('stored');
  });

  test('agree on one identity after an upgrade, even if one member is down', async () => {
    const cluster = await startCluster(3);
    for (const id of cluster.ids) await cluster.stop(id);
    for (const id of cluster.ids) removeIdentity(cluster.diskOf(id));
    await cluster.start('n1');
    await cluster.start('n2');
    await cluster.untilServing(['n1', 'n2'], 5 * SECOND);
    const identity = await expectAgreement(cluster, ['n1', 'n2']);
    await cluster.stop('n2');
    await cluster.start('n3');
    await cluster.untilServing(['n3'], 5 * SECOND);
    expect(await expectAgreement(cluster, ['n1', 'n3'])).toBe(identity);
  });

  test('agree although one of them lost its disk before', async () => {
    const cluster = await startCluster(3);
    for (const id of cluster.ids) await cluster.stop(id);
    for (const id of cluster.ids) removeIdentity(cluster.diskOf(id));
    cluster.diskOf('n1').restore();
    for (const id of cluster.ids) await cluster.start(id);
    await cluster.untilServing(cluster.ids, 10 * SECOND);
    await expectAgreement(cluster);
  });
});

describe('two clusters of the same name and ids', () => {
  test('stay separate if a node of one restarts with addresses of the other', async () => {
    const [a, b] = await twoClusters();
    await b.stop('n3');
    for (const id of ['n1', 'n2']) b.misroute('n3', id, a);
    await b.start('n3');
    await a.advance(MINUTE);
    await expectSeparate(a, b);
    for (const id of ['n1', 'n2']) b.misroute('n3', id, b);
    await b.stop('n3');
    await b.start('n3');
    await b.untilServing(['n3'], 2 * SECOND);
    expect(await b.get('n3', 'k')).toBe('of b');
  });

  test('stay separate if both are upgraded at once with mixed-up addresses', async () => {
    const [a, b] = await twoClusters();
    for (const cluster of [a, b]) {
      for (const id of cluster.ids) await cluster.stop(id);
      for (const id of cluster.ids) removeIdentity(cluster.diskOf(id));
    }
    b.misroute('n3', 'n2', a);
    for (const id of ['n3', 'n1', 'n2']) {
      await b.start(id);
      await a.start(id);
    }
    await a.advance(MINUTE);
    await expectSeparate(a, b);
    expect(await expectAgreement(a)).not.toBe(await expectAgreement(b));
  });

  test('stay separate if both start for the first time with mixed-up addresses', async () => {
    const a = new ScriptedCluster(3);
    const b = new ScriptedCluster(3, /* replication */ 3, /* beside */ a);
    b.misroute('n3', 'n2', a);
    for (const id of ['n1', 'n2']) await a.start(id);
    for (const id of b.ids) await b.start(id);
    await a.advance(MINUTE);
    expect(b.servingState('n3')).toMatch(/^waiting: it needs n2 to /);
    await a.start('n3');
    await a.untilServing(a.ids, 2 * SECOND);
    await b.stop('n3');
    b.misroute('n3', 'n2', b);
    await b.start('n3');
    await b.untilServing(b.ids, 2 * SECOND);
    expect(await expectAgreement(a)).not.toBe(await expectAgreement(b));
  });

  test('stay separate if a node that lost its disk has a wrong address, and the node of the same name is down', async () => {
    const [a, b] = await twoClusters();
    await a.stop('n3');
    await b.stop('n3');
    b.diskOf('n3').restore();
    b.misroute('n3', 'n2', a);
    await b.start('n3');
    await a.advance(MINUTE);
    expect(b.servingState('n3')).toMatch(/: n. and n. belong to different clusters/);
    await a.start('n3');
    await a.untilServing(['n3'], 5 * SECOND);
    await b.stop('n3');
    b.misroute('n3', 'n2', b);
    await b.start('n3');
    await b.untilServing(['n3'], 5 * SECOND);
    await expectSeparate(a, b);
  });
});

describe('a second process with the name of a member', () => {
  test('is refused, and the member continues, also after a restart', async () => {
    const cluster = await startCluster(3);
    const incarnation = Buffer.from(cluster.node('n1').replica.incarnation).toString('hex');
    // A second n1 with an empty disk, and the right addresses of the others.
    const twin = new ScriptedCluster(3, /* replication */ 3, /* beside */ cluster);
    for (const id of ['n2', 'n3']) twin.misroute('n1', id, cluster);
    await twin.start('n1');
    await cluster.advance(MINUTE);
    expect(twin.servingState('n1')).toMatch(
      /^waiting: n. refuses it: n1 is already serving at n1:1/,
    );
    await cluster.stop('n1');
    await cluster.advance(5 * SECOND);
    await cluster.start('n1');
    await cluster.untilServing(['n1'], 2 * SECOND);
    expect(Buffer.from(cluster.node('n1').replica.incarnation).toString('hex')).toBe(incarnation);
    expect(twin.serves('n1')).toBe(false);
  });
});
