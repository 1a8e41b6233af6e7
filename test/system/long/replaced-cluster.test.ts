// What running clients do when a new, empty cluster appears at the addresses of their cluster.

import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, test, vi, type MockInstance } from 'vitest';
import { connect, type ConnectOptions } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctlOk, startKvctl } from '../../support/kvctl.js';
import { freePorts } from '../../support/ports.js';
import { tempFolder } from '../../support/temp-folder.js';

const PATIENT = { timeoutMs: 60_000, connectTimeoutMs: 60_000 };
const running = new Set<ChildProcess>();
let folder: string;
let warn: MockInstance;

beforeEach(() => {
  folder = tempFolder();
  warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
});

afterEach(async () => {
  await Promise.all([...running].map((child) => stop(child, 'SIGKILL')));
  warn.mockRestore();
});

function start(...args: string[]): ChildProcess {
  const { child } = startKvctl(args);
  running.add(child);
  return child;
}

async function stop(child: ChildProcess, signal: NodeJS.Signals): Promise<void> {
  running.delete(child);
  if (child.kill(signal)) await once(child, 'exit');
}

const replacementWarnings = () =>
  warn.mock.calls.filter(([, about]) => JSON.stringify(about ?? '').includes('CLUSTER_REPLACED'));

/** Calls `replace` twice, and checks that a busy and an idle client move to each new cluster. */
async function expectClientsToSurvive(
  options: Pick<ConnectOptions, 'endpoints' | 'identity'>,
  replace: () => Promise<void>,
): Promise<void> {
  await using busy = await connect({ ...options, ...PATIENT });
  await using idle = await connect({ ...options, ...PATIENT });
  await busy.put('c/0', 'v');
  await using cached = await idle.cached({ prefix: 'c/' });
  const done: unknown[] = [];
  const worker = idle.queue('q').work((job) => void done.push(job), { onError() {} });
  const failedKeys: string[] = [];
  const stopping = new AbortController();
  const writing = (async () => {
    for (let i = 0; !stopping.signal.aborted; i++) {
      await busy.put(`w/${i}`, 'v').catch((error: unknown) => {
        expect(error).toMatchObject({ code: 'WRONG_CLUSTER', outcome: 'unknown' });
        failedKeys.push(`w/${i}`);
      });
    }
  })();

  for (const round of [1, 2]) {
    const lock = await idle.lock('l', { ttlMs: 600_000 });
    const events = idle.stream(`s${round}`);
    await events.append(['old']);
    // A reader of a stream, which waits for a second event when the cluster is replaced.
    const follower = events.watch()[Symbol.asyncIterator]();
    await follower.next();
    const following = follower.next().catch(String);
    await eventually('both clients know the cluster identity', () =>
      [busy, idle].every((kv) => kv.cluster().identity),
    );

    await replace();
    await using fresh = await connect({ ...options, ...PATIENT });
    await fresh.put(`c/${round}`, 'v');
    await fresh.queue('q').add(round);
    await eventually('both are warned', () => replacementWarnings().length === 2 * round);
    expect(lock.signal.reason).toMatchObject({ code: 'WRONG_CLUSTER' });
    expect(await idle.get(`c/${round}`)).toBe('v');
    await eventually('the copy follows', () => cached.has(`c/${round}`) && cached.size === 1);
    await eventually('the worker goes on', () => done.includes(round));
    expect(await following).toContain('the stream was rolled back');
    // No put that failed with the old cluster may have been retried on the new one.
    expect((await fresh.getMany(failedKeys)).filter(Boolean)).toEqual([]);
  }
  stopping.abort();
  await writing;
  await worker.stop();
  // One warning for each client and replacement.
  expect(replacementWarnings()).toHaveLength(4);
}

async function prepareThreeNodes(tls: boolean) {
  const endpoints = (await freePorts(3)).map((port) => `127.0.0.1:${port}`);
  const members = endpoints.map((at, i) => `n${i + 1}=${at}`).join(',');
  const certs = join(folder, 'certs');
  if (tls) await kvctlOk(['cert', 'init', 'test', '--members', members, '--in', certs]);
  const startEmpty = (id: string, cluster = 'test') =>
    start(
      'serve',
      ...(tls
        ? ['--identity', join(certs, `${id}.pem`)]
        : ['--node', id, '--members', members, '--cluster', cluster]),
      '--data',
      tempFolder(folder),
    );
  const identity = tls ? join(certs, 'admin.pem') : '';
  return { options: { endpoints, identity }, startEmpty };
}

const IDS = ['n1', 'n2', 'n3'];

test('clients keep working when kvctl dev is restarted', async () => {
  const [port] = await freePorts(1);
  let dev = start('dev', '--port', `${port}`);
  await expectClientsToSurvive({ endpoints: `127.0.0.1:${port}` }, async () => {
    await stop(dev, 'SIGTERM');
    dev = start('dev', '--port', `${port}`);
  });
  await stop(dev, 'SIGTERM');
});

test.each([false, true])(
  'clients do not follow when all nodes are replaced (TLS: %s)',
  async (tls) => {
    const { options, startEmpty } = await prepareThreeNodes(tls);
    const create = async (): Promise<ChildProcess[]> => {
      const nodes = IDS.map((id) => startEmpty(id));
      if (tls) await kvctlOk(['cluster', 'init', '--identity', options.identity]);
      return nodes;
    };
    const nodes = await create();
    await using kv = await connect({ ...options, ...PATIENT });
    await kv.put('k', 'old');
    await eventually('the client knows the cluster identity', () => kv.cluster().identity !== '');
    await Promise.all(nodes.map((node) => stop(node, 'SIGKILL')));
    await create();
    await eventually('all are refused', () => kv.cluster().refused.length === IDS.length);
    await expect(kv.put('k', 'new', { timeoutMs: 1_000 })).rejects.toMatchObject({
      code: 'WRONG_CLUSTER',
      outcome: 'none',
    });
    await using fresh = await connect({ ...options, ...PATIENT });
    expect(await fresh.get('k')).toBeUndefined();
  },
);

test('a client stays with its last node while the others become another cluster', async () => {
  const { options, startEmpty } = await prepareThreeNodes(false);
  const nodes = IDS.map((id) => startEmpty(id));
  await using kv = await connect({ ...options, ...PATIENT });
  await kv.put('k', 'old', { consistency: 'ALL' });
  for (const [i, id] of IDS.entries()) {
    await eventually(`${i} are refused`, () => kv.cluster().refused.length === i);
    expect(await kv.get('k', { consistency: 'ONE' })).toBe('old');
    await stop(nodes[i] as ChildProcess, 'SIGTERM');
    startEmpty(id, 'other');
  }
  await expect(kv.get('k', { timeoutMs: 1_000 })).rejects.toMatchObject({ code: 'WRONG_CLUSTER' });
  expect(replacementWarnings()).toEqual([]);
});

test('nothing changes for a client when the nodes are emptied and rebuilt one by one', async () => {
  const { options, startEmpty } = await prepareThreeNodes(false);
  const nodes = IDS.map((id) => startEmpty(id));
  await using kv = await connect({ ...options, ...PATIENT });
  await kv.put('k', 'old', { consistency: 'ALL' });
  for (const [i, id] of IDS.entries()) {
    await stop(nodes[i] as ChildProcess, 'SIGTERM');
    startEmpty(id);
    expect(await kv.get('k', { consistency: 'ALL' })).toBe('old');
  }
  await eventually('all are used', () => kv.cluster().members.every(({ connected }) => connected));
  expect(replacementWarnings()).toEqual([]);
});
