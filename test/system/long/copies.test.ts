// Operators copy data folders, for example to a staging cluster. A copy has the identity of its
// original, and must never be mistaken for it. A "place" is an index into `ports`, and so stands
// for an address. `[3, 1, 2]` is a member list in which only n1 has a new address.
//
// Each set of data folders has a name: `original`, `staging` for copies, and `new` or `unmounted`
// for empty ones. A node logs `replica.forgot` when it concludes that it has lost its data.
// `cluster zone` serves as an arbitrary membership change.

import { cpSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test } from 'vitest';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { NO_ADDRESS } from '../../../src/core/members/addresses.js';
import { connect } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';
import { trustTokenOf } from '../../support/trust-folder.js';

const IDS = ['n1', 'n2', 'n3'];
const ORIGINAL = [0, 1, 2];
const STAGING = [3, 4, 5];

let folder: string;
let ports: number[];
const running: NodeProcess[] = [];

beforeEach(async () => {
  folder = tempFolder();
  ports = await freePorts(7);
});

afterEach(async () => {
  await Promise.all(running.splice(0).map((node) => node.stop('SIGKILL')));
});

const addressOf = (place: number): string => `127.0.0.1:${ports[place] ?? 0}`;
const membersAt = (places: readonly number[]) =>
  places.map((place, i) => ({ id: `n${i + 1}`, address: addressOf(place), zone: 'default' }));

function serve(id: string, data: string, ...flags: string[]): NodeProcess {
  const node = new NodeProcess(id, '', ['--data', join(folder, data, id), ...flags]);
  node.launch();
  running.push(node);
  return node;
}

/** Starts `id` on its folder in `data`. Its seeds are always those of the original cluster. */
function launch(id: string, data: string, places = ORIGINAL, ...flags: string[]): NodeProcess {
  const members = membersAt(places).map((member) => `${member.id}=${member.address}`);
  const seeds = ORIGINAL.map(addressOf).join();
  return serve(id, data, '--node', id, '--members', members.join(), '--seeds', seeds, ...flags);
}

const stop = (...nodes: NodeProcess[]) => Promise.all(nodes.map((node) => node.stop()));
const copy = (from: string, to: string) =>
  cpSync(join(folder, from), join(folder, to), { recursive: true });

async function untilKvctlSucceeds(place: number, words: string): Promise<void> {
  await eventually(
    words,
    async () => (await kvctl(words, { endpoints: [addressOf(place)] })).code === 0,
  );
}

async function untilKvctlPrints(place: number, words: string, text: string): Promise<string> {
  let said = '';
  await eventually(`${words} says "${text}"`, async () => {
    const { stdout, stderr } = await kvctl(words, { endpoints: [addressOf(place)] });
    said = stdout + stderr;
    return said.includes(text);
  }).catch((error: Error) => expect.fail(`${error.message}\n${said}`));
  return said;
}

async function untilAllConnected(): Promise<void> {
  await eventually('every original node is connected to the other two', async () => {
    const { code, stdout } = await kvctl('cluster status -o json', { endpoints: [addressOf(0)] });
    if (code !== 0) return false;
    const nodes = JSON.parse(stdout) as { peers: { state: string }[] }[];
    return nodes.every(
      ({ peers }) => peers.filter(({ state }) => state === 'connected').length === 2,
    );
  });
}

/** Nodes with emptied folders recognize their cluster by its identity, so the tests need one. */
async function storeKeyAndAwaitIdentity(value: string): Promise<void> {
  await untilKvctlSucceeds(0, 'cluster status');
  await untilKvctlSucceeds(0, `put key ${value} --consistency ALL`);
  await eventually('the cluster has an identity', () =>
    running.every(({ log }) => log.includes('cluster.identified')),
  );
}

const valueAt = async (place: number, flags = '') =>
  (
    await kvctl(`get key --consistency ALL${flags}`, { endpoints: [addressOf(place)] })
  ).stdout.trim();

test.each([false, true])(
  'a cluster and its copy stay apart, although the copy starts first and has old seeds (TLS: %s)',
  async (tls) => {
    const ca = join(folder, 'ca');
    if (tls) await CaFolder.init(ca, 'quorate', membersAt(ORIGINAL));
    const admin = tls ? ` --identity ${join(ca, 'admin.pem')}` : '';
    const start = (id: string, data: string, places: number[]) =>
      launch(id, data, places, ...(tls ? ['--identity', join(ca, `${id}.pem`)] : []));
    const first = IDS.map((id) => start(id, 'original', ORIGINAL));
    if (tls) await kvctlOk(`cluster init${admin}`, { endpoints: [addressOf(0)] });
    await untilKvctlSucceeds(0, `cluster zone n3 east${admin}`);
    await untilKvctlSucceeds(0, `put key original --consistency ALL${admin}`);
    await stop(...first);
    // The folder of n3 is not copied.
    for (const id of ['n1', 'n2']) copy(`original/${id}`, `staging/${id}`);

    const early = start('n1', 'staging', STAGING);
    for (const id of ['n2', 'n3']) start(id, 'original', ORIGINAL);
    await eventually('the copy ignores its seeds', () => early.log.includes('is ignored'));
    for (const id of ['n2', 'n3']) start(id, 'staging', STAGING);
    await untilKvctlSucceeds(3, `put key staging --consistency ALL${admin}`);
    await untilKvctlSucceeds(5, `cluster zone n2 west${admin}`);
    start('n1', 'original', ORIGINAL);

    for (const [place, value] of [
      [0, 'original'],
      [5, 'staging'],
    ] as const) {
      await untilKvctlSucceeds(place, `cluster status${admin}`);
      expect(await valueAt(place, admin)).toBe(value);
    }
    expect(
      (await kvctl(`cluster placement${admin}`, { endpoints: [addressOf(0)] })).stdout,
    ).not.toContain('west');
  },
);

test('a copy of one folder serves nothing and gives clients no member addresses, also while its original is down', async () => {
  const [n1] = IDS.map((id) => launch(id, 'original')) as [NodeProcess];
  await storeKeyAndAwaitIdentity('original');
  await stop(n1);
  copy('original/n1', 'staging/n1');
  n1.launch();
  // A member that has not connected to this run of n1 could not tell that the copy is outdated.
  await untilAllConnected();
  await untilKvctlSucceeds(1, 'put key original --consistency ALL');
  await stop(n1);

  launch('n1', 'staging', [3, 1, 2]);
  await untilKvctlPrints(3, 'cluster status', 'This node is a copy, or has been replaced: stop it');
  await using kv = await connect({ endpoints: addressOf(3), timeoutMs: 1_000 });
  expect(kv.cluster().members.map(({ address }) => address)).toEqual(IDS.map(() => NO_ADDRESS));
  await expect(kv.put('key', 'staging', { consistency: 'ONE' })).rejects.toThrow();
  expect((await kvctl('node status n2', { endpoints: [addressOf(3)] })).stderr).toContain(
    'n2 cannot be reached',
  );
  n1.launch();
  await untilKvctlSucceeds(0, 'cluster status');
  expect(await valueAt(0)).toBe('original');
});

test('a replaced machine stays refused while its successor restarts, and doctor says to stop it', async () => {
  const [former] = IDS.map((id) => launch(id, 'original')) as [NodeProcess];
  await storeKeyAndAwaitIdentity('value');
  await stop(former);
  const successor = launch('n1', 'new', [3, 1, 2]);
  await untilKvctlSucceeds(1, 'cluster status');

  former.launch();
  expect(await untilKvctlPrints(1, 'doctor', `The process at ${addressOf(0)}`)).toContain(
    '-> Stop it',
  );
  await stop(successor);
  const seedIsIgnored = `the seed ${addressOf(0)} is ignored`;
  await eventually(seedIsIgnored, () => running.some(({ log }) => log.includes(seedIsIgnored)));
  successor.launch();
  await untilKvctlSucceeds(1, 'cluster status');
  const { stdout } = await kvctl('cluster status', { endpoints: [addressOf(0), addressOf(1)] });
  expect(stdout).toContain(addressOf(3));
  expect(former.log).not.toContain('replica.forgot');
});

test.each([false, true])(
  'two nodes that first start without their volumes recover once the volumes are back (member change: %s)',
  async (hasChanged) => {
    const [n1, n2] = IDS.map((id) => launch(id, 'original')) as [NodeProcess, NodeProcess];
    if (hasChanged) await untilKvctlSucceeds(0, 'cluster zone n3 east');
    await storeKeyAndAwaitIdentity('value');
    await stop(n1, n2);
    await untilKvctlPrints(2, 'cluster status', 'kvctl cluster rescue --lost n1,n2');
    await untilKvctlPrints(2, 'doctor', 'kvctl cluster rescue --lost n1,n2');

    const empty = ['n1', 'n2'].map((id) => launch(id, 'unmounted'));
    const step = 'If their folders still exist';
    await untilKvctlPrints(2, 'cluster status', step);
    expect(await untilKvctlPrints(2, 'doctor', `-> ${step}`)).not.toContain('-> Wait');
    await stop(...empty);
    for (const node of [n1, n2]) node.launch();
    await untilKvctlSucceeds(2, 'cluster status');
    expect(await valueAt(0)).toBe('value');
    expect(n1.log + n2.log).not.toContain('replica.forgot');
  },
);

test.each([false, true])(
  'after two disks are lost, the advice of cluster status brings the cluster back (member change: %s)',
  async (hasChanged) => {
    const [n1, n2] = IDS.map((id) => launch(id, 'original')) as [NodeProcess, NodeProcess];
    if (hasChanged) await untilKvctlSucceeds(0, 'cluster zone n3 east');
    await storeKeyAndAwaitIdentity('value');
    await stop(n1, n2);
    const [emptyN1] = ['n1', 'n2'].map((id) => launch(id, 'new')) as [NodeProcess];
    await untilKvctlPrints(2, 'cluster status', 'data held only by them is lost');
    await stop(emptyN1);
    launch('n1', 'new', ORIGINAL, '--trust-folder', trustTokenOf(join(folder, 'new', 'n1')));
    await untilKvctlSucceeds(2, 'cluster status');
    expect(await valueAt(0)).toBe('value');
  },
);

test('a member change that a copy cannot make is not sent to the original', async () => {
  const first = IDS.map((id) => launch(id, 'original'));
  await untilKvctlSucceeds(0, 'cluster zone n3 east');
  await stop(...first);
  copy('original/n1', 'staging/n1');
  for (const node of first) node.launch();
  await untilKvctlSucceeds(0, 'cluster status');

  launch('n1', 'staging', STAGING);
  await untilKvctlSucceeds(3, 'cluster placement');
  expect((await kvctl('cluster zone n2 west', { endpoints: [addressOf(3)] })).code).not.toBe(0);
  expect((await kvctl('cluster placement', { endpoints: [addressOf(0)] })).stdout).not.toContain(
    'west',
  );
});

test('a copy that differs only in where it listens gives clients no member addresses before it is accepted', async () => {
  const first = IDS.map((id) => launch(id, 'original'));
  await storeKeyAndAwaitIdentity('original');
  await stop(...first);
  copy('original/n1', 'staging/n1');

  launch('n1', 'staging', ORIGINAL, '--listen', addressOf(3));
  await untilKvctlSucceeds(3, 'cluster placement');
  await using kv = await connect({ endpoints: addressOf(3) });
  expect(kv.cluster().members.map(({ address }) => address)).toEqual(IDS.map(() => NO_ADDRESS));
});

test('a rebuilt member with old settings finds the successor once the replaced machine is stopped', async () => {
  const [former, n2] = IDS.map((id) => launch(id, 'original')) as [NodeProcess, NodeProcess];
  await storeKeyAndAwaitIdentity('value');
  await stop(former);
  launch('n1', 'new', [3, 1, 2]);
  await untilKvctlSucceeds(1, 'cluster status');
  former.launch();
  await untilKvctlPrints(1, 'doctor', `The process at ${addressOf(0)}`);

  await stop(n2);
  const rebuilt = launch('n2', 'new');
  await eventually('n2 knows that it has lost its data', () =>
    rebuilt.log.includes('replica.forgot'),
  );
  await untilKvctlSucceeds(3, 'put key later --consistency QUORUM');
  await stop(former);
  await untilKvctlSucceeds(3, 'cluster status');
  expect(await valueAt(3)).toBe('later');
});
