// Tests what the web console's server refuses: requests without its token, from other sites, with
// invalid input, or beyond the rights of its identity.
//
// `admin.send` makes a raw HTTP request with the console's token, and `admin.call` makes an API
// call. The token is the last 32 characters of `admin.address`.

import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { IdentitySource } from '../../../src/wire/tls/identity-source.js';
import { InProcessCluster } from '../../support/in-process-cluster.js';
import { settingsFor } from '../../support/unary-calls.js';
import { openConsole, type ConsoleClient } from './console-client.js';

const TARGET = { key: 'guarded', level: 'QUORUM', via: '' } as const;
const PUT = { ...TARGET, seen: { found: false }, base64: btoa('x'), ttl: '' };

let cluster: InProcessCluster;
let admin: ConsoleClient;
let adminIdentity: string;

const settingsWith = (identity: string) => ({
  ...settingsFor(cluster.endpoints),
  identity: new IdentitySource(identity),
});

beforeAll(async () => {
  cluster = await InProcessCluster.start(1, { tls: true });
  adminIdentity = await cluster.ca.identity('admin', 'operator');
  admin = await openConsole(settingsWith(adminIdentity));
});

afterAll(async () => {
  await admin[Symbol.asyncDispose]();
  await cluster[Symbol.asyncDispose]();
});

describe('a write is refused, and changes nothing,', () => {
  test.each([
    ['without a token', { headers: { authorization: '' } }, 401],
    ['with another token', { headers: { authorization: `Bearer ${'x'.repeat(32)}` } }, 401],
    ['under another host name', { headers: { host: 'other.test' } }, 403],
    ['under a name that only begins as ours', { headers: { host: '127.0.0.1.other.test' } }, 403],
    ['from another site', { headers: { origin: 'https://other.test' } }, 403],
    ['from another port of this machine', { headers: { origin: 'http://127.0.0.1:1' } }, 403],
    ['from a sandboxed page', { headers: { origin: 'null' } }, 403],
    ['by GET', { method: 'GET' }, 405],
    ['as a preflight', { method: 'OPTIONS' }, 405],
    ['if it is not JSON', { body: '{' }, 400],
    ['with an unknown field', { body: JSON.stringify({ ...PUT, force: true }) }, 400],
    ['with an unknown level', { body: JSON.stringify({ ...PUT, level: 'SOME' }) }, 400],
    ['with an unknown node', { body: JSON.stringify({ ...PUT, via: 'n9' }) }, 400],
    ['with a bad expiry', { body: JSON.stringify({ ...PUT, ttl: '5' }) }, 400],
    ['with bad base64', { body: JSON.stringify({ ...PUT, base64: '!' }) }, 400],
    [
      'with too large a value',
      { body: JSON.stringify({ ...PUT, base64: 'AAAA'.repeat(4e5) }) },
      400,
    ],
    ['with too large a body', { body: JSON.stringify(PUT).padEnd(25 * 2 ** 20) }, 400],
  ])('%s', async (_, change, status) => {
    const answer = await admin.send('/api/put', { body: JSON.stringify(PUT), ...change });
    expect(answer.status).toBe(status);
    expect(answer.headers).not.toHaveProperty('access-control-allow-origin');
    // An absent key has no version.
    expect(await admin.call('get', TARGET)).not.toHaveProperty('version');
  });
});

test('a valid write from the page of the console itself is accepted', async () => {
  const body = JSON.stringify({ ...PUT, key: 'allowed' });
  await admin.send('/api/put', { body, headers: { origin: admin.origin } });
  expect(await admin.call('get', { ...TARGET, key: 'allowed' })).toMatchObject({ preview: 'x' });
});

test('behind a proxy, both an API call and the page explain why the console refuses them', async () => {
  const origin = 'https://console.test';
  // The proxy rewrites Host. Browsers send an Origin when they load a module.
  expect(await admin.send('/main.js', { method: 'GET', headers: { origin } })).toMatchObject({
    status: 200,
  });
  const call = await admin.send('/api/cluster', { headers: { origin } });
  const page = await admin.send('/', { method: 'GET', headers: { host: 'console.test' } });
  expect(page.headers['content-type']).toMatch(/^text\/plain/);
  for (const { status, body } of [call, page])
    expect([status, body]).toEqual([
      403,
      expect.stringMatching(/came from .*console\.test.*ssh -L/s),
    ]);
});

test('the page comes with a policy that allows only its own files', async () => {
  const { status, headers } = await admin.send('/', { method: 'GET' });
  expect(status).toBe(200);
  expect(headers['content-security-policy']).toMatch(/^default-src 'none'; script-src 'self';/);
  expect(headers['content-security-policy']).not.toContain('unsafe');
});

test.each(['/../LICENSES', '/%2e%2e/kvctl.js', '/api/constructor'])(
  '%s is not found',
  async (path) => {
    const method = path.startsWith('/api/') ? 'POST' : 'GET';
    expect(await admin.send(path, { method })).toMatchObject({ status: 404 });
  },
);

test('no response contains a part of the identity file, or the access token', async () => {
  const files = ['/', '/main.js', '/style.css'].map((path) => admin.send(path, { method: 'GET' }));
  const bodies = [
    ...(await Promise.all(files)).map(({ body }) => body),
    JSON.stringify(await admin.call('cluster', {})),
    JSON.stringify(await admin.call('log', { node: '', text: '', warningsOnly: false })),
  ].join();
  // The full base64 lines of the identity file, and the token.
  const secrets = [...(adminIdentity.match(/^[\w+/]{64}$/gm) ?? []), admin.address.slice(-32)];
  expect(secrets.length).toBeGreaterThan(2);
  expect(secrets.filter((secret) => bodies.includes(secret))).toEqual([]);
});

test('each console has a token of its own, and the error for a port in use names that port', async () => {
  await using other = await openConsole(settingsWith(adminIdentity));
  expect(other.address.slice(-32)).not.toBe(admin.address.slice(-32));
  const port = Number(new URL(other.origin).port);
  await expect(openConsole(settingsWith(adminIdentity), { port })).rejects.toMatchObject({
    code: 'EADDRINUSE',
    message: `cannot listen on 127.0.0.1:${port}`,
  });
});

test('a read-only console reads, and refuses every call that changes something', async () => {
  await using ui = await openConsole(settingsWith(adminIdentity), { readOnly: true });
  expect(await ui.call('cluster', {})).toMatchObject({ readOnly: true });
  for (const name of ['put', 'delete', 'retryJob', 'fault', 'load', 'startProbe', 'stopProbe']) {
    expect((await ui.send(`/api/${name}`)).body).toContain('READ_ONLY');
  }
});

test('only the console of the local cluster can inject faults and generate load', async () => {
  const refused = { code: 'FORBIDDEN' };
  await expect(admin.call('fault', { fault: { kind: 'heal' } })).rejects.toMatchObject(refused);
  await expect(admin.call('load', { on: true })).rejects.toMatchObject(refused);
});

test('the console can do only what the role of its identity allows', async () => {
  await using reader = await openConsole(
    settingsWith(await cluster.ca.identity('reader', 'guest')),
  );
  expect((await reader.call('cluster', {})).partitions[0]).toMatchObject({ state: 'equal' });
  expect(await reader.call('get', TARGET)).not.toHaveProperty('traceId');
  expect(await reader.call('put', PUT)).toMatchObject({ failure: { code: 'FORBIDDEN' } });
  await expect(reader.call('requests', { failed: true })).rejects.toMatchObject({
    code: 'FORBIDDEN',
  });
  // The staleness probe writes keys, which a reader may not do.
  await reader.call('startProbe', { seconds: 60 });
  await expect
    .poll(() => reader.call('probe', {}))
    .toMatchObject({
      isRunning: false,
      failure: { code: 'FORBIDDEN' },
    });
});
