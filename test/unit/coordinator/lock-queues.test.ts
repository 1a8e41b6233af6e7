// A lock queue outlives the call that created it. It must copy the key and the ticket, and not into
// Node.js's shared buffer pool, or it would keep a much larger buffer alive.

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

/** Takes the first turn of a lock, and returns the memory that the call could retain. */
function takeTurn(queues: LockQueues): Record<'frame' | 'pool', WeakRef<ArrayBufferLike>> {
  const frame = new Uint8Array(1_024);
  const pool = startNewPool();
  void queues.wait(frame.subarray(0, 8), frame.subarray(8, 24), 0);
  startNewPool();
  return { frame: new WeakRef(frame.buffer), pool: new WeakRef(pool) };
}

test.each(['frame', 'pool'] as const)(
  'a lock queue does not keep the whole %s of its first call in memory',
  async (kind) => {
    const time = createVirtualTime();
    const memory = takeTurn(new LockQueues(time, { listeners: new Set() }, false));
    await collectGarbage();
    expect(memory[kind].deref()?.byteLength).toBeUndefined();
    // The queue still exists, and waits for its removal.
    expect(time.waiting).toBe(1);
  },
);
