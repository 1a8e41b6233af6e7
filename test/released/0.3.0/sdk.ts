// Usage: node dist/test/released/0.3.0/sdk.js ENDPOINTS
//
// Runs the program of 0.2.0, then uses every export, option and result that release 0.3.0 added. It
// has to compile against later types and to pass on every later node; so it is not changed, except
// where the release was wrong.
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { connect, json, KvError, SagaAbort } from 'quorate';
import type * as Q from 'quorate';
import { startNode } from 'quorate/node';
import { startTestStore } from 'quorate/testing';
import { quorateDriver } from 'quorate/unstorage';
import { useReleasedSdk as useEarlierSdk } from '../0.2.0/sdk.js';

type Kv = Q.Kv<string>;

async function all<T>(items: AsyncIterable<T>): Promise<T[]> {
  const found: T[] = [];
  for await (const item of items) found.push(item);
  return found;
}

async function until(isDone: () => boolean): Promise<void> {
  while (!isDone()) await new Promise((resolve) => setTimeout(resolve, 10));
}

async function errors(kv: Kv): Promise<void> {
  const misspelt = { timeoutMs: 20_000, ttl: 1 };
  await assert.rejects(kv.put('strict', 'v', misspelt), { code: 'INVALID_ARGUMENT' });
  await assert.rejects(kv.put('strict', 'v', { ttlMs: -1 }), { field: 'ttlMs' });
  const details: Q.KvErrorDetails = { socketError: 'ECONNREFUSED' };
  const { socketError, field } = new KvError('UNAVAILABLE', 'refused', details);
  assert.deepEqual([socketError, field], ['ECONNREFUSED', undefined]);
}

async function scans(kv: Kv): Promise<void> {
  await kv.putMany(['p/1', 'p/2', 'p/3'].map((key) => [key, key]));
  const keysOf = async (options: Q.ScanOptions) =>
    (await all(kv.scan({ prefix: 'p/', ...options }))).map(({ keyText }) => keyText);
  assert.deepEqual(await keysOf({ after: 'p/1' }), ['p/2', 'p/3']);
  assert.deepEqual(await keysOf({ after: 'p/2', reverse: true }), ['p/1']);
}

async function cached(kv: Kv): Promise<void> {
  const changes: [string, string | undefined][] = [];
  const options: Q.CachedOptions<string> = {
    prefix: 'c/',
    timeoutMs: 20_000,
    onChange: (key, value) => changes.push([key, value]),
  };
  await using copy = await kv.cached(options);
  await kv.put('c/1', 'one');
  await until(() => changes.length > 0);
  assert.deepEqual([changes[0], copy.get('c/1')], [['c/1', 'one'], 'one']);
}

async function transactions(kv: Kv): Promise<void> {
  const numbers = kv.namespace('numbers/').withCodec(json<number>());
  const queue = kv.queue<string>('outbox');
  const stream = kv.stream<string>('orders');
  const other: Q.Transaction<number, string | number> = kv
    .transaction()
    .put('t/a', '1')
    .add(queue, 'mail', { id: 'first' })
    .append(stream, ['placed'], { expected: 0 })
    .in(numbers satisfies Q.KvOf<number>);
  assert.ok((await other.put('n', 7).commit()).committed);
  assert.equal(await numbers.get('n'), 7);
  assert.deepEqual([(await queue.stats()).waiting, await stream.length()], [1, 1]);

  const options: Q.AtomicTogetherOptions = { shareCommit: true };
  const { versions } = await kv.atomic(['t/a', 't/b'], ([, b]) => ['2', b], options);
  assert.deepEqual(versions, [(await kv.getEntry('t/a'))?.version, undefined]);
}

async function queues(kv: Kv): Promise<void> {
  const queue = kv.queue<string>('mail');
  const once: Q.AddOptions = { id: 'welcome', delayMs: 0 };
  assert.deepEqual([await queue.add('a', once), await queue.add('b', once)], [once.id, once.id]);
  const seen: string[] = [];
  await using worker = queue.work((data, { id }) => void seen.push(`${id} ${data}`));
  await until(() => seen.length > 0);
  await worker.stop({ timeoutMs: 20_000 } satisfies Q.StopOptions);
  assert.equal(seen[0], 'welcome a');
}

async function sagas(kv: Kv): Promise<void> {
  const numbers = kv.namespace('seats/').withCodec(json<number>());
  const queue = kv.queue<string>('tickets');
  const stream = kv.stream<string>('bookings');
  const undone: boolean[] = [];
  const steps: Q.SagaStep<number, string>[] = [
    {
      name: 'reserve',
      run({ runId, input, tx }) {
        tx.in(numbers).put(runId, input);
        tx.add(queue, runId, { id: runId });
        tx.append(stream, [runId]);
        return 'held';
      },
    },
    {
      name: 'pay',
      undoOnFailure: true,
      run({ input }) {
        if (input < 0) throw new SagaAbort('declined');
      },
      undo: ({ failed }) => void undone.push(failed),
    },
  ];
  const saga = kv.saga('booking', steps, { concurrency: 2, onError() {} });
  await saga.run('one', 1);
  const status: Q.SagaStatus<number> | undefined = await saga.status('one');
  assert.ok(status?.state === 'done' && status.input === 1 && status.startedAtMs > 0);
  assert.deepEqual([status.done, status.results['reserve']], [['reserve', 'pay'], 'held']);
  assert.deepEqual([status.failed, status.failures, status.error], [undefined, 0, undefined]);
  assert.deepEqual([await numbers.get('one'), await stream.length()], [1, 1]);
  await saga.run('two', -1);
  assert.deepEqual([(await saga.status('two'))?.failed?.step, undone[0]], ['pay', true]);
  assert.equal(await saga.status('none'), undefined);
}

async function adapters(kv: Kv): Promise<void> {
  const driver = quorateDriver(kv, { prefix: 'unstorage/' });
  await driver.setItemRaw('raw', Uint8Array.of(1, 2));
  assert.deepEqual(await driver.getItemRaw('raw'), Buffer.of(1, 2));
  driver.dispose();
}

async function testStore(): Promise<void> {
  await using store = await startTestStore({ strict: true });
  const misspelt = { timeoutMs: 20_000, ttl: 1 };
  await assert.rejects(store.kv.put('k', 'v', misspelt), { code: 'INVALID_ARGUMENT' });
}

async function embeddedNode(): Promise<void> {
  const probe = createServer();
  await new Promise<void>((resolve) => probe.listen(0, '127.0.0.1', resolve));
  const members = `n1=127.0.0.1:${(probe.address() as AddressInfo).port}`;
  await new Promise((resolve) => probe.close(resolve));
  const data = mkdtempSync(join(tmpdir(), 'quorate-test-'));
  try {
    await using node = await startNode({ node: 'n1', members, data, memory: '256MB' });
    await node.ready();
    await using kv = await connect([node.endpoint]);
    await kv.put('k', 'v', { timeoutMs: 20_000 });
  } finally {
    rmSync(data, { recursive: true });
  }
}

/** Throws where the SDK or the cluster does not do what the release did. */
export async function useReleasedSdk(endpoints: string): Promise<void> {
  await useEarlierSdk(endpoints);
  await using root = await connect({ endpoints, strict: true, timeoutMs: 20_000 });
  const { hedgedRequests, members } = root.cluster();
  assert.ok(hedgedRequests >= 0 && members.every(({ lagging }) => typeof lagging === 'boolean'));
  const kv = root.namespace(`released/${Date.now()}/`);
  const uses = [errors, scans, cached, transactions, queues, sagas, adapters];
  await Promise.all(uses.map((use) => use(kv)));
  await testStore();
  await embeddedNode();
}

if (process.argv[1] === import.meta.filename) {
  await useReleasedSdk(process.argv[2] ?? '127.0.0.1:7101');
}
