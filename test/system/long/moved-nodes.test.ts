// Restarts real nodes at new addresses. A "place" is an index into `ports`, and so stands for an
// address: `launch('n2', [0, 3, 2])` starts n2 at place 3, and tells it that n1 and n3 are at
// places 0 and 2.
//
// `cluster zone` serves as an arbitrary membership change, and `cluster placement` to wait until a
// node responds. A node logs "is ignored" about a seed that it does not trust to be of its own
// cluster.

import { cpSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';
import { trustTokenOf } from '../../support/trust-folder.js';

let folder: string;
let ports: number[];
const running: NodeProcess[] = [];

beforeEach(async () => {
  folder = tempFolder();
  ports = await freePorts(9);
});

afterEach(async () => {
  await Promise.all(running.splice(0).map((node) => node.stop('SIGKILL')));
});

const addressOf = (place: number): string => `127.0.0.1:${ports[place] ?? 0}`;

/** Starts the node `id`. `places` has the addresses of n1, n2 and n3 in its member list. */
function launch(id: string, places: readonly number[], ...extra: string[]): NodeProcess {
  const list = places.map((place, i) => `n${i + 1}=${addressOf(place)}/z${i + 1}`);
  const args = ['--node', id, '--members', list.join(','), '--data', join(folder, id), ...extra];
  const node = new NodeProcess(id, addressOf(places[Number(id.slice(1)) - 1] ?? 0), args);
  node.launch();
  running.push(node);
  return node;
}

/** Starts n4, which has no member list, but only a seed. */
function launchAdded(place: number, seed: number): void {
  const flags = [
    '--listen',
    addressOf(place),
    '--seeds',
    addressOf(seed),
    '--data',
    join(folder, 'n4'),
  ];
  const node = new NodeProcess('n4', addressOf(place), ['--node', 'n4', ...flags]);
  node.launch();
  running.push(node);
}

/** Waits until the node is connected to the others at these addresses. */
async function untilConnectedTo(node: NodeProcess, others: readonly number[]): Promise<void> {
  const wanted = others.map(addressOf).sort();
  await eventually(`${node.id} is connected to ${wanted.join(' and ')}\n${node.log}`, async () => {
    const status = await node.status().catch(() => undefined);
    const connected = status?.peers.filter(({ state }) => state === 'connected') ?? [];
    return (
      connected
        .map(({ address }) => address)
        .sort()
        .join() === wanted.join()
    );
  });
}

test('nodes with new addresses are found by the other nodes, through a seed, and by the SDK', async () => {
  const n1 = launch('n1', [0, 1, 2]);
  const n2 = launch('n2', [0, 1, 2]);
  const n3 = launch('n3', [0, 1, 2]);
  await untilConnectedTo(n1, [1, 2]);
  await using kv = await connect({ endpoints: [n1.endpoint] });
  await kv.put('before', '1', { consistency: 'ALL' });

  // n2 gets a new address, which only its own member list has.
  await n2.stop('SIGTERM');
  const moved = launch('n2', [0, 3, 2]);
  await untilConnectedTo(n1, [3, 2]);
  await untilConnectedTo(n3, [0, 3]);
  await untilConnectedTo(moved, [0, 2]);
  await eventually('the SDK finds n2', () =>
    kv.cluster().members.some(({ address, connected }) => connected && address === addressOf(3)),
  );

  // n3 gets a new address too. Its member list has wrong addresses of both others, so it needs a
  // seed.
  await n3.stop('SIGTERM');
  const movedN3 = launch('n3', [2, 1, 4], '--seeds', addressOf(3));
  await untilConnectedTo(movedN3, [0, 3]);
  await untilConnectedTo(moved, [0, 4]);
  await untilConnectedTo(n1, [3, 4]);
  await kv.put('after', '2', { consistency: 'ALL' });
  expect(await kv.get('before')).toBe('1');
});

async function stopAll(): Promise<void> {
  await Promise.all(running.splice(0).map((node) => node.stop()));
}

const trusting = (id: string) => ['--trust-folder', trustTokenOf(join(folder, id))];

const launchAll = (places: readonly number[]): NodeProcess[] =>
  ['n1', 'n2', 'n3'].map((id) => launch(id, places));

async function untilKvctlSucceeds(place: number, words: string): Promise<void> {
  await eventually(
    words,
    async () => (await kvctl(words, { endpoints: [addressOf(place)] })).code === 0,
  );
}

test('after a member change all nodes can move at once, and remember where the others are', async () => {
  launchAll([0, 1, 2]);
  await untilKvctlSucceeds(0, 'cluster zone n3 east');
  await stopAll();
  launchAll([3, 4, 5]);
  await untilKvctlSucceeds(3, 'put key value --consistency ALL');
  await untilKvctlSucceeds(3, 'cluster status');
  await stopAll();
  // Now the flags of each node are right only about itself.
  const n1 = launch('n1', [3, 1, 2]);
  launch('n2', [0, 4, 2]);
  launch('n3', [0, 1, 5]);
  await untilConnectedTo(n1, [4, 5]);
  await untilKvctlSucceeds(3, 'get key --consistency ALL');
});

test('if nodes have moved and cannot find each other, status, readiness and doctor say so', async () => {
  launchAll([0, 1, 2]);
  await untilKvctlSucceeds(0, 'put key value --consistency ALL');
  await stopAll();
  // With --trust-folder, a node serves at once instead of first waiting for the others.
  launch('n1', [3, 1, 2], ...trusting('n1'), '--metrics-port', String(ports[6]));
  launch('n2', [0, 4, 2], ...trusting('n2'));
  launch('n3', [0, 1, 5], ...trusting('n3'));
  for (const place of [3, 4, 5]) await untilKvctlSucceeds(place, 'cluster placement');
  const endpoints = [3, 4, 5].map(addressOf);
  expect(await kvctl('cluster status', { endpoints })).toMatchObject({
    code: 5,
    stderr: expect.stringContaining('no majority of the members can talk to each other'),
  });
  expect((await fetch(`http://${addressOf(6)}/health/ready`)).status).toBe(503);
  const { stdout } = await kvctl('doctor', { endpoints });
  expect(stdout).toContain(`n1 looks for n2 at ${addressOf(1)}, but n2 answers at ${addressOf(4)}`);
  expect(stdout).not.toContain('firewall');
});

test('a new cluster that waits for a node does not ask to be finalized', async () => {
  launch('n1', [0, 1, 2]);
  launch('n2', [0, 1, 2]);
  for (const place of [0, 1]) await untilKvctlSucceeds(place, 'cluster placement');
  const { stdout } = await kvctl('cluster status', { endpoints: [addressOf(0)] });
  expect(stdout).toContain('waiting');
  expect(stdout).not.toContain('cluster finalize');
});

test('a node that was added, and has only seeds, can move together with the first members', async () => {
  launchAll([0, 1, 2]);
  launchAdded(6, /* seed */ 0);
  await untilKvctlSucceeds(0, 'cluster add n4');
  await untilKvctlSucceeds(0, 'put key value --consistency ALL');
  await stopAll();
  launchAll([3, 4, 5]);
  launchAdded(7, /* seed */ 3);
  await untilKvctlSucceeds(7, 'cluster status');
  await untilKvctlSucceeds(7, 'get key --consistency ALL');
});

/**
 * Starts a node of a cluster that began with n1 alone. The other nodes have n1 as their only seed.
 */
function launchGrown(
  id: string,
  place: number,
  { data = id, seeds = addressOf(0), flags = [] as string[] } = {},
): NodeProcess {
  const own =
    id === 'n1' ? ['--members', `n1=${addressOf(place)}`] : ['--listen', addressOf(place)];
  // n1 needs no seed unless the test gives it one.
  const seeding = id === 'n1' && seeds === addressOf(0) ? [] : ['--seeds', seeds];
  const args = ['--node', id, '--data', join(folder, data), ...own, ...seeding, ...flags];
  const node = new NodeProcess(id, addressOf(place), args);
  node.launch();
  running.push(node);
  return node;
}

async function growToThree() {
  const [n1, n2, n3] = [launchGrown('n1', 0), launchGrown('n2', 1), launchGrown('n3', 2)];
  await untilKvctlSucceeds(0, 'cluster add n2 n3');
  await untilKvctlSucceeds(0, 'put key original --consistency ALL');
  return { n1, n2, n3 };
}

describe('in a cluster that has grown from one node', () => {
  test('the first node rejoins from a new address', async () => {
    const { n1 } = await growToThree();
    await n1.stop();
    await untilConnectedTo(launchGrown('n1', 3), [1, 2]);
    await untilKvctlSucceeds(3, 'get key --consistency ALL');
  });

  test('a node rejoins from a new address while its only seed is down', async () => {
    const { n1, n3 } = await growToThree();
    await Promise.all([n1.stop(), n3.stop()]);
    await untilConnectedTo(launchGrown('n3', 3), [1]);
    n1.launch();
    await untilKvctlSucceeds(3, 'cluster status');
  });

  test('a node that may be a copy does not serve, and rejoins with the setting that it prints', async () => {
    await growToThree();
    await stopAll();
    const others = [launchGrown('n2', 1), launchGrown('n3', 2)];
    const moved = launchGrown('n1', 3);
    await eventually('the node has asked a member', () => moved.log.includes('is ignored'));
    const seeds = `${addressOf(1)},${addressOf(2)}`;
    expect(moved.log).toContain(`--seeds ${seeds}`);
    for (const command of ['cluster status', 'doctor']) {
      const { stdout, stderr } = await kvctl(command, { endpoints: [addressOf(3)] });
      expect((stdout + stderr).replaceAll(/\s+/g, ' ')).toContain(`--seeds ${seeds}`);
    }
    expect(moved.log).not.toContain('replica.serving');
    for (const { log } of others) expect(log).not.toContain(addressOf(3));

    await moved.stop();
    launchGrown('n1', 3, { seeds });
    await untilKvctlSucceeds(3, 'cluster status');
  });

  test('a copy with --trust-folder does not take the place of its stopped original', async () => {
    const { n1, n2, n3 } = await growToThree();
    await n1.stop();
    cpSync(join(folder, 'n1'), join(folder, 'copy'), { recursive: true });
    n1.launch();
    await untilKvctlSucceeds(0, 'put key later --consistency ALL');
    const copy = launchGrown('n1', 3, {
      data: 'copy',
      flags: trusting('copy'),
    });
    await n1.stop();
    await eventually(
      'the copy has found the others, or given them up',
      () => n2.log.includes(addressOf(3)) || copy.log.includes('peer.dead'),
    );

    n1.launch();
    await untilKvctlSucceeds(1, 'cluster status');
    for (const { log } of [n2, n3]) expect(log).not.toContain(addressOf(3));
    expect(copy.log).not.toContain('is ignored');
  });

  test('copies of all nodes find each other, and not the original', async () => {
    await growToThree();
    await stopAll();
    for (const id of ['n1', 'n2', 'n3'])
      cpSync(join(folder, id), join(folder, `copy-${id}`), { recursive: true });
    const originals = [launchGrown('n2', 1), launchGrown('n3', 2)];
    const early = launchGrown('n1', 3, { data: 'copy-n1' });
    await eventually('the node has asked a member', () => early.log.includes('is ignored'));
    launchGrown('n2', 4, { data: 'copy-n2', seeds: addressOf(3) });
    launchGrown('n3', 5, { data: 'copy-n3', seeds: addressOf(3) });
    await untilConnectedTo(early, [4, 5]);
    await untilKvctlSucceeds(3, 'put key copy --consistency ALL');

    launchGrown('n1', 0);
    await untilKvctlSucceeds(0, 'cluster status');
    expect(
      (await kvctl('get key --consistency ALL', { endpoints: [addressOf(0)] })).stdout.trim(),
    ).toBe('original');
    for (const { log } of originals) expect(log).not.toContain(addressOf(3));
  });
});

test.each([
  ['n1', 'n2,n3'],
  ['n3', 'n1,n2'],
])('%s, the last survivor of a grown cluster, is rescued at a new address', async (id, lost) => {
  await growToThree();
  await stopAll();
  const survivor = launchGrown(id, 3);
  const endpoints = [addressOf(3)];
  const advice = `cluster rescue --lost ${lost}`;
  await eventually('status names the rescue', async () =>
    (await kvctl('cluster status', { endpoints })).stderr.includes(`\`kvctl ${advice}\``),
  );
  expect((await kvctl(advice, { endpoints })).stderr).toContain('To proceed, add --yes');
  expect(await kvctl(`${advice} --yes`, { endpoints })).toMatchObject({ code: 0 });
  await untilKvctlSucceeds(3, 'cluster status');
  expect((await kvctl('get key', { endpoints })).stdout).toContain('original');

  launchGrown('n4', 4, { seeds: addressOf(3) });
  await untilKvctlSucceeds(3, 'cluster add n4');
  await survivor.stop();
  survivor.launch();
  await untilKvctlSucceeds(4, 'get key --consistency ALL');
});

test('two of five nodes are rescued after both have moved', async () => {
  const ids = ['n1', 'n2', 'n3', 'n4', 'n5'];
  for (const [place, id] of ids.entries()) launchGrown(id, place);
  await untilKvctlSucceeds(0, 'cluster add n2 n3 n4 n5');
  await stopAll();
  launchGrown('n1', 5);
  launchGrown('n2', 6, { seeds: addressOf(5) });
  await untilKvctlSucceeds(5, 'cluster rescue --lost n3,n4,n5 --yes');
  await untilKvctlSucceeds(6, 'put key value --consistency ALL');
});
