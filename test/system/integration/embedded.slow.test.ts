// Tests `startNode`, which runs a node inside an application, and `kvctl dev`.
//
// kvctl exits with 2 for wrong usage, and with 5 if the cluster is unavailable. `PATIENT` has
// timeouts that are long enough for a slow machine.

import { spawnSync } from 'node:child_process';
import {
  chmodSync,
  chownSync,
  copyFileSync,
  linkSync,
  readdirSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { Level } from 'level';
import { expect, test } from 'vitest';
import { startNode } from '../../../src/node/embedded.js';
import { connect } from '../../../src/index.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { kvctl, startKvctl } from '../../support/kvctl.js';
import { builtUrl } from '../../support/paths.js';
import { PATIENT } from '../../support/patient.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

const folder = tempFolder();

test('three embedded nodes form a cluster, and a stopped one frees its port and folder', async () => {
  const members = (await freePorts(3)).map((port, i) => `n${i + 1}=127.0.0.1:${port}`);
  const lines: string[] = [];
  const log = { ...silentLog, info: (_: object, line: string) => void lines.push(line) };
  const start = (node: string) => startNode({ node, members, data: join(folder, node), log });
  await using first = await start('n1');
  await using second = await start('n2');
  await using _ = await start('n3');
  await first.ready();
  const kv = await first.connect(PATIENT);
  await kv.put('k', 'v', { consistency: 'ALL' });
  await first.stop();
  await expect(kv.get('k')).rejects.toThrow('closed');
  expect(await (await second.connect(PATIENT)).get('k')).toBe('v');
  await using again = await start('n1');
  await again.ready();
  expect(await again.status()).toMatchObject({ nodeId: 'n1', state: 'serving' });
  expect(lines).toContain('listening');
});

test.each([
  [{ maxDriftMs: 1 }, /^maxDriftMs: must be a whole number from 10/],
  [{ data: undefined }, /^data: missing$/],
  [{ unsafeFaults: true }, /^unsafeFaults: is not an option/],
  [{ log: {} }, /^log: lacks the method debug/],
])('startNode refuses %o, and names the option', async (wrong, message) => {
  const members = `n1=127.0.0.1:${(await freePorts(1))[0]}`;
  const options = { node: 'n1', members, data: join(folder, 'wrong'), ...(wrong as object) };
  await expect(startNode(options)).rejects.toThrow(message);
});

test('kvctl dev serves without configuration, and leaves no files', async () => {
  const TMPDIR = tempFolder(folder);
  const port = `${(await freePorts(1))[0]}`;
  const dev = startKvctl(['dev', '--port', port], { env: { TMPDIR } });
  try {
    await using kv = await connect({ endpoints: `127.0.0.1:${port}`, ...PATIENT });
    expect(await kv.counter('c').add()).toBe(1);
    expect(readdirSync(TMPDIR)).toHaveLength(1);
  } finally {
    dev.child.kill('SIGINT');
  }
  expect([(await dev.ended).code, readdirSync(TMPDIR)]).toEqual([0, []]);
});

test('kvctl dev --key-groups enables key groups, and its folder then requires the flag', async () => {
  const port = `${(await freePorts(1))[0]}`;
  const args = ['dev', '--port', port, '--data', tempFolder(folder)];
  const dev = startKvctl([...args, '--key-groups']);
  try {
    await using kv = await connect({ endpoints: `127.0.0.1:${port}`, ...PATIENT });
    await kv.put('user/{7}/cart', '[]');
    const { stdout } = await kvctl(`cluster placement --key a{7} --endpoints 127.0.0.1:${port}`);
    expect(stdout).toMatch(/group +\{7\}/);
  } finally {
    dev.child.kill('SIGINT');
  }
  await dev.ended;
  expect((await kvctl(args)).stderr).toContain('with --key-groups');
  // The flag belongs to `dev` alone, so it is refused before `cluster`.
  expect((await kvctl('dev --key-groups cluster up', { cwd: folder })).code).toBe(2);
});

test('kvctl dev cluster passes on its arguments and exit code, and uses its own name in advice', async () => {
  const { code, stderr } = await kvctl('dev cluster status -o json', { cwd: folder });
  expect([code, stderr]).toEqual([5, expect.stringContaining('`npx kvctl dev cluster up`')]);
});

test('a second node for a folder is refused, and the first one loses nothing', async () => {
  const [first, second] = (await freePorts(2)).map((port) => `127.0.0.1:${port}`);
  const options = { node: 'n1', members: `n1=${first}`, data: join(folder, 'twice') };
  await using node = await startNode(options);
  for (const data of [options.data, `${options.data}/`])
    await expect(startNode({ ...options, data, listen: second })).rejects.toMatchObject({
      code: 'LOCKED',
    });
  await (await node.connect(PATIENT)).put('k', 'v');
  await node.stop();
  await using again = await startNode(options);
  expect(await (await again.connect(PATIENT)).get('k')).toBe('v');
});

test('a node whose folder another program has opened acknowledges no more writes', async () => {
  const members = `n1=127.0.0.1:${(await freePorts(1))[0]}`;
  await using node = await startNode({ node: 'n1', members, data: join(folder, 'opened') });
  const kv = await node.connect(PATIENT);
  await kv.put('k', 'v');
  // The trailing slash gets past LevelDB's lock, which compares paths as text within one process.
  const other = new Level(`${join(folder, 'opened')}/`);
  await other.open();
  await other.close();
  await expect(kv.put('k', 'w', { timeoutMs: 500 })).rejects.toThrow();
  expect(await node.status()).toMatchObject({
    state: 'read-only',
    reason: expect.stringContaining('opened by another program'),
  });
});

test('a node keeps serving while other programs touch, link and copy its files', async () => {
  const members = `n1=127.0.0.1:${(await freePorts(1))[0]}`;
  const data = join(folder, 'touched');
  await using node = await startNode({ node: 'n1', members, data });
  await node.ready();
  const kv = await node.connect(PATIENT);
  const tools: ((path: string, name: string) => unknown)[] = [
    (path) => utimesSync(path, new Date(0), new Date(0)),
    (path) => chmodSync(path, 0o600),
    (path) => chownSync(path, statSync(path).uid, statSync(path).gid),
    (path, name) => linkSync(path, join(folder, `backup-${name}`)),
    (path) => copyFileSync(path, `${path}.bak`),
  ];
  for (const tool of tools) {
    for (const file of readdirSync(data, { withFileTypes: true }))
      // Skip the large file with which the node reserves disk space.
      if (file.isFile() && file.name !== 'ballast') tool(join(data, file.name), file.name);
    await kv.put('k', 'v', { timeoutMs: 10_000 });
    expect(await node.status()).toMatchObject({ state: 'serving' });
  }
  await node.stop();
  await using again = await startNode({ node: 'n1', members, data });
  expect(await (await again.connect(PATIENT)).get('k')).toBe('v');
});

test('of two workers of node:cluster with one address, only one becomes the node', async () => {
  const program = join(folder, 'workers.mjs');
  writeFileSync(
    program,
    `import cluster from 'node:cluster';
    import { startNode } from '${builtUrl('src/node/embedded.js')}';
    if (cluster.isPrimary) {
      const told = [cluster.fork(), cluster.fork()].map((worker) => new Promise((done) => worker.once('message', done)));
      console.log((await Promise.all(told)).sort().join());
      for (const worker of Object.values(cluster.workers)) worker.process.kill('SIGKILL');
    } else {
      const options = { node: 'n1', members: process.argv[2], data: 'worker-' + cluster.worker.id };
      process.send(await startNode(options).then(() => 'listens', (error) => error.code));
    }`,
  );
  const args = [program, `n1=127.0.0.1:${(await freePorts(1))[0]}`];
  const { stdout } = spawnSync(process.execPath, args, { cwd: folder, encoding: 'utf8' });
  expect(stdout).toBe('UNAVAILABLE,listens\n');
});
