// `runOn` returns kvctl's exit code, a colon, and its output. Placement is deterministic, and gives
// 122 of the 256 partitions to the second cell.

import { rmSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctlOk, kvctlTranscript } from '../../support/kvctl.js';
import { ProcessCluster, type NodeProcess } from '../../support/process-cluster.js';
import { untilReady, untilState } from '../../support/readiness.js';

const KEY_COUNT = 200;

async function fill(endpoints: readonly string[]): Promise<void> {
  await using kv = await connect({ endpoints, timeoutMs: 30_000 });
  await Promise.all(Array.from({ length: KEY_COUNT }, (_, n) => kv.put(`key${n}`, 'value')));
}

const runOn = (node: NodeProcess, command: string) =>
  kvctlTranscript(command, { endpoints: [node.endpoint] });
const countOn = async (node: NodeProcess) =>
  Number(await kvctlOk('count', { endpoints: [node.endpoint] }));

async function wipe(cluster: ProcessCluster, nodes: readonly NodeProcess[]): Promise<void> {
  await Promise.all(nodes.map((node) => node.stop()));
  for (const { id } of nodes) rmSync(join(cluster.folder, id), { recursive: true });
}

test('added cells survive restarts and membership changes', async () => {
  await using cluster = await ProcessCluster.create(7);
  const n1 = cluster.node('n1');
  const first = cluster.nodes.slice(0, 3);
  const members = first.map(({ id, endpoint }) => `${id}=${endpoint}`).join();
  for (const node of cluster.nodes) {
    const joinFlags = first.includes(node) ? ['--members', members] : ['--seeds', n1.endpoint];
    const data = join(cluster.folder, node.id);
    node.args = ['--node', node.id, '--listen', node.endpoint, '--data', data, ...joinFlags];
    node.launch();
  }
  await untilReady(first);
  await fill([n1.endpoint]);
  expect(await runOn(n1, 'cluster add n4 n5 n6 --dry-run')).toContain('With --cells');
  expect(await runOn(n1, 'cluster add --cells n4 n5')).toMatch(/^4: .*new nodes, not 2/);
  expect(await runOn(n1, 'cluster add --cells n4 n5 n6')).toMatch(/^0: .*n4 joins cell:2/s);

  const restartAll = async (nonMember: string): Promise<void> => {
    await Promise.all(cluster.nodes.map((node) => node.stop()));
    for (const node of cluster.nodes) node.launch();
    await untilReady(cluster.nodes.filter(({ id }) => id !== nonMember));
  };
  await restartAll('n7');
  expect(await runOn(n1, 'cluster replace n6 --with n7')).toMatch(
    /^0: .*n7 joins cell:2 with 122 /s,
  );
  expect(await countOn(n1)).toBe(KEY_COUNT);

  await restartAll('n6');
  expect(await runOn(n1, 'cluster remove n7')).toMatch(/^0: .*n1 would hold 256.*n7 leaves/s);
  expect(await runOn(n1, 'cluster add --cells n6')).toMatch(/^0: .*n6 joins cell:2/s);
  expect(await runOn(n1, 'cluster remove --cell n2')).toMatch(
    /^0: .*Members: n4, n5, n6;.*n3 is no longer needed/s,
  );
  expect(await countOn(cluster.node('n4'))).toBe(KEY_COUNT);
});

test('a cluster that starts with cells refuses a node without --cells, and notices when a cell has lost its folders', async () => {
  await using cluster = await ProcessCluster.start(6, ['--cells']);
  const [n1, n6] = [cluster.node('n1'), cluster.node('n6')];
  const { args } = n6;
  await fill(cluster.endpoints);

  // Without --cells, n6 is refused: first with its folder, and then without it.
  await n6.stop();
  n6.args = args.filter((arg) => arg !== '--cells');
  Object.assign(n6, { log: '' }).launch();
  expect(await n6.ended()).not.toBe(0);
  expect(n6.log).toContain('WRONG_CLUSTER');
  await wipe(cluster, [n6]);
  n6.launch();
  await eventually('n6 says why', () => n6.log.includes('only n1 runs with --cells'));
  await wipe(cluster, [n6]);
  n6.args = args;
  await cluster.restart();
  expect(await countOn(n6)).toBe(KEY_COUNT);

  // The whole second cell loses its folders, and serves again after the operator follows doctor's
  // advice.
  const cell = cluster.nodes.slice(3);
  await wipe(cluster, cell);
  for (const node of cell) node.launch();
  await untilState(cell, 'refilling');
  for (const node of cell.slice(0, 2)) {
    const advice = new RegExp(`restart ${node.id} once with --trust-folder (t\\w{12})`);
    let token: string | undefined;
    await eventually(`${node.id} shows a token`, async () => {
      token = advice.exec(await runOn(n1, 'doctor'))?.[1];
      return token !== undefined;
    });
    await node.stop();
    node.env = { QUORATE_TRUST_FOLDER: token };
    node.launch();
    await untilState([node], 'serving');
  }
  await cluster.ready();
  // Then the second cell is lost for good. The keys of the first one must remain.
  const surviving = await countOn(n1);

  await Promise.all(cell.map((node) => node.stop()));
  expect(await runOn(n1, 'cluster rescue --lost n4,n5,n6 --yes')).toMatch(
    /^0: .*122 of 256 partitions have no copy left/s,
  );
  // After a membership change, the folder has the member list, so the flag is no longer needed.
  await n1.stop();
  Object.assign(n1, {
    args: n1.args.filter((arg) => arg !== '--cells'),
  }).launch();
  await untilReady(cluster.nodes.slice(0, 3));
  expect(await countOn(n1)).toBe(surviving);
});
