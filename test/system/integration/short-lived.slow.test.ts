// Runs the serverless function of the SDK guide in processes that are frozen, cut off and killed.
// The function, `handler`, puts a key. SIGSTOP freezes a process, and its next `run` resumes it.
//
// Each process reaches the nodes through TCP proxies. `proxy.dials` counts the connections that a
// proxy has accepted, and `proxy.forget()` silently drops all traffic of the open ones, as a NAT
// may.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { beforeAll, expect, onTestFinished, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { builtUrl } from '../../support/paths.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { TcpProxy } from '../../support/tcp-proxy.js';

const GUIDE = readFileSync('src/client/docs/guide.md', 'utf8');
/** The guide's code, which defines `kv` and `handler`, and a loop that evaluates lines of stdin. */
const PROGRAM = `${/### Short-lived processes.*?```js\n(.*?)```/s.exec(GUIDE)?.[1]}
  import { createInterface } from 'node:readline';
  for await (const line of createInterface(process.stdin))
    console.log(JSON.stringify((await eval(line)) ?? null));`;
/** Longer than a request's timeout and two keepalive intervals. */
const LONG_FREEZE_MS = 12_000;

let cluster: ProcessCluster;
let kv: Kv<string>;

beforeAll(async () => {
  cluster = await ProcessCluster.start(3);
  kv = await connect({ endpoints: cluster.endpoints.join(), timeoutMs: 40_000 });
  return async () => {
    await kv.close();
    await cluster[Symbol.asyncDispose]();
  };
});

/** Starts an instance of the function, which reaches each node through a proxy. */
async function startInstance() {
  const proxies = await Promise.all(cluster.endpoints.map((node) => TcpProxy.start([node])));
  const routes = proxies.map(({ targets, endpoint }) =>
    `${targets[0]}=${endpoint}`.replaceAll('127.0.0.1:', ''),
  );
  // This preloaded module redirects connections from each node's port to its proxy's port.
  const reroute = `${builtUrl('test/bench/speed/reroute.js')}?${routes.join('&')}`;
  const child = spawn(
    process.execPath,
    ['--import', reroute, '--input-type=module', '--eval', PROGRAM],
    {
      env: { ...process.env, QUORATE_ENDPOINTS: cluster.endpoints.join() },
      stdio: ['pipe', 'pipe', 'inherit'],
    },
  );
  onTestFinished(() => {
    child.kill('SIGKILL');
    for (const proxy of proxies) proxy[Symbol.dispose]();
  });
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]();
  /** Evaluates an expression in the process, and resumes the process if it is frozen. */
  const run = async (code: string): Promise<unknown> => {
    child.stdin.write(`${code}\n`);
    child.kill('SIGCONT');
    const line = await lines.next();
    if (line.done) throw new Error(`the process ended in ${code}`);
    return JSON.parse(line.value);
  };
  const invoke = (key: string, value: string) => run(`handler(${JSON.stringify({ key, value })})`);
  await invoke('first', '');
  await eventually(
    'all nodes are connected',
    async () => (await run('kv.cluster().members.every((member) => member.connected)')) === true,
  );
  return { child, proxies, run, invoke };
}

test('invocations share the connections', async () => {
  const { proxies, invoke } = await startInstance();
  const dials = proxies.map((proxy) => proxy.dials);
  expect(dials).not.toContain(0);
  for (let i = 0; i < 50; i++) await invoke(`shared/${i}`, '');
  expect(proxies.map((proxy) => proxy.dials)).toEqual(dials);
});

test('an awaited write survives a kill, and one that is not awaited is lost', async () => {
  const { run } = await startInstance();
  const kill = "{ kv.put('unawaited', 'a'); process.kill(process.pid, 'SIGKILL'); }";
  await expect(run(`handler({ key: 'awaited', value: 'a' }).then(() => ${kill})`)).rejects.toThrow(
    'ended',
  );
  expect([await kv.get('awaited'), await kv.get('unawaited')]).toEqual(['a', undefined]);
});

test('a connection keeps its process running until close() is called', async () => {
  const { child, run } = await startInstance();
  // The timer is unreferenced, so it fires only if the connection keeps the process running. The
  // arbitrary exit code shows that it has fired.
  await run('void setTimeout(() => { process.exitCode = 7; kv.close(); }, 1000).unref()');
  child.stdin.end();
  expect(await once(child, 'exit')).toEqual([7, null]);
});

test.each([
  ['kept', LONG_FREEZE_MS],
  ['closed', 0],
  ['dropped silently', 0],
  ['dropped silently', LONG_FREEZE_MS],
])(
  'the first call succeeds if the connections were %s in a freeze of %i ms or more',
  async (fate, ms) => {
    const key = `${fate}/${ms}/`;
    const calls = [
      `handler({ key: '${key}0', value: 'a' })`,
      `kv.atomic('${key}1', (old = '') => old + 'a')`,
      `kv.transaction((tx) => void tx.put('${key}2', 'a'))`,
      `kv.put('${key}3', 'a', { consistency: 'LINEARIZABLE' })`,
    ];
    const instances = [];
    for (const call of calls) {
      const { child, proxies, run } = await startInstance();
      child.kill('SIGSTOP');
      if (fate === 'dropped silently') for (const proxy of proxies) proxy.forget();
      instances.push({ call, run });
    }
    if (fate === 'closed') await cluster.restart();
    await sleep(ms);
    for (const [index, { call, run }] of instances.entries()) {
      await run(call);
      expect(await kv.get(`${key}${index}`)).toBe('a');
    }
  },
);

test('another instance sees a write at the default level, and at ONE with a session token', async () => {
  const [writer, reader] = [await startInstance(), await startInstance()];
  for (let i = 0; i < 20; i++) {
    await writer.invoke('seen', `${i}`);
    expect(await reader.run("kv.get('seen')")).toBe(`${i}`);
    const token = await writer.run(
      `const s = kv.session(); s.put('cart', '${i}', { consistency: 'ONE' }).then(() => s.token())`,
    );
    expect(await reader.run(`kv.session(${JSON.stringify(token)}).get('cart')`)).toBe(`${i}`);
  }
});

test('a frozen process loses its lock', async () => {
  const { child, run } = await startInstance();
  expect(
    await run("kv.lock('a', { ttlMs: 2000 }).then((lock) => (globalThis.lock = lock).held)"),
  ).toBe(true);
  child.kill('SIGSTOP');
  // This waits until the lock of the frozen process has expired.
  await using lock = await kv.lock('a');
  expect([lock.held, await run('lock.held')]).toEqual([true, false]);
});

test('the job of a frozen worker runs again elsewhere', async () => {
  const { child, run } = await startInstance();
  await kv.queue('jobs').add('mail');
  // The job reports that it has started, and never finishes.
  const handler = '(data) => new Promise(() => started(data))';
  expect(
    await run(`new Promise((started) => kv.queue('jobs').work(${handler}, { leaseMs: 1000 }))`),
  ).toBe('mail');
  child.kill('SIGSTOP');
  expect(await new Promise((started) => void kv.queue('jobs').work(started))).toBe('mail');
});

test('a cached copy is stale when its process resumes, and then catches up', async () => {
  const { child, proxies, run, invoke } = await startInstance();
  await invoke('flag/a', 'old');
  await run("kv.cached({ prefix: 'flag/' }).then((flags) => void (globalThis.flags = flags))");
  child.kill('SIGSTOP');
  for (const proxy of proxies) proxy.forget();
  await kv.put('flag/a', 'new');
  expect(await run("flags.get('flag/a')")).toBe('old');
  await eventually('the copy catches up', async () => (await run("flags.get('flag/a')")) === 'new');
});
