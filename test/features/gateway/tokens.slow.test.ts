// Tests a gateway with `--tokens`, whose folder has an identity file and a token file per client.
// It starts with the identities `shop`, `reports` and the revoked `fired`, and with
// `orphan.tokens`, whose identity is missing. Tests add further identities of their own.
//
// `as(token)` adds a token to a request, and `statusOf` puts a key that `shop` may write. A
// revocation rejects only certificates from before its time, so one with a recent `notBeforeMs`
// works again.

import { once } from 'node:events';
import {
  appendFileSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { Gateway, type HttpOptions } from '../../support/gateway.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { kvctlOk, kvctlTranscript } from '../../support/kvctl.js';
import { setAccess } from '../../support/set-access.js';

const ROLES = {
  shop: { write: ['shop/', 'idempotency/shop/'] },
  reports: { read: ['shop/'], write: ['reports/'] },
  slow: { write: ['shop/'], perSecond: 1 },
};
const REVOKED = { fired: new Date(Date.now() - 60_000).toISOString() };
const CHALLENGE = 'Bearer realm="quorate"';
const INVALID_TOKEN = `${CHALLENGE}, error="invalid_token"`;
let cluster: InProcessCluster;
let gateway: Gateway;
let folder: string;
let tokens: Record<'shop' | 'reports' | 'fired', string>;

const fileOf = (name: string) => join(folder, `${name}.pem`);
const addToken = async (name: string) => (await kvctlOk(['token', 'add', fileOf(name)])).trim();
async function addIdentity(name: string, role: string): Promise<string> {
  writeFileSync(fileOf(name), await cluster.ca.identity(role, name), { mode: 0o600 });
  return addToken(name);
}
function replaceIdentity(name: string, pem: string): void {
  writeFileSync(`${fileOf(name)}.new`, pem, { mode: 0o600 });
  renameSync(`${fileOf(name)}.new`, fileOf(name));
}
const as = (token: string, { body, headers }: HttpOptions = {}): HttpOptions => ({
  body,
  headers: { ...headers, authorization: `Bearer ${token}` },
});
const statusOf = async (token: string, line = 'PUT /v1/keys/shop/a') =>
  (await gateway.call(line, as(token))).status;

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true, flags: { replication: 1 } });
  await setAccess(cluster, { roles: ROLES, revoked: REVOKED });
  mkdirSync((folder = join(cluster.folder, 'clients')));
  const [shop, reports, fired] = await Promise.all([
    addIdentity('shop', 'shop'),
    addIdentity('reports', 'reports'),
    addIdentity('fired', 'shop'),
  ]);
  tokens = { shop, reports, fired };
  writeFileSync(join(folder, 'orphan.tokens'), `sha256:${'0'.repeat(64)}\n`);
  gateway = await Gateway.startWithMetrics(cluster.endpoints, ['--tokens', folder]);
});
afterAll(async () => {
  await gateway.stop('SIGKILL');
  await cluster[Symbol.asyncDispose]();
});

test("a token has its identity's rights, and the nodes audit it by name", async () => {
  expect(await statusOf(tokens.shop)).toBe(200);
  expect(await statusOf(tokens.reports, 'GET /v1/keys/shop/a')).toBe(200);
  expect(await gateway.call('DELETE /v1/keys/shop/a', as(tokens.reports))).toMatchObject({
    status: 403,
    headers: { 'www-authenticate': `${CHALLENGE}, error="insufficient_scope"` },
  });
  expect(await statusOf(tokens.reports, 'POST /v1/jobs/mail')).toBe(403);
  expect(cluster.log.join('\n')).toContain('reports (role reports) may not write this key');
});

test('without a valid token in the header, only the health routes and the description answer', async () => {
  const hash = /sha256:(\w+)/.exec(readFileSync(join(folder, 'shop.tokens'), 'utf8'))?.[1] ?? '';
  for (const [line, authorization] of [
    ['GET /v1/keys/shop/a', undefined],
    ['GET /v1/watch', `Bearer ${hash}`],
    ['GET /v1/keys/shop/a', tokens.shop],
    [`GET /v1/keys/shop/a?access_token=${tokens.shop}`, undefined],
  ] as const)
    expect(
      await gateway.call(line, { headers: authorization ? { authorization } : {} }),
    ).toMatchObject({
      status: 401,
      headers: {
        'www-authenticate': authorization?.startsWith('Bearer') ? INVALID_TOKEN : CHALLENGE,
      },
    });
  for (const path of ['/health/live', '/health/ready', '/openapi.json'])
    expect((await gateway.call(`GET ${path}`)).status).toBe(200);
  expect(await gateway.logged('gateway.refused')).toMatchObject({ code: 'INVALID_TOKEN' });
});

test('identities have separate idempotency keys, and are told how to get the right to them', async () => {
  const options = { headers: { 'idempotency-key': 'k' } };
  expect((await gateway.call('POST /v1/counters/shop/n', as(tokens.shop, options))).status).toBe(
    200,
  );
  const add = () => gateway.call('POST /v1/counters/reports/n', as(tokens.reports, options));
  expect((await add()).json['advice']).toContain(
    'kvctl role grant reports --write idempotency/reports/',
  );
  const reports = { ...ROLES.reports, write: ['reports/', 'idempotency/reports/'] };
  await setAccess(cluster, {
    roles: { ...ROLES, reports },
    revoked: REVOKED,
  });
  expect((await add()).json).toEqual({ value: 1 });
});

test('a revoked or missing identity is logged, and a renewed one works without a restart', async () => {
  expect(await gateway.logged('gateway.identity-rejected')).toMatchObject({ identity: 'fired' });
  expect((await gateway.logged('gateway.file-invalid'))['msg']).toContain('orphan.pem');
  expect(await gateway.metric('identity_connected{identity="fired"}')).toBe(0);
  expect(await gateway.call('GET /v1/keys/shop/a', as(tokens.fired))).toMatchObject({
    status: 401,
    headers: { 'www-authenticate': INVALID_TOKEN },
    json: {
      code: 'UNAUTHENTICATED',
      retryable: false,
      detail: expect.stringContaining('the nodes reject fired'),
    },
  });
  const repeat = as(tokens.fired, { headers: { 'idempotency-key': 'k' } });
  expect((await gateway.call('POST /v1/counters/shop/n', repeat)).status).toBe(401);
  const renewed = await cluster.ca.identity('shop', 'fired', { notBeforeMs: Date.now() - 1_000 });
  replaceIdentity('fired', renewed);
  await expect.poll(() => statusOf(tokens.fired)).toBe(200);
  expect(await gateway.logged('gateway.identity-accepted')).toMatchObject({ identity: 'fired' });
});

test('a token works at once, and removing it ends only its own watches and waits', async () => {
  const old = await addIdentity('rotating', 'shop');
  expect(await statusOf(old)).toBe(200);
  const next = await addToken('rotating');
  using oldWatch = await gateway.watch('prefix=shop/r', undefined, as(old).headers);
  using nextWatch = await gateway.watch('prefix=shop/r', undefined, as(next).headers);
  await gateway.call('POST /v1/locks/held?namespace=shop/&ttl=1h', as(next));
  const waits = ['jobs/none', 'locks/held'].map((path) =>
    statusOf(old, `POST /v1/${path}?namespace=shop/&wait=60s`),
  );
  // Two watches and two waits.
  await expect.poll(() => gateway.metric('long_requests_in_flight{identity="rotating"}')).toBe(4);
  const listed = await kvctlOk(['token', 'list', fileOf('rotating'), '-o', 'json']);
  const [{ id }] = JSON.parse(listed) as [{ id: string }];
  const ended = once(oldWatch.response, 'end');
  await kvctlOk(['token', 'remove', fileOf('rotating'), id]);
  await ended;
  expect(oldWatch.events.at(-1)).toMatchObject({ type: 'problem', status: 401 });
  expect(await Promise.all(waits)).toEqual([401, 401]);
  expect([await statusOf(old), await statusOf(next, 'PUT /v1/keys/shop/r')]).toEqual([401, 200]);
  await expect.poll(nextWatch.keys).toEqual(['shop/r']);
  rmSync(join(folder, 'rotating.tokens'));
  await expect.poll(() => nextWatch.events.at(-1)).toMatchObject({ type: 'problem', status: 401 });
});

test("a role's rate limit holds back only the tokens of its identities", async () => {
  const token = await addIdentity('slow', 'slow');
  let answered = 0;
  for (let n = 0; n < 100; n++)
    void statusOf(token).then(
      () => answered++,
      () => {},
    );
  await expect.poll(() => answered).toBeGreaterThan(0);
  for (let n = 0; n < 100; n++) expect(await statusOf(tokens.shop)).toBe(200);
  expect(answered).toBeLessThan(100);
});

test('an identity may be a folder, as cert-manager writes it', async () => {
  const path = join(folder, 'mounted');
  const pem = await cluster.ca.identity('shop', 'mounted');
  const blocks = pem.match(/-----BEGIN[^]+?-----END[^\n]+\n/g) ?? [];
  const [leaf = '', ca = ''] = blocks.filter((block) => block.includes('CERTIFICATE'));
  const key = blocks.find((block) => block.includes('PRIVATE KEY')) ?? '';
  mkdirSync(path);
  for (const [name, text] of Object.entries({ 'tls.key': key, 'tls.crt': leaf, 'ca.crt': ca }))
    writeFileSync(join(path, name), text, { mode: 0o600 });
  expect(await statusOf((await kvctlOk(['token', 'add', path])).trim())).toBe(200);
});

const revoke = (name: string, atMs: number) =>
  setAccess(cluster, {
    roles: ROLES,
    revoked: { ...REVOKED, [name]: new Date(atMs).toISOString() },
  });

test.each([
  {
    name: 'demoted',
    ended: 503,
    refused: 403,
    change: async (name: string) =>
      replaceIdentity(name, await cluster.ca.identity('reports', name)),
  },
  {
    name: 'renamed',
    ended: 503,
    refused: 403,
    change: async (name: string) =>
      replaceIdentity(name, await cluster.ca.identity('reports', 'other')),
  },
  {
    name: 'emptied',
    ended: 503,
    refused: 503,
    change: async (name: string) => replaceIdentity(name, ''),
  },
  {
    name: 'unreachable',
    ended: 503,
    refused: 503,
    change: async (name: string) => {
      // A link to itself fails like a folder without permissions, even for root.
      symlinkSync(fileOf(name), `${fileOf(name)}.new`);
      renameSync(`${fileOf(name)}.new`, fileOf(name));
    },
  },
  {
    name: 'deleted',
    ended: 401,
    refused: 401,
    change: async (name: string) => rmSync(fileOf(name)),
  },
  {
    name: 'revoked',
    ended: 401,
    refused: 401,
    change: (name: string) => revoke(name, Date.now() - 10_000),
  },
])(
  'if an identity is $name, its watches and waits end with $ended, and its writes get $refused',
  async ({ name, ended, refused, change }) => {
    const token = await addIdentity(name, 'shop');
    using watch = await gateway.watch('prefix=shop/w', undefined, as(token).headers);
    await gateway.call(`POST /v1/locks/${name}?namespace=shop/&ttl=1h`, as(tokens.shop));
    const waits = ['jobs', 'locks'].map((route) =>
      statusOf(token, `POST /v1/${route}/${name}?namespace=shop/&wait=60s`),
    );
    // The watch and the two waits.
    await expect.poll(() => gateway.metric(`long_requests_in_flight{identity="${name}"}`)).toBe(3);
    await change(name);
    expect(await Promise.all(waits)).toEqual([ended, ended]);
    await expect.poll(() => watch.events.at(-1)).toMatchObject({ type: 'problem', status: ended });
    expect(await statusOf(token)).toBe(refused);
    replaceIdentity(
      name,
      await cluster.ca.identity('shop', name, { notBeforeMs: Date.now() - 1_000 }),
    );
    await expect.poll(() => statusOf(token)).toBe(200);
  },
);

test('while an identity cannot be loaded, a repeated request gets the outcome unknown, because its first copy may have taken effect', async () => {
  const token = await addIdentity('repeating', 'writer');
  const add = (headers = {}) => gateway.call('POST /v1/counters/repeated', as(token, { headers }));
  const key = { 'idempotency-key': 'k' };
  expect((await add(key)).status).toBe(200);
  replaceIdentity('repeating', '');
  await expect.poll(() => statusOf(token)).toBe(503);
  expect((await add(key)).json).toMatchObject({ status: 503, outcome: 'unknown', retryable: true });
  expect((await add()).json).toMatchObject({ status: 503, outcome: 'none' });
});

test('a watch outlasts a renewal, and the revocation of the old certificate', async () => {
  const token = await addIdentity('renewed', 'shop');
  using watch = await gateway.watch('prefix=shop/renewed', undefined, as(token).headers);
  const notBeforeMs = Date.now() - 1_000;
  replaceIdentity('renewed', await cluster.ca.identity('shop', 'renewed', { notBeforeMs }));
  // A new token makes the gateway read its folder.
  expect(await statusOf(await addToken('renewed'))).toBe(200);
  await revoke('renewed', notBeforeMs - 10_000);
  expect(await statusOf(token, 'PUT /v1/keys/shop/renewed')).toBe(200);
  await expect.poll(watch.keys).toEqual(['shop/renewed']);
});

test('an expired identity gets 401, but nodes that the gateway does not trust are a 502', async () => {
  const validity = { notBeforeMs: Date.now() - 120_000, notAfterMs: Date.now() - 60_000 };
  replaceIdentity('expired', await cluster.ca.identity('shop', 'expired', validity));
  const token = await addToken('expired');
  expect(await statusOf(token, 'POST /v1/jobs/a?namespace=shop/&wait=60s')).toBe(401);
  // This cluster has no TLS, so the gateway cannot verify its nodes.
  await using plain = await InProcessCluster.start(1, { flags: { replication: 1 } });
  await using other = await Gateway.start(plain.endpoints, ['--tokens', folder]);
  await expect.poll(() => other.process.output.stderr).toContain('the nodes reject shop');
  expect((await other.call('GET /v1/keys/shop/a', as(tokens.shop))).status).toBe(502);
});

test('a file that was edited by hand keeps its valid lines', async () => {
  const path = join(folder, 'shop.tokens');
  writeFileSync(path, `\uFEFF# for the web servers\r\n${readFileSync(path, 'utf8').trim()}\r\n`);
  // A token in place of its hash is an invalid line.
  appendFileSync(path, tokens.reports);
  await expect.poll(() => gateway.process.output.stderr).toContain('line 3 is not the hash');
  expect(await statusOf(tokens.shop)).toBe(200);
});

test('no token is stored or logged', () => {
  const texts = [
    gateway.process.output.stderr,
    readFileSync(join(folder, 'reports.tokens'), 'utf8'),
  ];
  for (const token of Object.values(tokens)) expect(texts.join()).not.toContain(token.slice(-20));
});

test.each([
  ['gateway --tokens FOLDER --host 127.0.0.2', '2: .*unencrypted.*--behind-tls-proxy'],
  ['gateway --behind-tls-proxy --host 127.0.0.2', '2: .*requires --tokens'],
  ['gateway --stop-delay 5', '2: .*with a unit'],
  ['gateway --tokens FOLDER/shop.pem', '2: .*must be a folder'],
  ['gateway --tokens FOLDER --identity FOLDER/shop.pem', '2: .*cannot be combined'],
  ['token remove FOLDER/shop.pem 00000000', '3: .*shop has no token 00000000'],
  ['token add FOLDER/none.pem', '2: .*cannot be read'],
])('kvctl %s fails with the exit code and message %s', async (command, message) => {
  const args = command.split(' ').map((word) => word.replace('FOLDER', folder));
  expect(await kvctlTranscript(args)).toMatch(new RegExp(`^${message}`, 's'));
});
