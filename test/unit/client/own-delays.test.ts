import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { connect, type KvError, type Kv } from '../../../src/index.js';
import type { TraceApi } from '../../../src/client/options.js';
import { ProcessCluster } from '../../support/process-cluster.js';
import { FakeCluster } from './fake-cluster.js';
import { outcomeUnderTime, resultUnderTime } from './outcome-under-time.js';

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

function firstOf<T>(items: AsyncIterable<T>): Promise<IteratorResult<T>> {
  return items[Symbol.asyncIterator]().next();
}

/** After this turn, timers run before sockets are read. */
function nextTurn(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve);
  });
}

describe('when the event loop was blocked past a deadline', () => {
  let cluster: ProcessCluster;
  let kv: Kv<string>;
  beforeAll(async () => {
    cluster = await ProcessCluster.start(1);
    kv = await connect({ endpoints: cluster.endpoints, connectTimeoutMs: 60_000 });
    await kv.put('k', 'v', { timeoutMs: 40_000 });
  });
  afterAll(async () => {
    await kv.close();
    await cluster[Symbol.asyncDispose]();
  });

  test('answers that have come meanwhile count', async () => {
    const within = { timeoutMs: 1_000 };
    // The node answers only once this process is blocked.
    cluster.node('n1').signal('SIGSTOP');
    const all = Promise.all([
      kv.get('k', within),
      kv.cas('c', { expect: 'absent', ...within }, 'v'),
      kv.counter('n').add(1, within),
      firstOf(kv.scan({ prefix: 'k', ...within })),
    ]);
    for (let turn = 0; turn < 10; turn++) await nextTurn();
    cluster.node('n1').signal('SIGCONT');
    block(2_000);
    expect(await all).toMatchObject(['v', { swapped: true }, 1, { value: { value: 'v' } }]);
  });

  test('a write that had not left yet has no effect, and no node is blamed', async () => {
    const put = kv.put('late', 'v', { timeoutMs: 50 });
    block(200);
    await expect(put).rejects.toMatchObject({
      code: 'TIMED_OUT',
      outcome: 'none',
      node: undefined,
      message: expect.stringContaining('this process') as string,
    });
  });
});

test('a request that spent its time waiting for the window says so, and blames no node', async () => {
  const cluster = new FakeCluster();
  const kv = await cluster.connect();
  for (const node of cluster.nodes) node.behaviour = { kind: 'serve', delayMs: 80 };
  for (let i = 0; i < 2_048; i++) void kv.put(`${i}`, 'v');
  const error = await outcomeUnderTime(cluster, kv.put('last', 'v', { timeoutMs: 85 }));
  expect(error).toMatchObject({ code: 'TIMED_OUT', outcome: 'unknown', node: undefined });
  expect((error as KvError).message).toMatch(/^waited 80 of its 85 ms in this connection's queue/);
});

test.each<[string, (kv: Kv<string>) => Promise<unknown>]>([
  ['get', (kv) => kv.get('k')],
  ['put', (kv) => kv.put('k', 'v')],
  ['getMany', (kv) => kv.getMany(['k'])],
  ['scan', (kv) => firstOf(kv.scan())],
  ['watch', (kv) => firstOf(kv.watch())],
])('the stack of a failed %s names its caller', async (_, call) => {
  const cluster = new FakeCluster();
  const kv = await cluster.connect();
  for (const node of cluster.nodes)
    node.behaviour = { kind: 'refuse', code: 'FORBIDDEN', outcome: 'none' };
  async function checkout(): Promise<void> {
    await call(kv);
  }
  const error = (await outcomeUnderTime(cluster, checkout())) as KvError;
  expect(error.stack).toMatch(/^KvError: [^]*checkout/);
});

test.each(['getActiveSpan', 'startSpan', 'setAttribute', 'end'])(
  'a tracer whose %s throws fails no request, and is reported once',
  async (broken) => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
    const context = { traceId: 'a'.repeat(32), spanId: 'b'.repeat(16), traceFlags: 1 };
    const trace: TraceApi = new Proxy({} as TraceApi, {
      get: (_, name) => () => {
        if (name === broken) throw new Error('broken');
        return name === 'spanContext' ? context : trace;
      },
    });
    const cluster = new FakeCluster();
    const kv = await cluster.connect({ trace });
    await resultUnderTime(cluster, kv.put('k', 'v'));
    expect(await resultUnderTime(cluster, kv.get('k'))).toBe('v');
    expect(warn).toHaveBeenCalledOnce();
    warn.mockRestore();
  },
);
