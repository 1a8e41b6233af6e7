import { copyFileSync, readdirSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { CaFolder } from '../../../cli/commands/cert/ca-folder.js';
import { loadConfig } from '../../../cli/commands/serve/config.js';
import { runNode, type RunningNode } from '../../../src/node/run-node.js';
import { parseIdentity } from '../../../src/wire/tls/identity.js';
import { kvctl, type KvctlResult } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { untilState } from '../../support/readiness.js';
import { tempFolder } from '../../support/temp-folder.js';
import { askAs } from '../../support/unary-calls.js';

// These tests run in order, and share one CA folder and one cluster.
const cwd = tempFolder();
const prod = join(cwd, 'prod');
const nodes: RunningNode[] = [];
let addresses: string[];

/**
 * Parses an identity file. Its `founders` are the initial members, if those differ from `members`.
 */
const read = (name: string) => parseIdentity(readFileSync(join(prod, `${name}.pem`), 'utf8'));

const inFolder = (line: string) => kvctl(`${line} --timeout 30s`, { cwd });

async function succeeds(line: string): Promise<KvctlResult> {
  const result = await inFolder(line);
  expect(result.code, result.stderr).toBe(0);
  return result;
}

async function start(id: string, more: object = {}): Promise<RunningNode> {
  const flags = { identity: join(prod, `${id}.pem`), data: join(cwd, id), replication: 1, ...more };
  const node = await runNode(
    loadConfig({ flags, environment: {}, file: undefined, isTerminal: false }),
  );
  nodes.push(node);
  return node;
}

beforeAll(async () => {
  addresses = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  await CaFolder.init(prod, 'prod', [{ id: 'n1', address: 'localhost:1', zone: 'a' }]);
});

afterAll(async () => {
  await Promise.all(nodes.map((node) => node.stop()));
});

test('a node is certified for a new address, and keeps its zone', async () => {
  const refused = await inFolder(`cert renew admin --address ${addresses[0]} --in prod`);
  expect(refused.code).not.toBe(0);
  expect(refused.stderr).toContain('members n1');
  await succeeds(`cert renew n1 --address ${addresses[0]} --offline --in prod`);
  expect(read('n1')).toMatchObject({ members: `n1=${addresses[0]}/a`, founders: undefined });
  expect(read('n1').certificate.checkIP('127.0.0.1')).toBeDefined();
  await CaFolder.open(prod).renew('all');
  const node = await start('n1');
  await succeeds('cluster init --identity prod/admin.pem');
  await untilState([{ id: 'n1', status: () => node.status() }], 'serving');
});

test('cluster add takes address and zone from the identity of the node, without access to the CA folder', async () => {
  await CaFolder.open(prod).add('n2', 'node', /* validForMs */ undefined, {
    id: 'n2',
    address: addresses[1]!,
    zone: 'b',
  });
  await start('n2');
  copyFileSync(join(prod, 'admin.pem'), join(cwd, 'admin.pem'));
  const { stdout, stderr } = await succeeds('cluster add n2 --identity admin.pem -o json');
  expect(stderr).not.toContain('"default"');
  expect(JSON.parse(stdout)).toMatchObject({ members: [{}, { address: addresses[1], zone: 'b' }] });
});

test('revoking a certified node that is not a member gives no warning about its name', async () => {
  await CaFolder.open(prod).add('n3', 'node', /* validForMs */ undefined, {
    id: 'n3',
    address: addresses[2]!,
    zone: 'c',
  });
  expect((await succeeds('revoke n3 --identity prod/admin.pem')).stderr).not.toContain('warning');
});

test('renewing skips revoked names, also the admin, and drops former members', async () => {
  await CaFolder.open(prod).add('n4', 'node', /* validForMs */ undefined, {
    id: 'n4',
    address: 'localhost:1',
    zone: 'c',
  });
  expect((await inFolder('revoke admin --identity prod/admin.pem')).stderr).toContain(
    'this would lock out admin',
  );
  await succeeds('revoke admin --identity prod/n1.pem');
  const { stdout, stderr } = await succeeds(
    `cert renew --members n1=${addresses[0]},n2=${addresses[1]} --in prod`,
  );
  expect(stdout.match(/\w+\.pem/g)).toEqual(['n1.pem', 'n2.pem']);
  expect(stderr).toMatch(
    /skipped admin: admin was revoked.*\nskipped n3: n3 was revoked.*\nskipped n4: it is not in/,
  );
  expect(read('n2')).toMatchObject({
    members: `n1=${addresses[0]}/a,n2=${addresses[1]}/b`,
    founders: `n1=${addresses[0]}/a`,
  });
});

test('without a cluster, kvctl renews with a warning, and a new CA issues no files for former members', async () => {
  await Promise.all(nodes.map((node) => node.stop()));
  const renew = ['cert', 'renew', '--new-ca', '--in', prod, '--timeout', '100ms'];
  const { code, stderr } = await kvctl(renew);
  expect(code, stderr).toBe(0);
  expect(stderr).toContain('could not read the revocations');
  // Replacing a CA takes three runs, and the command above was the first.
  for (const run of [2, 3]) expect(await CaFolder.open(prod).replaceCa()).toMatchObject({ run });
  expect(readdirSync(prod).filter((file) => file.endsWith('.old'))).toEqual([
    'n3.pem.old',
    'n4.pem.old',
  ]);
  // The files of n1, n2 and admin.
  expect(await CaFolder.open(prod).renew('all')).toHaveLength(3);
});

test('a name that was revoked stays locked out after renewals without the cluster, until it is readmitted', async () => {
  const [endpoint] = addresses as [string];
  await start('n1');
  await start('n2');
  const describeAs = (name: string) =>
    askAs(join(prod, `${name}.pem`), endpoint, (client) => client.describe());
  await expect(describeAs('admin')).rejects.toThrow('admin was revoked');
  const { stderr } = await succeeds('cert renew admin --in prod');
  expect(stderr).toContain('run kvctl readmit admin, and then kvctl cert renew admin --in prod');
  await expect(describeAs('admin')).rejects.toThrow('has not been readmitted');
  await succeeds('readmit admin --identity prod/n1.pem');
  await expect(describeAs('admin')).rejects.toThrow('needs a newer certificate');
  await succeeds('cert renew admin --in prod');
  expect(read('admin').holder.renewedAtMs).toBeUndefined();
  await describeAs('admin');
  // Repeating the readmission must not reject the new certificate.
  await succeeds('readmit admin --identity prod/n1.pem');
  await describeAs('admin');
  expect((await inFolder('readmit nobody --identity prod/admin.pem')).stderr).toContain(
    'nobody is not revoked',
  );
});

test('a renewal can take the revocations from the output of kvctl role', async () => {
  await CaFolder.open(prod).add('shop', 'writer');
  await succeeds('revoke shop --identity prod/admin.pem');
  const { stdout: input } = await succeeds('role -o json --identity prod/admin.pem');
  const line = 'cert renew --all --revocations - --in prod';
  expect((await kvctl(line, { cwd, input: '' })).code).toBe(2);
  expect((await kvctl(line, { cwd, input })).stderr).toContain('skipped shop');
  expect(read('n1').holder.renewedAtMs).toBeUndefined();
});
