// Tests how the SDK reports problems that arise in the client's own process. The nodes are fakes in
// virtual time. `runUntilResolved` advances the time until a promise resolves, and
// `runUntilSettled` returns the promise's value or error.

import { expect, test, vi } from 'vitest';
import { type KvError, type Kv } from '../../../src/index.js';
import type { TraceApi } from '../../../src/client/api/types/options.js';
import { FakeCluster } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

function firstOf<T>(items: AsyncIterable<T>): Promise<IteratorResult<T>> {
  return items[Symbol.asyncIterator]().next();
}

test('a request that spent its time waiting for the window says so, and blames no node', async () => {
  const cluster = new FakeCluster();
  const kv = await cluster.connect();
  for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 80 };
  // Fill the request window.
  for (let i = 0; i < 2_048; i++) void kv.put(`${i}`, 'v');
  // This put is sent after 80 ms, so it may take effect, but the node has only 5 ms to respond.
  const error = await runUntilSettled(cluster, kv.put('last', 'v', { timeoutMs: 85 }));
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
    node.behavior = { kind: 'refuse', code: 'FORBIDDEN', outcome: 'none' };
  async function checkout(): Promise<void> {
    await call(kv);
  }
  const error = (await runUntilSettled(cluster, checkout())) as KvError;
  expect(error.stack).toMatch(/^KvError: [^]*checkout/);
});

test.each(['getActiveSpan', 'startSpan', 'setAttribute', 'end'])(
  'a tracer whose %s throws fails no request, and is reported once',
  async (broken) => {
    const warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
    const context = { traceId: 'a'.repeat(32), spanId: 'b'.repeat(16), traceFlags: 1 };
    // One object serves as the API, the tracer and every span. Only the method `broken` throws.
    const trace: TraceApi = new Proxy({} as TraceApi, {
      get: (_, name) => () => {
        if (name === broken) throw new Error('broken');
        return name === 'spanContext' ? context : trace;
      },
    });
    const cluster = new FakeCluster();
    const kv = await cluster.connect({ trace });
    await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(await runUntilResolved(cluster, kv.get('k'))).toBe('v');
    expect(warn).toHaveBeenCalledOnce();
    warn.mockRestore();
  },
);
