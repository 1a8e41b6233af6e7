// How a starting node determines its cluster from its flags, identity file, data folder and seeds.

import { join } from 'node:path';
import { expect, test } from 'vitest';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { loadConfig } from '../../../cli/commands/serve/config.js';
import { computeClusterId } from '../../../src/core/cluster/cluster-id.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { startNode } from '../../../src/node/embedded.js';
import { findIgnoredSettings } from '../../../src/node/ignored-settings.js';
import {
  findClusterSettings,
  initializesItself,
  saveClusterSettings,
} from '../../../src/node/cluster-settings.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';
import { askAs } from '../../support/unary-calls.js';

const folder = tempFolder();
const configOf = (flags: object) =>
  loadConfig({
    flags: { data: join(folder, 'data'), ...flags },
    environment: {},
    file: undefined,
    isTerminal: false,
  });

test('a certificate for a new node does not change the initial member list', async () => {
  const ca = join(folder, 'ca');
  const first = [{ id: 'n1', address: 'localhost:1', zone: 'a' }];
  await CaFolder.init(ca, 'test', first);
  await CaFolder.open(ca).add('n2', 'node', /* validForMs */ undefined, {
    id: 'n2',
    address: 'localhost:2',
    zone: 'a',
  });
  await CaFolder.open(ca).renew('all');
  expect(configOf({ identity: join(ca, 'n1.pem') }).members).toEqual(first);
  expect(configOf({ identity: join(ca, 'n2.pem') })).toMatchObject({
    members: first,
    seeds: ['localhost:1'],
    listen: { port: 2 },
  });
});

test.each([
  [true, { members: 'n1=127.0.0.1:1,n2=localhost:2,n3=[::1]:3' }],
  [true, { members: 'n1=127.0.0.1:1', seeds: '127.0.0.2:2' }],
  [false, { members: 'n1=127.0.0.1:1,n2=10.0.0.2:2' }],
  [false, { members: 'n1=127.0.0.1:1', seeds: 'db2:2' }],
  [false, { members: 'n1=127.0.0.1.example.com:1' }],
])('that a node without TLS initializes itself is %s for %o', (expected, flags) => {
  expect(initializesItself(configOf({ node: 'n1', ...flags }))).toBe(expected);
});

test('a member list that cannot form cells stops only a node that relies on it', async () => {
  const members = [1, 2, 3, 4, 5].map((n) => `n${n}=127.0.0.1:${n}`).join();
  const flags = configOf({ node: 'n1', members, cells: true, data: tempFolder() });
  await expect(findClusterSettings(flags, silentLog)).rejects.toThrow(
    '3, 6, 9, ... new nodes, not 5',
  );
  // With settings in its data folder, the node does not rely on the list, and ignores `--cells`.
  const saved = { cluster: 'quorate', clusterId: 'id', members: flags.members, replication: 3 };
  saveClusterSettings(flags.data, saved, silentLog);
  expect(await findClusterSettings(flags, silentLog)).toEqual(saved);
  const actual = { ...saved, clusterName: 'quorate' };
  expect(findIgnoredSettings(flags, actual)).toMatchObject([{ name: 'cells' }]);
});

test.each([
  // Three nodes are a single cell, which is the same as a cluster without cells.
  { length: 3, effect: 'keeps', distinctIds: 1 },
  { length: 6, effect: 'changes', distinctIds: 2 },
])('--cells $effect the cluster id of $length nodes', ({ length, distinctIds }) => {
  const members = Array.from({ length }, (_, n) => `n${n}=127.0.0.1:${n + 1}`).join();
  const ids = [true, false].map((cells) =>
    computeClusterId('test', configOf({ node: 'n1', members, cells }).members, /* replication */ 3),
  );
  expect(new Set(ids).size).toBe(distinctIds);
});

test.each([
  ['with --cells', true],
  ['without --cells', false],
])(
  'in a cluster that was created %s, a member with the opposite setting does not start',
  async (setting, cells) => {
    const addresses = (await freePorts(6)).map((port) => `127.0.0.1:${port}`);
    const members = addresses.map((address, at) => `n${at + 1}=${address}`).join();
    const first = { node: 'n1', members, cells, data: join(folder, setting) };
    {
      await using seed = await startNode(first);
      const findSecond = (flags: object) =>
        findClusterSettings(
          configOf({ node: 'n2', members, seeds: seed.endpoint, ...flags }),
          silentLog,
        );
      await expect(findSecond({ cells: !cells })).rejects.toThrow(`n1 runs ${setting}, unlike`);
      expect((await findSecond({ cells })).members).toEqual(configOf(first).members);
    }
    // The block has stopped n1. Its own data folder now contradicts the flag.
    await expect(startNode({ ...first, cells: !cells })).rejects.toThrow(`was created ${setting}`);
  },
);

test('an embedded node beyond loopback tells its application to run cluster init', async () => {
  const [port] = await freePorts(1);
  // This address reaches 127.0.0.1, but is not written as a loopback address.
  const members = `n1=127.1:${port}`;
  const listen = `127.0.0.1:${port}`;
  await using node = await startNode({ node: 'n1', members, listen, data: tempFolder() });
  const kv = await node.connect();
  await expect(kv.get('k')).rejects.toThrow(/volumes are mounted.*kvctl cluster init/);
  await askAs('', listen, (client) => client.initialize());
  await node.ready();
  expect(await kv.get('k')).toBeUndefined();
});
