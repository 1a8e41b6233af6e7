import { spawnSync } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { beforeAll, expect, test } from 'vitest';
import { ROOT } from '../../support/paths.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

// Installs the packed package in a project of its own, together with the libraries that it has
// adapters for, and with common frameworks and test runners. The constants are programs that the
// tests at the end of the file write into that project and run.
//
// `run` runs a command in the test project, requires exit code 0, and returns its stdout. Most
// tests compare that with what the `console.log` calls of their program must print, in order.

const LIBRARIES = [
  'keyv@5.6.0',
  'keyv-6@npm:keyv@6.2.0',
  '@keyv/test-suite@2.1.2',
  'cache-manager@7.2.9',
  'typescript@5.9.3',
  'vitest@4.1.12',
  'unstorage@1.17.6',
  'express@5.3.0',
  'express-session@1.19.0',
  '@types/express-session@1.19.0',
  'esbuild@0.28.2',
  'next@16.5.3',
  'nitropack@2.14.0',
  'react@19.3.1',
  'react-dom@19.3.1',
  'jest@30.5.2',
  'jest-environment-jsdom@30.5.2',
  'jsdom@26.1.0',
];

const KEYV_TESTS = `
import suite, { keyvIteratorTests } from '@keyv/test-suite';
import Keyv from 'keyv';
import { KeyvQuorate } from 'quorate/keyv';
import { startTestStore } from 'quorate/testing';
import * as vitest from 'vitest';

const store = await startTestStore();
vitest.afterAll(() => store.close());
suite(vitest, Keyv, () => new KeyvQuorate(store.kv));
keyvIteratorTests(vitest, Keyv, () => new KeyvQuorate(store.kv));
`;

const CACHE_TESTS = `
import { createCache } from 'cache-manager';
import Keyv from 'keyv';
import Keyv6 from 'keyv-6';
import { jsonCodec } from 'quorate';
import { KeyvQuorate } from 'quorate/keyv';
import { startTestStore } from 'quorate/testing';
import { afterAll, expect, test, vi } from 'vitest';

const store = await startTestStore({ nodes: 3 });
const kv = store.kv.with({ timeoutMs: 60_000 });
afterAll(() => store.close());

test('keyv 6 reads what earlier releases stored, and makes one call for many keys', async () => {
  const stored = ['keyv//old::k', 'keyv//other::k'].map((key) => [key, '{"value":1}']);
  await kv.withCodec(jsonCodec).putMany(stored);
  const adapter = new KeyvQuorate(kv);
  const cache = new Keyv6({ store: adapter, namespace: 'old' });
  const singles = [vi.spyOn(adapter, 'set'), vi.spyOn(adapter, 'delete')];
  await cache.setMany([{ key: 'a', value: 2 }, { key: 'b', value: 3, ttl: 3_600_000 }]);
  expect(await cache.deleteMany(['a', 'c'])).toEqual([true, false]);
  const entries = [];
  for await (const entry of cache.iterator()) entries.push(entry);
  expect(entries).toEqual([['b', 3], ['k', 1]]);
  expect(await kv.getEntry('keyv//old::b')).toHaveProperty('expiresAtMs');
  for (const single of singles) expect(single).not.toHaveBeenCalled();
  await cache.clear();
  expect([await kv.count('keyv//old'), await kv.count('keyv//other')]).toEqual([0, 1]);
});

test('namespaces of keyv 6 share an adapter, and the deletes of a clear travel together', async () => {
  const adapter = new KeyvQuorate(kv, { prefix: 'shared/' });
  const caches = ['a', 'ab', undefined].map((namespace) => new Keyv6({ store: adapter, namespace }));
  const keys = Array.from({ length: 2_500 }, (_, n) => 'k' + n);
  for (const [value, cache] of caches.entries()) await cache.setMany(keys.map((key) => ({ key, value })));
  const reads = vi.spyOn(Object.getPrototypeOf(kv), 'get');
  await caches[0].clear();
  expect(reads).not.toHaveBeenCalled();
  expect(await kv.count('shared/')).toBe(2 * keys.length);
  expect(await Promise.all(caches.map((cache) => cache.get('k7')))).toEqual([undefined, 1, 2]);
});

test('cache-manager sees the writes that it does not wait for', async () => {
  const cache = createCache({ stores: [new Keyv(new KeyvQuorate(kv))], nonBlocking: true });
  for (let n = 0; n < 20; n++) {
    await cache.set('k', 'old');
    await (n % 2 === 0 ? cache.del('k') : cache.clear());
    expect(await cache.get('k')).toBeUndefined();
    await cache.del('k');
    await cache.set('k', n);
    expect(await cache.get('k')).toBe(n);
  }
});
`;

/** A module of a project with `module: commonjs`, which has no top-level await. */
const COMMONJS_TYPESCRIPT_PROGRAM = `
import session = require('express-session');
import { createClient } from 'quorate';
import { quorateStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';
import type { startNode } from 'quorate/node';
import { startTestStore } from 'quorate/testing';
import { quorateDriver } from 'quorate/unstorage';

// A client that is never used does not keep the process running.
new KeyvQuorate(createClient('127.0.0.1:7101'));

startTestStore().then(async (store) => {
  const kvs = [1, 2, 3].map(() => createClient({ endpoints: store.endpoints, timeoutMs: 60_000 }));
  const sessions = quorateStore(session, kvs[0]);
  sessions.set('id', { cookie: { originalMaxAge: 60_000 } });
  console.log(await new Promise((resolve) => sessions.get('id', (_, found) => resolve(found))));
  console.log(await new KeyvQuorate(kvs[1]).set('k', 1), await quorateDriver(kvs[2]).getItem('k'));
  await Promise.all(kvs.map((kv) => kv.close()));
  await store.close();
});
`;

/**
 * Uses keyv 5, keyv 6, unstorage and express-session in turn. The session expires before the third
 * visit.
 */
const ADAPTERS_PROGRAM = `
import { once } from 'node:events';
import express from 'express';
import session from 'express-session';
import Keyv, { type KeyvStoreAdapter } from 'keyv';
import Keyv6 from 'keyv-6';
import { quorateStore } from 'quorate/express-session';
import { KeyvQuorate } from 'quorate/keyv';
import { startTestStore } from 'quorate/testing';
import { quorateDriver } from 'quorate/unstorage';
import { createStorage } from 'unstorage';

await using store = await startTestStore();
const cache = new Keyv(new KeyvQuorate(store.kv) satisfies KeyvStoreAdapter);
await cache.set('k', 'keyv');
console.log(await cache.get('k'));

const other = new Keyv6({ store: new KeyvQuorate(store.kv), namespace: 'other' });
const named = new Keyv6({ store: new KeyvQuorate(store.kv), namespace: 'named' });
await named.setMany([{ key: 'a', value: 1 }, { key: 'b', value: 2, ttl: 3_600_000 }]);
await other.clear();
console.log(await named.deleteMany(['a', 'c']), await named.getMany(['a', 'b']), await store.kv.count('keyv//named'));

const storage = createStorage({ driver: quorateDriver(store.kv) });
let told = '';
await storage.watch((event, key) => (told ||= event + ' ' + key));
while (told === '') await storage.setItem('a:b', { n: 1 });
console.log(told, await storage.getKeys('a'), await storage.getItem('a:b'));
await storage.clear();
console.log(await storage.hasItem('a:b'));
await storage.unwatch();

const options = { secret: 's', resave: false, saveUninitialized: false, cookie: { maxAge: 60_000 } };
const server = express()
  .use(session({ ...options, store: quorateStore(session, store.kv) }))
  .use(({ session }: any, response: any) => response.json((session.n = (session.n ?? 0) + 1)))
  .listen(0, '127.0.0.1');
await once(server, 'listening');
let cookie = '';
async function visit() {
  const url = 'http://127.0.0.1:' + (server.address() as any).port;
  const response = await fetch(url, { headers: { cookie } });
  cookie = response.headers.get('set-cookie') ?? cookie;
  return response.text();
}
console.log(await visit(), await visit(), await store.advance(62_000).then(visit));
server.close();
`;

/**
 * Increments a counter through each bundle, and prints whether the bundle has leaked a global
 * `require`.
 */
const BUNDLES_PROGRAM = `
const { startTestStore } = require('quorate/testing');
startTestStore().then(async (store) => {
  for (const file of ['./bundled.mjs', './bundled.cjs']) {
    const kv = await (await import(file)).connect(store.endpoints);
    console.log(await kv.counter('c').add(), 'require' in globalThis);
    await kv.close();
  }
  await store.close();
});
`;

const NODES_PROGRAM = `
import { spawn } from 'node:child_process';
import { connect } from 'quorate';
import { startNode } from 'quorate/node';

const [own, port] = process.argv.slice(2);
const patient = { timeoutMs: 60_000, connectTimeoutMs: 60_000 };
const node = await startNode({ node: 'n1', members: 'n1=127.0.0.1:' + own, data: 'data' });
await node.ready();
console.log(await (await node.connect(patient)).counter('c').add(1));
await node.stop();

const dev = spawn('node_modules/.bin/kvctl', ['dev', '--port', port], { stdio: 'ignore' });
try {
  const kv = await connect({ ...patient, endpoints: '127.0.0.1:' + port });
  console.log(await kv.counter('c').add(2));
  await kv.close();
} finally {
  dev.kill();
}
`;

const SDK_TESTS = `
import { bytesCodec, connect, jsonCodec, KvError, SagaAbort } from 'quorate';
import { startTestStore } from 'quorate/testing';

let store, kv;
beforeAll(async () => {
  store = await startTestStore({ nodes: 3 });
  kv = await connect({ endpoints: store.endpoints, timeoutMs: 60_000, connectTimeoutMs: 60_000 });
}, 60_000);
afterAll(async () => {
  await kv.close();
  await store.close();
}, 60_000);

test('text, JSON and bytes', async () => {
  await kv.putMany([['a', 'text'], ['b', 'more']]);
  expect(await kv.getMany(['a', 'b'])).toEqual(['text', 'more']);
  await kv.withCodec(jsonCodec).atomic('json', () => ({ list: [1] }));
  expect(await kv.withCodec(jsonCodec).get('json')).toStrictEqual({ list: [1] });
  for (const bytes of [Buffer.of(1), Uint8Array.of(2)]) {
    await kv.withCodec(bytesCodec).put(bytes, bytes);
    expect(await kv.withCodec(bytesCodec).get(bytes)).toEqual(Uint8Array.from(bytes));
  }
  expect(await kv.count('')).toBe(5);
});

test('errors and signals', async () => {
  await expect(kv.withCodec(jsonCodec).put('k', new Set())).rejects.toBeInstanceOf(KvError);
  const lock = await kv.lock('l');
  lock.signal.addEventListener('abort', () => {});
  const controller = new AbortController();
  const waiting = kv.lock('l', { signal: controller.signal });
  controller.abort();
  await expect(waiting).rejects.toMatchObject({ code: 'CANCELLED' });
  expect(await lock.release()).toBe(true);
});

test('watches, jobs and sagas', async () => {
  let tell;
  const copy = await kv.cached({ key: 'w', onChange: (_, value) => tell(value) });
  const told = new Promise((resolve) => (tell = resolve));
  await kv.queue('q').add('job');
  const worker = kv.queue('q').work((data) => kv.put('w', data));
  expect(await told).toBe('job');
  await Promise.all([worker.stop(), copy.close()]);
  const run = ({ input }) => Promise.reject(new SagaAbort(input.why));
  const result = await kv.saga('s', [{ name: 'pay', run }]).run('1', { why: 'declined' });
  expect(result).toMatchObject({ state: 'undone', error: 'declined' });
});
`;

/** Each router has its own copy of the SDK, and both use the connection of the first. */
const NEXT_ROUTERS_FILES = {
  'web/visit.js': `
import { connect, jsonCodec, KvError, SagaAbort } from 'quorate';

const options = { timeoutMs: 60_000, connectTimeoutMs: 60_000 };

export async function visit(id) {
  const kv = await (globalThis.kv ??= connect({ ...options, endpoints: process.env.ENDPOINTS }));
  (globalThis.copies ??= new Set()).add(KvError);
  const error = await kv.withCodec(jsonCodec).put('k', new Set()).catch((thrown) => thrown);
  let runs = 0;
  const run = () => Promise.reject(new SagaAbort('declined ' + ++runs));
  const result = await kv.saga('buy', [{ name: 'pay', run }]).run(id, 1);
  return [globalThis.copies.size, error instanceof KvError, result.error];
}
`,
  'web/app/router/route.js': `
import { visit } from '../../visit.js';
export const dynamic = 'force-dynamic';
export const GET = async () => Response.json(await visit('app'));
`,
  'web/pages/api/router.js': `
import { visit } from '../../visit.js';
export default async (_, response) => response.json(await visit('pages'));
`,
  'web/next.config.js': `
export default { experimental: { turbopackMinify: false, turbopackSourceMaps: false } };
`,
  'serve.js': `
import { once } from 'node:events';
import { createServer } from 'node:http';
import next from 'next';
import { startTestStore } from 'quorate/testing';

const store = await startTestStore();
process.env.ENDPOINTS = String(store.endpoints);
const app = next({ dir: 'web' });
await app.prepare();
const server = createServer(app.getRequestHandler()).listen(0, '127.0.0.1');
await once(server, 'listening');
for (const path of ['/router', '/api/router'])
  console.log(await (await fetch('http://127.0.0.1:' + server.address().port + path)).text());
process.exit();
`,
};

/** Each kind of read must give "1" when the page is requested, but not when it is built. */
const READS = {
  get: "kv.get('a', { consistency: 'ONE' })",
  count: "kv.count('a')",
  scan: "kv.scan({ prefix: 'a' })[Symbol.asyncIterator]().next().then(({ value }) => value.value)",
  snapshot: "kv.snapshot(['a', 'b']).then(([entry]) => entry.value)",
  transaction: "kv.transaction((tx) => tx.get('a'))",
  lazy: "createClient(options).get('a')",
  connect: "connect(options).then((own) => own.get('a'))",
};

/** With `cacheComponents`, a page may use neither the clock nor randomness before its first I/O. */
const NEXT_PRERENDER_FILES = {
  'cached/next.config.js': `
export default { cacheComponents: true, experimental: { cpus: 1, turbopackMinify: false, turbopackSourceMaps: false } };
`,
  'cached/app/layout.js': 'export default ({ children }) => <html><body>{children}</body></html>;',
  'cached/app/page.js': `
import { connect, createClient } from 'quorate';
import { Suspense } from 'react';

const options = { endpoints: process.env.ENDPOINTS, timeoutMs: 60_000 };
const kv = (globalThis.kv ??= createClient(options));
const reads = { ${Object.entries(READS)
    .map(([name, read]) => `${name}: () => ${read}`)
    .join()} };
const Read = async ({ name }) => <p>{name + '=' + (await reads[name]())}</p>;
export default () => Object.keys(reads).map((name) => <Suspense key={name}><Read name={name} /></Suspense>);
`,
  'prerender.js': `
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { promisify } from 'node:util';
import next from 'next';
import { startTestStore } from 'quorate/testing';

const store = await startTestStore();
process.env.ENDPOINTS = String(store.endpoints);
await store.kv.putMany([['a', 'built'], ['a2', 'built']]);
await promisify(execFile)('node_modules/.bin/next', ['build', 'cached']);
await Promise.all([store.kv.put('a', '1'), store.kv.delete('a2')]);
const app = next({ dir: 'cached' });
await app.prepare();
const server = createServer(app.getRequestHandler()).listen(0, '127.0.0.1');
await once(server, 'listening');
console.log(await (await fetch('http://127.0.0.1:' + server.address().port)).text());
process.exit();
`,
};

/**
 * `nitro.js` prints the stored data, the number of cached responses, and whether the cached route
 * still responds after the store has closed.
 */
const NITRO_FILES = {
  'site/nitro.config.js': `
const mount = { driver: 'quorate/unstorage', endpoints: process.env.ENDPOINTS };
export default {
  preset: 'node-listener',
  compatibilityDate: '2025-01-01',
  prerender: { routes: ['/built'] },
  storage: {
    built: { ...mount, prefix: 'built/', timeoutMs: 60_000 },
    data: { ...mount, timeoutMs: 60_000 },
    cache: { ...mount, prefix: 'cache/', timeoutMs: 250 },
    unused: { ...mount, identity: 'only-in-production.pem' },
  },
};
`,
  'site/plugins/close.js': `
export default defineNitroPlugin(({ hooks }) => hooks.hook('close', () => useStorage().dispose()));
`,
  'site/routes/built.js': `
export default defineEventHandler(() => useStorage('built').getKeys());
`,
  'site/routes/data.js': `
export default defineEventHandler(async () => {
  await useStorage('data').setItem('a', { n: 1 });
  return useStorage('data').getKeys();
});
`,
  'site/routes/cached.js': `
let runs = 0;
export default defineCachedEventHandler(() => ++runs, { maxAge: 3600 });
`,
  'nitro.js': `
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { promisify } from 'node:util';
import { startTestStore } from 'quorate/testing';

const store = await startTestStore();
process.env.ENDPOINTS = String(store.endpoints);
await promisify(execFile)('node_modules/.bin/nitro', ['build', 'site']);
const { listener } = await import('./site/.output/server/index.mjs');
const server = createServer(listener).listen(0, '127.0.0.1');
await once(server, 'listening');
const get = async (path) => (await fetch('http://127.0.0.1:' + server.address().port + path)).json();
console.log(await get('/data'), await store.kv.get('unstorage/a'));
let cached;
do cached = await get('/cached');
while (cached !== (await get('/cached')));
console.log(await store.kv.count('cache/'));
await store.close();
console.log((await get('/cached')) > cached);
process.exit();
`,
};

const app = tempFolder();

function run(command: string, ...args: string[]): string {
  const env = { ...process.env, NO_COLOR: '1', NEXT_TELEMETRY_DISABLED: '1' };
  const { status, stdout, stderr } = spawnSync(command, args, {
    cwd: app,
    env,
    encoding: 'utf8',
    timeout: 300_000,
  });
  expect(status, stdout + stderr).toBe(0);
  return stdout;
}

function writeFiles(files: Record<string, string>): void {
  for (const [file, text] of Object.entries(files)) {
    mkdirSync(dirname(join(app, file)), { recursive: true });
    writeFileSync(join(app, file), text);
  }
}

beforeAll(() => {
  writeFileSync(join(app, 'package.json'), '{ "type": "module" }');
  const packed = run('npm', 'pack', '--silent', '--ignore-scripts', ROOT).trim();
  const quietly = ['--prefer-offline', '--ignore-scripts', '--no-audit', '--no-fund'];
  run('npm', 'install', ...quietly, `./${packed}`, ...LIBRARIES);
});

test("the adapter for keyv passes keyv's own tests", () => {
  writeFileSync(join(app, 'keyv.test.js'), KEYV_TESTS);
  expect(run('npx', 'vitest', 'run', '--testTimeout=60000', 'keyv')).toMatch(/Tests +\d\d+ passed/);
});

test('the adapter for keyv works in keyv 6 and cache-manager', () => {
  writeFileSync(join(app, 'caches.test.js'), CACHE_TESTS);
  expect(run('npx', 'vitest', 'run', '--testTimeout=60000', 'caches')).toMatch(/Tests +3 passed/);
});

test('a project with module: commonjs finds all types, and needs no await to connect', () => {
  const folder = join(app, 'commonjs');
  mkdirSync(folder);
  writeFileSync(join(folder, 'package.json'), '{}');
  writeFileSync(join(folder, 'main.ts'), COMMONJS_TYPESCRIPT_PROGRAM);
  // Up to release 5 of TypeScript, such a project ignores `exports`.
  const project = ['--strict', '--skipLibCheck', '--target', 'es2022', '--module', 'commonjs'];
  run('npx', 'tsc', ...project, 'commonjs/main.ts');
  expect(run(process.execPath, 'commonjs/main.js')).toBe(
    '{ cookie: { originalMaxAge: 60000 } }\ntrue null\n',
  );
});

test('the adapters fit the types of their libraries, and work in them', () => {
  writeFileSync(join(app, 'app.ts'), ADAPTERS_PROGRAM);
  const project = ['--strict', '--skipLibCheck', '--target', 'es2022', '--module', 'nodenext'];
  run(join(ROOT, 'node_modules/.bin/tsc'), ...project, 'app.ts');
  expect(run(process.execPath, 'app.js')).toBe(
    "keyv\n[ true, false ] [ undefined, 2 ] 1\nupdate a:b [ 'a:b' ] { n: 1 }\nfalse\n1 2 1\n",
  );
});

test('an embedded node and kvctl dev serve from the installed package', async () => {
  writeFileSync(join(app, 'nodes.js'), NODES_PROGRAM);
  expect(run(process.execPath, 'nodes.js', ...(await freePorts(2)).map(String))).toBe('1\n2\n');
});

test('the package can be required, and esbuild bundles the SDK in both formats', () => {
  writeFileSync(join(app, 'sdk.js'), "export { connect } from 'quorate';");
  writeFileSync(join(app, 'main.cjs'), BUNDLES_PROGRAM);
  const bundle = ['esbuild', 'sdk.js', '--bundle', '--platform=node'];
  run('npx', ...bundle, '--outfile=bundled.cjs');
  run('npx', ...bundle, '--outfile=bundled.mjs', '--format=esm');
  expect(run(process.execPath, 'main.cjs')).toBe('1 false\n2 false\n');
});

const JEST = ['--experimental-vm-modules', 'node_modules/jest/bin/jest.js', '--transform={}'];
const VITEST = ['node_modules/vitest/vitest.mjs', 'run', '--globals'];

test.each([
  ['jest', [...JEST, '--env=node', '--json']],
  ['jest in jsdom', [...JEST, '--env=jsdom', '--json']],
  ['vitest in jsdom', [...VITEST, '--environment=jsdom', '--reporter=json']],
])('tests that use the SDK pass under %s', (_, runner) => {
  writeFileSync(join(app, 'suite.test.js'), SDK_TESTS);
  const report = run(process.execPath, ...runner, '--testTimeout=60000', 'suite.test.js');
  expect(JSON.parse(report)).toMatchObject({ numPassedTests: 3, numFailedTests: 0 });
});

test('both routers of Next.js recognize the errors of a connection that they share', () => {
  writeFiles(NEXT_ROUTERS_FILES);
  run('npx', 'next', 'build', 'web');
  expect(run(process.execPath, 'serve.js')).toContain(
    '[1,true,"declined 1"]\n[2,true,"declined 1"]\n',
  );
});

test('Next.js builds a page of reads with cacheComponents, and runs them for each request', () => {
  writeFiles(NEXT_PRERENDER_FILES);
  const page = run(process.execPath, 'prerender.js');
  for (const name of Object.keys(READS)) expect(page).toContain(`<p>${name}=1</p>`);
});

test('Nitro mounts the driver by name, and serves a cached route during an outage', () => {
  writeFiles(NITRO_FILES);
  expect(run(process.execPath, 'nitro.js')).toBe(`[ 'a' ] {"n":1}\n1\ntrue\n`);
});
