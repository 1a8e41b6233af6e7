// A lock queue outlives the call that created it. It must copy the key and the ticket, and not into
// Node.js's shared buffer pool, or it would keep a much larger buffer alive.
//
// The ticket identifies a waiter. It arrives with the key in one network frame.

import { expect, test } from 'vitest';
import { LockQueues } from '../../../src/coordinator/watch/lock-queues.js';
import { collectGarbage } from '../../support/collect-garbage.js';
import { createVirtualTime } from '../../support/virtual-time.js';

/** Uses up the pool from which Node.js cuts small buffers, and returns the next one. */
function startNewPool(): ArrayBufferLike {
  const old = Buffer.allocUnsafe(1).buffer;
  for (;;) {
    const { buffer } = Buffer.allocUnsafe(1_024);
    if (buffer !== old) return buffer;
  }
}

/** Makes the first call on a lock's queue, and returns the memory that the call could retain. */
function callQueue(queues: LockQueues): Record<'frame' | 'pool', WeakRef<ArrayBufferLike>> {
  const frame = new Uint8Array(1_024);
  const pool = startNewPool();
  const [key, ticket] = [frame.subarray(0, 8), frame.subarray(8, 24)];
  void queues.wait(key, ticket, /* waitMs */ 0);
  // Node.js itself keeps its current pool alive.
  startNewPool();
  return { frame: new WeakRef(frame.buffer), pool: new WeakRef(pool) };
}

test.each(['frame', 'pool'] as const)(
  'a lock queue does not keep the whole %s of its first call in memory',
  async (kind) => {
    const time = createVirtualTime();
    const memory = callQueue(new LockQueues(time, { listeners: new Set() }, /* keyGroups */ false));
    await collectGarbage();
    expect(memory[kind].deref()?.byteLength).toBeUndefined();
    // The queue still exists, as the timer for its removal shows.
    expect(time.waiting).toBe(1);
  },
);
