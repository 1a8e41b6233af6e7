// A replica keeps its own copy of a late record for each snapshot that it holds for a backup.

import { expect, test } from 'vitest';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { applyOne, bytes, closeReplica, openTestReplica, recordOf } from './fixtures.js';

test('all snapshots share one memory limit for late records, and exceeding it fails a snapshot but no write', async () => {
  const memory = { ...SMALL_MEMORY, lateBytes: 15_000 };
  const node = await openTestReplica(createMemoryStoreOpener(), { memory });
  const { replica, time } = node;
  const key = bytes('k');
  /**
   * Starts `count` snapshots, and then writes a *late* record: one of 10,000 bytes whose version is
   * before their times. The limit has room for only one copy of it.
   */
  const hold = async (count: number) => {
    const snapshotMs = time.clock.wallMs() + 100;
    const holds = Array.from({ length: count }, (_, i) =>
      replica.callRpc('hold-snapshot', { snapshotMs: snapshotMs + i, isNew: true }, Infinity),
    );
    // Pass the times of the snapshots.
    await time.advance(200);
    const response = await applyOne(node, key, recordOf(key, 0, 'x'.repeat(10_000)));
    expect(response).not.toHaveProperty('code');
    // Long enough for the snapshots to stop collecting late records, and to respond.
    await time.advance(2_000);
    return { snapshotMs, responses: await Promise.all(holds) };
  };

  const { snapshotMs, responses } = await hold(2);
  expect(responses).toMatchObject([
    { kind: 'reply' },
    { code: 'STALE', message: expect.stringContaining('too much was written') },
  ]);

  // Releasing the first snapshot frees its memory for a new one.
  const release = { snapshotMs, isBackedUp: false, lacksRoles: false };
  await replica.callRpc('release-snapshot', release, Infinity);
  expect((await hold(1)).responses).toMatchObject([{ kind: 'reply' }]);
  await closeReplica(node);
});
