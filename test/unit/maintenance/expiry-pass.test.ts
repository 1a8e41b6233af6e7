// Tombstone GC cannot remove expired values while a replica is missing. An expiry pass then
// *cleans* the partition: it replaces those values with tombstones.

import { expect, test, vi } from 'vitest';
import {
  ExpiryPass,
  type ExpiryPassOptions,
} from '../../../src/maintenance/tombstones/expiry-pass.js';
import type { ExpiredValues } from '../../../src/replica/tombstones/expired-values.js';
import { recordLog } from '../../support/recorded-log.js';

/**
 * Creates an expiry pass whose `run` returns, for each cleaned partition, the time up to which
 * values were replaced. Partitions 0 to 2 have a healthy, a dead and a disconnected replica.
 * Partition 3 is not served.
 */
function createPass() {
  const replace = vi.fn<ExpiredValues['replace']>(async () => void (expired.replaced += 1));
  const expired = { replaced: 10, replace };
  const list = { serves: (partition: number) => partition < 3 };
  const replica = { connected: true, memberList: list, horizons: { wallMs: 9_000, expired } };
  const ids = ['alive', 'dead', 'disconnected'];
  const log = recordLog();
  const pass = new ExpiryPass({
    replica,
    log,
    timing: { horizonLagMs: 1_000, horizonEveryMs: 100 },
    confirmedWallMs: () => 8_000,
    placement: () => ({ members: ids.map((id) => ({ id })), preference: [[0], [1], [2], [1]] }),
    memberStatuses: () =>
      ids.map((nodeId) => ({ nodeId, status: nodeId === 'dead' ? 'dead' : 'alive' })),
    peerOf: (id: string) => ({ connected: id !== 'disconnected' }),
  } as unknown as ExpiryPassOptions);
  const run = async (signal = new AbortController().signal) => {
    replace.mockClear();
    await pass.run(signal);
    return Object.fromEntries(
      replace.mock.calls.map(([{ partition, untilMs }]) => [partition, untilMs]),
    );
  };
  return { run, replace, replica, log };
}

test('partitions that lack a replica are cleaned in every round, and others in every fifth', async () => {
  // The confirmed time is 8,000 ms, and horizons lag 1,000 ms behind it. A healthy partition is
  // left to tombstone GC for another five rounds of 100 ms.
  const { run } = createPass();
  for (let round = 1; round < 5; round++) expect(await run()).toEqual({ 1: 7_000, 2: 7_000 });
  expect(await run()).toEqual({ 0: 6_500, 1: 7_000, 2: 7_000 });
});

test('a pass is logged only if it has replaced values', async () => {
  const { run, replica, log } = createPass();
  await run();
  // A replica that does not serve replaces nothing, so the second pass must log nothing.
  replica.connected = false;
  await run();
  expect(log.lines).toEqual([expect.stringMatching(/^horizon.stalled: .* 2 expired values/)]);
});

test('a pass continues after an unreadable partition, but not after an abort', async () => {
  const { run, replace } = createPass();
  replace.mockRejectedValueOnce(new Error('unreadable'));
  await expect(run()).rejects.toThrow('unreadable');
  expect(replace).toHaveBeenCalledTimes(2);
  await expect(run(AbortSignal.abort())).rejects.toThrow('aborted');
  // `run` resets the count. The aborted pass has stopped after its first partition.
  expect(replace).toHaveBeenCalledOnce();
});
