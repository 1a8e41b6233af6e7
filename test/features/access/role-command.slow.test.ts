// Runs `kvctl role` as an admin against one node. Before each test, the only custom role is `app`,
// with the rules `APP`. `kvctlTranscript` returns `EXIT_CODE: OUTPUT`.

import { afterAll, beforeAll, beforeEach, expect, test } from 'vitest';
import { text } from '../../support/fake-node.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk, kvctlTranscript } from '../../support/kvctl.js';
import { codeOf, setAccess } from '../../support/set-access.js';
import { askAs } from '../../support/unary-calls.js';

const APP = { read: ['a/'], write: ['b/', 'c/'], perSecond: 50 };
const REMOVED =
  'removed from role app: read "a/", write "b/", write "c/", the limit of 50 calls a second';
let cluster: InProcessCluster;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true });
  for (const role of ['admin', 'app']) cluster.write(role, await cluster.ca.identity(role, role));
});
beforeEach(() => setAccess(cluster, { roles: { app: APP } }));
afterAll(() => cluster[Symbol.asyncDispose]());

const asAdmin = (input = '') => ({
  endpoints: cluster.endpoints,
  env: { QUORATE_IDENTITY: cluster.fileOf('admin') },
  input,
});
const jsonOf = async (line: string, input?: string) =>
  JSON.parse(await kvctlOk(`${line} -o json --timeout 20s`, asAdmin(input))) as {
    changes: string[];
    roles: Record<string, typeof APP>;
  };
const readRoles = async () => (await jsonOf('role')).roles;

test('role set replaces all rules, and its output and the audit log name what it removed', async () => {
  const logged = cluster.log.length;
  expect(await kvctlOk('role set app --read extra/', asAdmin())).toContain(REMOVED);
  expect(await readRoles()).toEqual({ app: { read: ['extra/'], write: [] } });
  expect(cluster.log.slice(logged).map((line): unknown => JSON.parse(line))).toContainEqual(
    expect.objectContaining({ audit: 'admin', message: `admin (role admin) ${REMOVED}` }),
  );
});

test.each([
  // The second column says whether the command removes the existing rules.
  ['set app --read extra/', true],
  ['delete app', true],
  ['load -', true],
  ['grant app --read extra/', false],
])('role %s --dry-run shows the same changes, and makes none', async (line, removes) => {
  // The input of `load -`: a file without roles.
  const file = '{"format":1}';
  const preview = await jsonOf(`role ${line} --dry-run`, file);
  expect(preview).toMatchObject({
    dryRun: true,
    removed: removes ? [{ role: 'app', ...APP }] : [],
  });
  expect(await readRoles()).toEqual({ app: APP });
  expect(await jsonOf(`role ${line}`, file)).toMatchObject({ ...preview, dryRun: false });
  expect(preview.changes.includes(REMOVED)).toBe(removes);
});

test('role grant keeps all other rules, also while other admins grant', async () => {
  const prefixes = ['p/', 'q/', 'r/', 's/'];
  await Promise.all(prefixes.map((prefix) => jsonOf(`role grant app --write ${prefix}`)));
  const { app } = await readRoles();
  expect({ ...app, write: app?.write.sort() }).toEqual({
    ...APP,
    write: [...APP.write, ...prefixes],
  });
  expect(await jsonOf('role grant app --read a/ --write p/')).toMatchObject({ changes: [] });
  await jsonOf('role grant app --per-second 500');
  expect((await readRoles())['app']).toMatchObject({ read: APP.read, perSecond: 500 });
});

test('the advice for an unknown role defines it', async () => {
  await setAccess(cluster, {});
  const put = () =>
    askAs(cluster.fileOf('app'), cluster.node().endpoint, (node) =>
      node.put(text('k/1'), text('v')),
    );
  const [, advice = ''] = /kvctl (role .*)/.exec(await put().then(() => '', String)) ?? [];
  expect(await kvctlTranscript(advice.replace('PREFIX', 'k/'), asAdmin())).toMatch(
    /^0: .*created role app/s,
  );
  expect(await codeOf(put())).toBe('ok');
});

/** With the three prefixes of `APP`, these are one more than a role may have. */
const FOURTEEN_PREFIXES = Array.from({ length: 14 }, (_, at) => `--read ${at}`).join(' ');

test.each([
  ['grant app', /^2: .*specify --read, --write or --per-second/],
  ['grant typo --per-second 5', /^3: .*no custom role "typo"/],
  ['grant writer --read a --dry-run', /^2: .*is built in/],
  ['set a/b --read a --dry-run', /^2: .*a name must be/],
  [`grant app ${FOURTEEN_PREFIXES} --dry-run`, /^2: .*17 prefixes, the limit is 16/],
  [`grant app ${FOURTEEN_PREFIXES}`, /^2: .*17 prefixes, the limit is 16/],
])('role %s is refused', async (line, message) => {
  expect(await kvctlTranscript(`role ${line}`, asAdmin())).toMatch(message);
});
