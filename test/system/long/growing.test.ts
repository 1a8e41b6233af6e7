// Tests membership changes through kvctl, on real nodes.
//
// In the output of `kvctlOn`, the exit code 0 means success, 2 wrong usage or a missing
// confirmation, 4 a conflict, and 5 that nodes are unavailable. `cluster abort` also serves to wait
// until a new cluster accepts membership commands.

import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { expect, onTestFinished, test } from 'vitest';
import type * as sdk from '../../../src/index.js';
import { builtLatest, kvctlOf } from '../../released/checkout.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, KVCTL } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess, ProcessCluster } from '../../support/process-cluster.js';

/** Returns the exit code, then the notes of kvctl, then its result. */
async function kvctlOn({ endpoint }: NodeProcess, line: string): Promise<string> {
  const { code, stdout, stderr } = await kvctl(`${line} --endpoints ${endpoint}`);
  return `${code}: ${stderr}${stdout}`;
}

async function startJoiningNode(
  id: string,
  { folder, endpoints }: ProcessCluster,
): Promise<NodeProcess> {
  const endpoint = `127.0.0.1:${(await freePorts(1)).join()}`;
  const own = ['--node', id, '--listen', endpoint, '--data', join(folder, id)];
  const node = new NodeProcess(id, endpoint, [...own, '--seeds', endpoints.join()]);
  onTestFinished(async () => void (await node.stop('SIGKILL')));
  node.launch();
  await eventually(`${id} has met a member`, () => node.log.includes('peer.connected'));
  return node;
}

function untilKvctlPrints(node: NodeProcess, line: string, text: string): Promise<void> {
  return eventually(`${line}: ${text}`, async () => (await kvctlOn(node, line)).includes(text));
}

test('a cluster of the latest release moves to a new node, and a client of that release follows', async () => {
  const earlier = builtLatest();
  await using cluster = await ProcessCluster.start(2, [], kvctlOf(earlier));
  const [n1, n2] = [cluster.node('n1'), cluster.node('n2')];
  const { connect } = (await import(
    pathToFileURL(join(earlier, 'dist/src/index.js')).href
  )) as typeof sdk;
  const kv = await connect({ endpoints: cluster.endpoints });
  onTestFinished(() => kv.close());
  for (const node of [n1, n2]) {
    await kv.put('key', 'value');
    await node.stop();
    node.program = KVCTL;
    node.launch();
    await cluster.ready();
  }
  await untilKvctlPrints(n1, 'cluster finalize', 'already finalized');
  await startJoiningNode('n3', cluster);
  expect(await kvctlOn(n1, 'cluster remove n2')).toMatch(/^0: /);
  expect(await kvctlOn(n1, 'cluster replace n1 --with n3')).toContain('Members: n3;');
  expect(await kv.get('key')).toBe('value');
});

test('an operator aborts a change, replaces a dead node, and rescues the last one', async () => {
  await using cluster = await ProcessCluster.start(3);
  const [n1, n2, n3] = [cluster.node('n1'), cluster.node('n2'), cluster.node('n3')];
  const n4 = await startJoiningNode('n4', cluster);
  await kvctlOn(n1, 'put key value --consistency ALL');
  await untilKvctlPrints(n1, 'cluster abort', 'There is nothing to change');

  expect(await kvctlOn(n1, 'cluster replace n2 --with n4 --dead')).toMatch(/^4: .*n2 is not down/);
  await n2.stop('SIGKILL');
  const waiting = kvctlOn(n1, 'cluster replace n2 --with n4');
  await untilKvctlPrints(n1, 'cluster changes', '--absent n2');
  expect(await kvctlOn(n1, 'cluster zone n1 b')).toMatch(/^4: .*another change is in progress/);
  expect(await kvctlOn(n1, 'doctor')).toContain('change is in progress: n4 joins');
  expect(await kvctlOn(n1, `backup ${join(cluster.folder, 'backup')}`)).toMatch(/^0: /);
  expect(await kvctlOn(n1, 'cluster abort')).toContain('canceled. Members: n1, n2, n3;');
  expect(await waiting).toMatch(/^4: .*the change was aborted/s);
  expect(await kvctlOn(n1, 'cluster replace n2 --with n4 --dead')).toContain(
    'Members: n1, n3, n4;',
  );
  expect(await kvctlOn(n1, 'cluster replace n2 --with n4 --dead')).toMatch(
    /^0: .*nothing to change/s,
  );

  await n3.stop('SIGKILL');
  rmSync(join(cluster.folder, 'n3'), { recursive: true });
  n3.launch();
  await untilKvctlPrints(n1, 'get key --consistency ALL', '0: value');

  for (const node of [n1, n4]) await node.stop('SIGKILL');
  expect(await kvctlOn(n3, 'cluster remove n1 --dead')).toMatch(/^5: .*no answer from n1, n4/);
  expect(await kvctlOn(n3, 'cluster rescue --lost n1,n4')).toMatch(/^2: .*all partitions/s);
  expect(await kvctlOn(n3, 'cluster rescue --lost n1,n4 --yes')).toContain('Members: n3;');
  expect(await kvctlOn(n3, 'get key')).toBe('0: value');
});

test('nodes that a rescue has removed accept no writes, also after they restart among themselves', async () => {
  await using cluster = await ProcessCluster.start(5);
  const [n1, n3] = [cluster.node('n1'), cluster.node('n3')];
  const lost = cluster.nodes.slice(2);
  await untilKvctlPrints(n1, 'cluster abort', 'There is nothing to change');
  for (const node of lost) await node.stop('SIGKILL');
  const rescue = 'cluster rescue --lost n3,n4,n5';
  expect(await kvctlOn(n1, rescue)).toMatch(/About \d+ % of all keys.*restore --missing/s);
  expect(await kvctlOn(n1, `${rescue} --yes`)).toContain('Members: n1, n2;');
  const launchUntilRemoved = async (nodes: readonly NodeProcess[]): Promise<void> => {
    for (const node of cluster.nodes) node.log = '';
    for (const node of nodes) node.launch();
    for (const node of nodes) {
      await eventually(`${node.id} is out`, () => node.log.includes('empty its folder'));
      await eventually(`${node.id} listens`, () => node.log.includes('node.started'));
    }
  };
  await launchUntilRemoved([n3]);
  // At their first start, n4 and n5 can learn of their removal only from n3. At the second, they
  // must find it in their folders.
  for (const nodes of [lost, lost.slice(1)]) {
    for (const node of cluster.nodes) await node.stop('SIGKILL');
    await launchUntilRemoved(nodes);
    expect(await kvctlOn(cluster.node('n4'), 'put k v --consistency ONE')).toMatch(/^5: /);
  }
});

test('a new node logs the name of the cluster that its seeds belong to', async () => {
  await using cluster = await ProcessCluster.start(1, ['--cluster', 'shop']);
  const n2 = await startJoiningNode('n2', cluster);
  await eventually('n2 has started', () => n2.log.includes('node.started'));
  expect(n2.log).toContain('serves cluster shop');
});

test('kvctl warns of a change whose zones or replication factor would not have the expected effect', async () => {
  await using cluster = await ProcessCluster.start(1);
  const n1 = cluster.node('n1');
  await startJoiningNode('n2', cluster);
  await untilKvctlPrints(n1, 'cluster zone n1 east', 'Members: n1;');
  expect(await kvctlOn(n1, 'cluster add n2 --dry-run')).toContain('new zone "default" beside east');
  const zoned = await kvctlOn(n1, 'cluster add n2/west --dry-run');
  expect(zoned).toMatch(/^0: Before -> after.*only 2 replicas.*This was a dry run/s);
  expect(zoned).not.toContain('default');
  expect(await kvctlOn(n1, 'cluster add n1 --zone west')).toContain('stays in zone east');
  expect(await kvctlOn(n1, 'cluster replication 5 --dry-run')).toContain('members, now 1');
});

test('an emptied first member that shared no keys asks the others for the member list', async () => {
  await using cluster = await ProcessCluster.start(2, ['--replication', '1']);
  const n1 = cluster.node('n1');
  await kvctlOn(n1, 'put key value');
  await untilKvctlPrints(n1, 'cluster replication 2', 'The change is complete');
  await n1.stop('SIGKILL');
  rmSync(join(cluster.folder, 'n1'), { recursive: true });
  n1.log = '';
  n1.launch();
  await untilKvctlPrints(n1, 'get key --consistency ALL', '0: value');
  // The node must log the changed member list before it serves.
  expect(/member list 4|the replica is serving/.exec(n1.log)?.[0]).toBe('member list 4');
});

test('the others refuse a lone first member that was emptied, and rebuild it once it has seeds', async () => {
  await using cluster = await ProcessCluster.start(1);
  const n1 = cluster.node('n1');
  const [n2] = await Promise.all([
    startJoiningNode('n2', cluster),
    startJoiningNode('n3', cluster),
  ]);
  await kvctlOn(n1, 'put key value');
  await untilKvctlPrints(n1, 'cluster replication 3', 'replication factor 3');
  await untilKvctlPrints(n1, 'cluster add n2 n3', 'The change is complete');
  const stopAndEmptyN1 = async (): Promise<void> => {
    await n1.stop('SIGKILL');
    rmSync(join(cluster.folder, 'n1'), { recursive: true });
  };
  await stopAndEmptyN1();
  n1.launch();
  // On loopback and without seeds, n1 initializes itself. Its write must not reach the others.
  await untilKvctlPrints(n1, 'put key astray', '0: ');
  expect(await kvctlOn(n2, 'get key')).toMatch(/^0: .*value$/s);
  await stopAndEmptyN1();
  n1.launch(`exec "$@" --seeds ${n2.endpoint}`);
  await untilKvctlPrints(n1, 'get key --consistency ALL', '0: value');
});
