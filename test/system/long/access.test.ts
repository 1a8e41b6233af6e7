import { appendFileSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { kvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';

// Tests roles and revocations through kvctl. The tests share one cluster, and depend on their
// order. kvctl exits with 2 for wrong usage, 3 for something absent, 5 for an unavailable node, and
// 7 for a refused identity.
/** Is put into keys, values and identity files. The last test checks that no output has it. */
const SECRET = 'hunter2marked';
const folder = tempFolder();
const fileOf = (name: string): string => join(folder, 'prod', `${name}.pem`);
let nodes: NodeProcess[] = [];
let metricsPorts: number[];
/** All that kvctl has printed, except for the data that its user asked for. */
let printed = '';

/** Runs kvctl with the identity file of `name`, or without an identity. */
async function kvctlAs(name: string | undefined, line: string) {
  const identity = name === undefined ? [] : ['--identity', fileOf(name), '--timeout', '20s'];
  const { code, stdout, stderr } = await kvctl([...line.split(' '), ...identity], { cwd: folder });
  printed += /^(?:get|put) /.test(line) ? stderr : stdout + stderr;
  return { code, stdout, stderr };
}

async function succeeds(name: string | undefined, line: string): Promise<string> {
  const { code, stdout, stderr } = await kvctlAs(name, line);
  expect(code, `${line}\n${stderr}`).toBe(0);
  return stdout;
}

async function fails(name: string, line: string, code: number, message: string): Promise<void> {
  expect(await kvctlAs(name, line)).toMatchObject({
    code,
    stderr: expect.stringContaining(message),
  });
}

beforeAll(async () => {
  const ports = await freePorts(6);
  metricsPorts = ports.splice(3);
  nodes = ports.map((port, at) => {
    const id = `n${at + 1}`;
    // n3 logs only errors, to show that audit events are logged at any level.
    const flags = `--log-format json --log-level ${at === 2 ? 'error' : 'debug'} --metrics-port ${metricsPorts[at]}`;
    return new NodeProcess(id, `127.0.0.1:${port}`, [
      '--identity',
      fileOf(id),
      '--data',
      join(folder, id),
      ...flags.split(' '),
    ]);
  });
  await succeeds(
    undefined,
    `cert init prod --members ${nodes.map(({ id, endpoint }) => `${id}=${endpoint}`).join(',')}`,
  );
  await succeeds(undefined, 'cert add shop --role orders --in prod');
  for (const name of ['n1', 'shop', 'admin']) appendFileSync(fileOf(name), `# ${SECRET}\n`);
  for (const node of nodes) node.launch();
  await succeeds('admin', 'cluster init');
  await eventually(
    'all nodes serve',
    async () => (await kvctlAs('admin', 'put up 1 --consistency ALL')).code === 0,
    120_000,
  );
});

afterAll(async () => {
  await Promise.all(nodes.map((node) => node.stop('SIGKILL')));
});

test('when kvctl role set ends, the role is in force on all nodes, and allows only what it lists', async () => {
  expect(
    await succeeds('admin', 'role set orders --write orders/ --read a/ --read b/ --per-second 50'),
  ).toMatch(/in force on +n1, n2, n3/);
  expect(await succeeds('admin', 'role')).toMatch(/^orders +"a\/" "b\/" +"orders\/" +50$/m);
  await succeeds('shop', `put orders/${SECRET} ${SECRET}`);
  expect(await succeeds('shop', `get orders/${SECRET}`)).toContain(SECRET);
  await fails(
    'shop',
    `put ${'x'.repeat(128)}${SECRET} ${SECRET}`,
    7,
    'keys that begin with "orders/"',
  );
  await fails('shop', 'scan', 7, 'must be within a single prefix');
  await fails('shop', 'verify', 7, 'needs admin');
  await fails('shop', 'role set orders --write x', 7, 'needs admin');
  await succeeds('shop', 'cluster status -o json');
  await succeeds('admin', 'repair');
  await succeeds('admin', 'verify');
});

test('bad input is refused with the reason', async () => {
  await fails('admin', 'role set writer --read a', 2, 'is built in');
  await fails('admin', 'role set orders', 2, 'specify --read or --write');
  await fails('admin', 'role delete nobody', 3, 'no custom role');
  await fails('admin', 'revoke orders/shop', 2, 'a name must be');
  await fails('admin', 'role load prod/shop.pem', 2, 'is not JSON');
});

test('concurrent changes of two admins both take effect', async () => {
  await Promise.all(['a', 'b'].map((role) => succeeds('admin', `role set ${role} --read a`)));
  const saved = await succeeds('admin', 'role -o json');
  expect(JSON.parse(saved)).toMatchObject({ roles: { a: {}, b: {}, orders: {} } });
  writeFileSync(join(folder, 'access.json'), saved);
});

test('a revocation outlasts the loading of an older file, unless it is lifted on purpose', async () => {
  await succeeds('admin', 'revoke shop');
  await succeeds('admin', 'role delete a');
  expect(JSON.parse(await succeeds('admin', 'role load access.json -o json'))).toMatchObject({
    changes: ['set role a to {"read":["a"],"write":[]}'],
    pending: [],
  });
  await fails('shop', 'put orders/1 1', 7, 'shop was revoked');
  await succeeds('admin', 'role load access.json --replace-revocations');
  await succeeds('shop', 'put orders/1 1');
});

test('revoking a file name by mistake brings a warning', async () => {
  expect(await kvctlAs('admin', 'revoke shop.pem')).toMatchObject({
    code: 0,
    stderr: expect.stringContaining('no node reports a connection of "shop.pem"'),
  });
});

test('an admin cannot revoke its own name, and its next certificate needs a readmission', async () => {
  await fails('admin', 'revoke admin', 1, 'this would lock out admin');
  expect(await succeeds('n1', 'revoke admin')).toMatch(/in force on +n1, n2, n3/);
  const issueAgain = () => {
    rmSync(fileOf('admin'));
    return succeeds(undefined, 'cert add admin --role admin --in prod');
  };
  await issueAgain();
  await fails('admin', 'role', 7, 'admin was revoked');
  await succeeds('n1', 'readmit admin');
  await issueAgain();
  expect(await succeeds('admin', 'role')).toMatch(/^admin +\d{4}-\S+ +readmitted/m);
});

test('a change names the node that has not applied it, and a dead node can be revoked', async () => {
  await nodes[2]?.stop();
  await fails('admin', 'role delete b', 5, '\n  n3: ');
  expect(await succeeds('admin', 'revoke n3')).toMatch(/in force on +n1, n2\n/);
});

test('all kinds of audit events are logged at any level, and no output shows a secret', async () => {
  const pems = ['ca', 'n1', 'n2', 'n3', 'shop', 'admin'].map((name) =>
    readFileSync(fileOf(name), 'utf8'),
  );
  // Damage n1's private key with the secret, to provoke errors that could quote the file.
  writeFileSync(fileOf('n1'), pems[1]?.replace('KEY-----\n', `KEY-----\n${SECRET}`) ?? '');
  await eventually(
    'n1 has seen its broken file',
    () => nodes[0]?.log.includes('"audit":"identity"') === true,
  );
  expect((await kvctlAs('n1', 'cluster status')).code).toBe(2);
  await kvctlAs('shop', 'cluster status -o json');
  // The previous test has stopped n3.
  for (const port of metricsPorts.slice(0, 2))
    printed += await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
  await Promise.all(nodes.map((node) => node.stop()));
  const logs = nodes.map(({ log }) => log).join('');
  expect(new Set(logs.match(/(?<="audit":")\w+/g))).toEqual(
    new Set(['connected', 'refused', 'denied', 'admin', 'identity']),
  );
  expect(logs).toMatch(/"who":"admin\/admin".*revoked shop at /);
  expect(nodes[2]?.log).toContain('"audit":"connected"');
  const secretBytes = Buffer.from(SECRET);
  // Base64 has three forms of a text, by where it begins.
  const base64 = [0, 1, 2].map((at) => secretBytes.subarray(at, at + 9).toString('base64'));
  const pemLines = pems.flatMap((pem) => pem.match(/^[\w+/]{64}$/gm) ?? []);
  expect(pemLines.length).toBeGreaterThan(pems.length);
  const secrets = [
    SECRET,
    secretBytes.toString('hex'),
    secretBytes.join(','),
    ...base64,
    ...pemLines,
  ];
  expect(secrets.filter((secret) => (logs + printed).includes(secret))).toEqual([]);
});
