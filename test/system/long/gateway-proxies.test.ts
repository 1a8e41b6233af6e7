// Runs the configurations of cli/gateway/operations.md ("the page") in the real nginx and HAProxy.
//
// A "site" is a proxy with two gateways behind it. They are 0 and 1 here, and `gateway1` and
// `gateway2` on the page.

import { spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type IncomingMessage } from 'node:http';
import { Agent, request } from 'node:https';
import { connect, type Socket } from 'node:net';
import { userInfo } from 'node:os';
import { join } from 'node:path';
import { buffer } from 'node:stream/consumers';
import { beforeAll, describe, expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { collectEvents, Gateway, type HttpOptions } from '../../support/gateway.js';
import { startKvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import type { NodeProcess } from '../../support/process-cluster.js';
import { tempFolder } from '../../support/temp-folder.js';
import { stepsUnder } from '../kubernetes/page.js';
import { readPage, runShell, startShopCluster } from './gateway-setup.js';

const PROGRAMS = ['haproxy', 'nginx'] as const;
type Program = (typeof PROGRAMS)[number];

const PAGE = readPage('cli/gateway/operations.md');
const NAME = 'kv.example.com';
const MIB = 1024 * 1024;
/** After this time, a gateway closes an idle connection. */
const IDLE_TIMEOUT_MS = 75_000;
const cwd = tempFolder();
let token: string;
let node: NodeProcess;
/** Reserved in one step, so that concurrent tests never choose the same port. */
let sparePorts: number[];
const takePorts = (count: number) => sparePorts.splice(0, count);

beforeAll(async () => {
  await runShell(
    `openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=${NAME} -addext subjectAltName=DNS:${NAME} -keyout kv.key -out kv.crt
    cat kv.crt kv.key > kv.pem`,
    cwd,
  );
  const cluster = await startShopCluster(cwd);
  ({ token, node } = cluster);
  sparePorts = await freePorts(200);
  return cluster.stop;
});

/** The page's configuration, with only its addresses, files and user replaced. */
function configure(program: Program, folder: string, port: number, upstreams: number[]): string {
  const [, text = ''] = new RegExp(`^\`\`\`${program}\n(.*?)^\`\`\``, 'ms').exec(PAGE) ?? [];
  const tempPaths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map(
    (kind) => `${kind}_temp_path ${folder}/${kind};`,
  );
  return text
    .replaceAll(/\/run\/|\/var\/log\/nginx\//g, `${folder}/`)
    .replaceAll('/etc/ssl/private', cwd)
    .replaceAll(/10\.0\.0\.(\d):7100/g, (_, n) => `127.0.0.1:${upstreams[Number(n) - 1]}`)
    .replace(/(listen|bind) :?443/, `$1 127.0.0.1:${port}`)
    .replace('user haproxy', '')
    .replace('www-data', userInfo().username)
    .replace(/^http \{/m, `$& ${tempPaths.join(' ')}`);
}

function isListening(port: number): Promise<boolean> {
  const socket = connect(port, '127.0.0.1');
  return once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy());
}

/** Runs a proxy. Its client keeps connections open, sends paths as given, and never retries. */
async function startProxy(program: Program, upstreams: number[], edit = (text: string) => text) {
  const folder = tempFolder();
  const [port = 0] = takePorts(1);
  const file = join(folder, 'proxy.conf');
  writeFileSync(file, edit(configure(program, folder, port, upstreams)));
  const child = spawn(
    program,
    program === 'nginx' ? ['-c', file, '-g', 'daemon off;'] : ['-db', '-f', file],
    { env: { PATH: `${process.env['PATH']}:/usr/sbin` } },
  );
  const closed = once(child, 'close');
  let output = '';
  for (const stream of [child.stdout, child.stderr])
    stream.setEncoding('utf8').on('data', (text: string) => void (output += text));
  await eventually(`${program} listens`, () => {
    if (child.exitCode !== null) throw new Error(`${program} exited: ${output}`);
    return isListening(port);
  });

  const ca = readFileSync(join(cwd, 'kv.crt'));
  const agent = new Agent({ keepAlive: true, ca, servername: NAME });
  const host = `${NAME}:${port}`;
  const start = (line: string, { body, headers }: HttpOptions = {}) => {
    const [method, path] = line.split(' ');
    const all = { host, authorization: `Bearer ${token}`, ...headers };
    return request({ host: '127.0.0.1', port, method, path, headers: all, agent }).end(body);
  };
  const open = (line: string, options?: HttpOptions) =>
    new Promise<IncomingMessage>((resolve, reject) => {
      start(line, options).on('response', resolve).on('error', reject);
    });
  const call = async (line: string, options?: HttpOptions) => {
    const response = await open(line, options);
    const bytes = await buffer(response);
    return { status: response.statusCode, bytes, text: bytes.toString() };
  };
  const readLog = (name: string) =>
    program === 'nginx' ? readFileSync(join(folder, name), 'utf8') : output;
  return {
    folder,
    host,
    start,
    open,
    call,
    /** The status, or the error of the connection. */
    outcomeOf: (line: string, options?: HttpOptions) =>
      call(line, options).then(({ status }) => status, String),
    accessLog: () => readLog('access.log'),
    errorLog: () => readLog('error.log'),
    async [Symbol.asyncDispose]() {
      agent.destroy();
      child.kill();
      await closed;
    },
  };
}

/** Two gateways that run the page's command, behind a proxy. */
async function startSite(program: Program) {
  const command = stepsUnder(PAGE, 'Behind a proxy')[0]?.command ?? '';
  const args = command.replace('kvctl ', '').replace('10.0.0.1', '127.0.0.1');
  // The HTTP ports of both gateways, and then their metrics ports.
  const ports = takePorts(4);
  const launch = async (index: number) => {
    const own = `--port ${ports[index]} --metrics-port ${ports[index + 2]} --timeout 25s`;
    const gateway = await Gateway.of(startKvctl(`${args} ${own}`, { cwd }));
    await eventually(
      'the gateway is ready',
      async () => (await gateway.call('GET /health/ready')).status === 200,
    );
    return gateway;
  };
  const gateways = [await launch(0), await launch(1)];
  const stopGateways = () => Promise.all(gateways.map((gateway) => gateway.stop('SIGKILL')));
  const proxy = await startProxy(program, ports.slice(0, 2)).catch(async (error: unknown) => {
    await stopGateways();
    throw error;
  });
  /** The sum of the gateway's samples whose name and labels start with this pattern. */
  const metric = async (index: number, pattern: string) => {
    const text = await (await fetch(`http://127.0.0.1:${ports[index + 2]}/metrics`)).text();
    const samples = text.matchAll(new RegExp(`^quorate_gateway_${pattern}.* (\\S+)$`, 'gm'));
    return [...samples].reduce((sum, [, value]) => sum + Number(value), 0);
  };
  return {
    ...proxy,
    metric,
    stop: (index: number, signal?: NodeJS.Signals) => gateways[index]?.stop(signal),
    relaunch: async (index: number) => void (gateways[index] = await launch(index)),
    async [Symbol.asyncDispose]() {
      await proxy[Symbol.asyncDispose]();
      await stopGateways();
    },
  };
}

/**
 * Two servers in place of gateways. They never close an idle connection, and they crash on
 * `/crash`: after they have read the request, they close its connection.
 */
async function startStubs() {
  const ports = takePorts(2);
  const crashes: string[] = [];
  const used = new Set<Socket>();
  const servers = ports.map((port) =>
    createServer({ keepAliveTimeout: 0 }, (incoming, outgoing) => {
      incoming.resume().on('end', () => {
        if (incoming.url !== '/health/ready') used.add(incoming.socket);
        if (incoming.url !== '/crash') return void outgoing.end();
        crashes.push(incoming.method ?? '');
        incoming.socket.destroy();
      });
    }).listen(port, '127.0.0.1'),
  );
  await Promise.all(servers.map((server) => once(server, 'listening')));
  return {
    ports,
    crashes,
    used,
    [Symbol.dispose]() {
      for (const server of servers) server.close().closeAllConnections();
    },
  };
}

const percentEncode = (bytes: Buffer) => bytes.toString('hex').replaceAll(/../g, '%$&');

describe.each(PROGRAMS)('%s', (program) => {
  describe('with both gateways up', () => {
    let site: Awaited<ReturnType<typeof startSite>>;
    const prefix = `shop/${program}/`;

    beforeAll(async () => {
      site = await startSite(program);
      return () => site[Symbol.asyncDispose]();
    });

    test("passes on the client's Host and token", async () => {
      const statusWith = (headers: Record<string, string>) =>
        site.outcomeOf('GET /v1/keys?prefix=shop/none', { headers });
      expect(await statusWith({ origin: `https://${site.host}` })).toBe(200);
      expect(await statusWith({ authorization: 'Bearer wrong' })).toBe(401);
      const rebound = await site.call('GET /v1/keys', { headers: { host: 'other.example' } });
      expect(JSON.parse(rebound.text)).toMatchObject({ status: 403, code: 'OTHER_SITE' });
    });

    test.each([
      ['a//b', 'a//b'],
      ['a%2F%2Fc/', 'a//c/'],
      ['a/../b/./c', 'a/../b/./c'],
      ['%2E%2E%2Fd', '../d'],
      ['%252F%20+%3F%23', '%2F +?#'],
      ['%FF%C3%28%0A', '\xFF\xC3(\n'],
    ])('leaves the key %s unchanged', async (path, key) => {
      expect(await site.outcomeOf(`PUT /v1/keys/${prefix}${path}`, { body: path })).toBe(200);
      const query = percentEncode(Buffer.from(prefix + key, 'latin1'));
      expect(JSON.parse((await site.call(`GET /v1/snapshot?key=${query}`)).text)).toMatchObject({
        entries: [{ value: path }],
      });
    });

    test.each(['%00', '..%2F'.repeat(5)])('treats the key %s as the page says', async (path) => {
      const status = await site.outcomeOf(`PUT /v1/keys/${prefix}${path}`, { body: 'a' });
      // nginx refuses such a path. A transaction and a snapshot, whose keys are not in the path,
      // still work.
      expect(status).toBe(program === 'nginx' ? 400 : 200);
      const body = JSON.stringify([
        { op: 'put', key: prefix + decodeURIComponent(path), value: 'b' },
      ]);
      expect(await site.outcomeOf('POST /v1/transactions', { body })).toBe(200);
      const { text } = await site.call(`GET /v1/snapshot?key=${prefix}${path}`);
      expect(JSON.parse(text)).toMatchObject({ entries: [{ value: 'b' }] });
    });

    test('passes the largest key, URL, value and transaction', async () => {
      const key = percentEncode(
        // A key has at most 4,096 bytes, and each byte takes three characters in the URL.
        Buffer.concat([Buffer.from(prefix), randomBytes(4_096).map((byte) => byte | 0x80)], 4_096),
      );
      const value = randomBytes(MIB);
      expect(await site.outcomeOf(`PUT /v1/keys/${key}`, { body: value })).toBe(200);
      expect((await site.call(`GET /v1/keys/${key}`)).bytes.equals(value)).toBe(true);
      // Five keys of the greatest length, which differ in their last byte, make a URL of about 60
      // KiB.
      const keys = Array.from({ length: 5 }, (_, n) => `key=${key.slice(0, -3)}${n}`);
      expect(await site.outcomeOf(`GET /v1/snapshot?${keys.join('&')}`)).toBe(200);
      const body = JSON.stringify([{ op: 'put', key: `${prefix}t`, value: 'v' }]).padEnd(4 * MIB);
      expect(await site.outcomeOf('POST /v1/transactions', { body })).toBe(200);
    });

    test('ends the wait of a client that hangs up', async () => {
      const waits = async () =>
        (await site.metric(0, 'long_requests_in_flight')) +
        (await site.metric(1, 'long_requests_in_flight'));
      const queue = `abandoned-${program}?namespace=shop/`;
      const claim = site.start(`POST /v1/jobs/${queue}&wait=60s`).on('error', () => {});
      await expect.poll(waits).toBe(1);
      claim.destroy();
      // Half of the wait, which would otherwise end by itself.
      await expect.poll(waits, { timeout: 30_000 }).toBe(0);
    });

    test('logs requests without their tokens and URLs', async () => {
      const lock = `/v1/locks/secret-${program}?namespace=shop/`;
      expect(await site.outcomeOf(`POST ${lock}`)).toBe(200);
      expect(await site.outcomeOf(`POST ${lock}`)).toBe(409);
      await expect.poll(site.accessLog).toContain(' POST 409 ');
      expect(site.accessLog()).not.toContain('secret');
      expect(site.accessLog() + site.errorLog()).not.toContain(token);
    });
  });

  test('keeps a DNS rebinding attack from reaching a gateway without tokens', async () => {
    const args = `gateway --port 0 --timeout 40s --identity prod/shop.pem --insecure --allow-host ${NAME}`;
    await using gateway = await Gateway.of(startKvctl(args, { cwd }));
    await using proxy = await startProxy(program, [gateway.port, gateway.port]);
    const statusFor = (host: string) =>
      proxy.outcomeOf('GET /v1/keys?prefix=shop/none', { headers: { host, authorization: '' } });
    expect(await statusFor(NAME)).toBe(200);
    expect(await statusFor('other.example')).toBe(403);
  });

  test.each(['PUT', 'DELETE', 'POST'])('never sends a %s twice', async (method) => {
    for (const isReused of [false, true]) {
      using stubs = await startStubs();
      await using proxy = await startProxy(program, stubs.ports);
      if (isReused) for (const _ of stubs.ports) expect(await proxy.outcomeOf('GET /')).toBe(200);
      const body = method === 'DELETE' ? undefined : 'value';
      expect(String(await proxy.outcomeOf(`${method} /crash`, { body }))).toMatch(/^502$|hang up/);
      expect(stubs.crashes).toEqual([method]);
    }
  });

  test.each([0, 1])('loses no request to gateway %i when it is already down', async (index) => {
    await using site = await startSite(program);
    await site.stop(index, 'SIGKILL');
    const key = `shop/down/${program}${index}//../%FF`;
    // At once, so that some are sent before the proxy avoids that gateway.
    const values = Array.from({ length: 6 }, () => randomBytes(100_000));
    const options = { headers: { 'if-none-match': '*' } };
    const outcomes = await Promise.all(
      values.map((body, n) => site.outcomeOf(`PUT /v1/keys/${key}${n}`, { ...options, body })),
    );
    expect(outcomes).toEqual(values.map(() => 200));
    for (const [n, value] of values.entries())
      expect((await site.call(`GET /v1/keys/${key}${n}`)).bytes.equals(value)).toBe(true);
    expect(site.accessLog() + site.errorLog()).not.toContain(token);
  });

  test('loses and repeats no request in a rolling restart', async ({ annotate }) => {
    await using site = await startSite(program);
    const counter = `shop/restarts/${program}`;
    const done = new AbortController();
    const failures: unknown[] = [];
    let additions = 0;
    let creations = 0;
    const clients = Array.from({ length: 8 }, async (_, client) => {
      for (let n = 0; !done.signal.aborted; n += 1) {
        const added = await site.outcomeOf(`POST /v1/counters/${counter}`);
        if (added === 200) additions += 1;
        else failures.push(added);
        const options = { body: 'v', headers: { 'if-none-match': '*' } };
        const created = await site.outcomeOf(`PUT /v1/keys/${counter}/${client}/${n}`, options);
        if (created === 200) creations += 1;
        else failures.push(created);
      }
    });
    const untilUsed = (index: number) =>
      eventually(
        `gateway ${index + 1} gets requests`,
        async () => (await site.metric(index, 'requests_total.*/v1/counters')) >= 20,
      );
    try {
      for (const index of [0, 1]) {
        await untilUsed(index);
        // nginx does not check readiness. The page's configuration avoids a gateway while this file
        // exists.
        const drainFile = join(site.folder, `drain-gateway${index + 1}`);
        if (program === 'nginx') writeFileSync(drainFile, '');
        expect(await site.stop(index)).toMatchObject({ code: 0 });
        await site.relaunch(index);
        if (program === 'nginx') rmSync(drainFile);
        else await expect.poll(site.errorLog).toContain(`gateway${index + 1} is UP`);
        await untilUsed(index);
      }
    } finally {
      done.abort();
      await Promise.all(clients);
    }
    expect(failures).toEqual([]);
    expect((await site.call(`GET /v1/keys/${counter}`)).text).toBe(String(additions));
    await annotate(`${additions} additions and ${creations} conditional writes`);
  });
});

test.each(PROGRAMS)(
  '%s passes on the keepalive comments of a watch while the node is frozen',
  async (program) => {
    await using site = await startSite(program);
    const response = await site.open('GET /v1/watch?prefix=shop/silent/');
    let text = '';
    response.setEncoding('utf8').on('data', (more: string) => void (text += more));
    node.signal('SIGSTOP');
    try {
      // A keepalive comment is a line with only a colon.
      await expect.poll(() => text).toContain('\n:\n:\n');
    } finally {
      node.signal('SIGCONT');
      response.destroy();
    }
  },
);

test("without the page's proxy_next_upstream setting, nginx sends a PUT twice", async () => {
  using stubs = await startStubs();
  await using proxy = await startProxy('nginx', stubs.ports, (text) =>
    text.replace('proxy_next_upstream off;', ''),
  );
  await proxy.outcomeOf('PUT /crash', { body: 'value' });
  expect(stubs.crashes).toEqual(['PUT', 'PUT']);
});

/** Fails before the events of a quiet watch could fill a proxy's buffer. */
const arrivesPromptly = (what: string, holds: () => boolean) => eventually(what, holds, 30_000);

// These tests mostly wait, so they run at the same time.
describe.concurrent.each(PROGRAMS)('%s, over time,', (program) => {
  test('allows the longest wait, and delivers each event of a watch that outlasts it', async () => {
    await using site = await startSite(program);
    const prefix = `shop/watched/${program}/`;
    using watch = collectEvents(await site.open(`GET /v1/watch?prefix=${prefix}`));
    const write = async (key: string) => {
      expect(await site.outcomeOf(`PUT /v1/keys/${key}`, { body: 'v' })).toBe(200);
      await arrivesPromptly(`the watch has ${key}`, () => watch.keys().includes(key));
    };
    await arrivesPromptly('the watch has caught up', () => watch.events.length > 0);
    await write(`${prefix}before`);
    expect(await site.outcomeOf('POST /v1/jobs/empty?namespace=shop/&wait=60s')).toBe(204);
    await write(`${prefix}after`);
  });

  test('closes an idle connection before a gateway would', async () => {
    using stubs = await startStubs();
    await using proxy = await startProxy(program, stubs.ports);
    await Promise.all(Array.from({ length: 8 }, () => proxy.call('GET /')));
    expect(stubs.used.size).toBeGreaterThan(0);
    const isClosed = () => [...stubs.used].every((socket) => socket.closed);
    await eventually('the proxy has closed its connections', isClosed, IDLE_TIMEOUT_MS);
  });
});
