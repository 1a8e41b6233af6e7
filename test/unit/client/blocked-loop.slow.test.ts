// Uses a real node in another process, and blocks this process's event loop with `block`. The
// outcome `none` means that a request had no effect.

import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { connect, type Kv } from '../../../src/index.js';
import { ProcessCluster } from '../../support/process-cluster.js';

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

function firstOf<T>(items: AsyncIterable<T>): Promise<IteratorResult<T>> {
  return items[Symbol.asyncIterator]().next();
}

/**
 * Waits for the next event loop turn. If the loop is blocked right afterward, overdue timers run
 * before sockets are read, so a deadline is noticed before the response that met it.
 */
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

  test('responses that arrived meanwhile still count', async () => {
    const within = { timeoutMs: 1_000 };
    // The node responds only once this process is blocked.
    cluster.node('n1').signal('SIGSTOP');
    const all = Promise.all([
      kv.get('k', within),
      kv.cas('c', { expect: 'absent', ...within }, 'v'),
      kv.counter('n').add(1, within),
      firstOf(kv.scan({ prefix: 'k', ...within })),
    ]);
    // Let the SDK send the requests.
    for (let turn = 0; turn < 10; turn++) await nextTurn();
    cluster.node('n1').signal('SIGCONT');
    block(2_000);
    expect(await all).toMatchObject(['v', { swapped: true }, 1, { value: { value: 'v' } }]);
  });

  test('a write that was not sent yet has no effect, and no node is blamed', async () => {
    // The shared connection may still be probing the node. With another call in flight, the put
    // would wait for the end of the event loop turn, and its deadline could be noticed first.
    const idle = await connect({ endpoints: cluster.endpoints, connectTimeoutMs: 60_000 });
    onTestFinished(() => idle.close());
    const put = idle.put('late', 'v', { timeoutMs: 50 });
    block(200);
    await expect(put).rejects.toMatchObject({
      code: 'TIMED_OUT',
      outcome: 'none',
      node: undefined,
      message: expect.stringContaining('this process') as string,
    });
  });
});
