// `kvctl cert init --kubernetes` and `kvctl cert secrets`. The CA folder `prod` is for the
// Kubernetes namespace `db`. `other` is an unrelated CA, one of whose files is copied into `prod`
// as `foreign.pem`.
import { execFile } from 'node:child_process';
import { copyFileSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { beforeAll, expect, test } from 'vitest';
import type { KubernetesSecret } from '../../../cli/commands/cert/kubernetes.js';
import { parseIdentity } from '../../../src/wire/tls/identity.js';
import { kvctl, kvctlOk } from '../../support/kvctl.js';
import { tempFolder } from '../../support/temp-folder.js';

const cwd = tempFolder();
const MEMBERS =
  'quorate-0=quorate-0.quorate.db.svc:7101/a,quorate-1=quorate-1.quorate.db.svc:7101/b,quorate-2=quorate-2.quorate.db.svc:7101/c';

const run = (file: string, ...args: string[]) => promisify(execFile)(file, args, { cwd });
const cert = (line: string) => kvctlOk(`cert ${line}`, { cwd });
const textOf = (name: string): string => readFileSync(join(cwd, 'prod', `${name}.pem`), 'utf8');

/** The decoded files that `kvctl cert secrets` prints, by `SECRET/FILE`. */
async function printedFiles(line: string): Promise<Record<string, string>> {
  const { items } = JSON.parse(await cert(`secrets ${line}`)) as {
    items: KubernetesSecret[];
  };
  return Object.fromEntries(
    items.flatMap(({ metadata, data }) =>
      Object.entries(data).map(([file, text]) => [`${metadata.name}/${file}`, atob(text)]),
    ),
  );
}

beforeAll(async () => {
  await cert('init prod --kubernetes db');
  await cert('init other --members n1=127.0.0.1:1');
  copyFileSync(join(cwd, 'other/admin.pem'), join(cwd, 'prod/foreign.pem'));
});

test('git add ignores a CA folder', async () => {
  await run('git', 'init');
  expect((await run('git', 'add', '--dry-run', '.')).stdout).toBe('');
});

test('--kubernetes certifies three pods and a read-only backup job', () => {
  const { members, certificate } = parseIdentity(textOf('quorate-1'));
  expect(members).toBe(MEMBERS);
  expect(certificate.checkHost('quorate-1.quorate.db.svc')).toBeDefined();
  expect(parseIdentity(textOf('backup')).holder.role).toBe('reader');
});

test('the Secrets contain only the requested identities', async () => {
  const backup = { 'quorate-backup/identity.pem': textOf('backup') };
  expect(await printedFiles('backup --in prod')).toEqual(backup);
  expect(await printedFiles('backup --nodes --in prod')).toEqual({
    ...backup,
    'quorate-identities/quorate-0.pem': textOf('quorate-0'),
    'quorate-identities/quorate-1.pem': textOf('quorate-1'),
    'quorate-identities/quorate-2.pem': textOf('quorate-2'),
  });
});

test("the nodes' Secret keeps a former member until its file is deleted", async () => {
  const added = 'quorate-identities/quorate-3.pem';
  await cert(`init scaled --members ${MEMBERS}`);
  await cert('add quorate-3 --role node --address quorate-3.quorate.db.svc:7101 --in scaled');
  expect(Object.keys(await printedFiles('--nodes --in scaled'))).toContain(added);
  // Drops quorate-3 from the member list.
  await cert(`renew admin --members ${MEMBERS} --in scaled`);
  expect(Object.keys(await printedFiles('--nodes --in scaled'))).toContain(added);
  rmSync(join(cwd, 'scaled/quorate-3.pem'));
  expect(Object.keys(await printedFiles('--nodes --in scaled'))).not.toContain(added);
});

test.each([
  ['init new', '--members <list> or --kubernetes <namespace>'],
  ['init new --kubernetes My.Space', '1 to 63 characters'],
  ['init new --kubernetes db --members n1=127.0.0.1:1', 'cannot be used with'],
  ['secrets --in prod', '--nodes, or both'],
  ['secrets backup ca --in prod', 'not an identity'],
  ['secrets backup missing --in prod', 'missing.pem'],
  ['secrets foreign --in prod', 'another CA'],
  ['secrets My_App --in prod', '1 to 63 characters'],
  ['secrets identities --in prod', 'reserved'],
  ['secrets quorate-0 --in prod', 'is a node'],
  ['secrets --nodes --in other', 'not the name of a pod'],
])('cert %s fails without output', async (line, message) => {
  expect(await kvctl(`cert ${line}`, { cwd })).toMatchObject({
    code: 2,
    stdout: '',
    stderr: expect.stringContaining(message),
  });
});
