// Tests how a backup limits its load on the cluster. `BackupThrottle` polls each node's count of
// requests once a second.

import { expect, test } from 'vitest';
import { BackupThrottle, type PolledNode } from '../../../cli/commands/backup/backup-throttle.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import { holdSnapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { NO_BYTES } from '../../sim/world/sim-cluster.js';
import { onQuietCluster } from './quiet-cluster.js';

/** A fake node that reports `more` additional requests at each poll. */
function fakeNode(operation: string, more: number): PolledNode {
  let count = 5_000;
  return {
    status: async () => ({
      load: { requests: [{ operation, code: 'OK', count: (count += more) }] },
    }),
  };
}

test('a backup pauses for as long as it has worked, unless all nodes are known to be idle', () =>
  onQuietCluster({ nodes: 1, replication: 1 }, async (sim, kv) => {
    const connection = connectionOf(kv);
    const ended = new AbortController();
    let other = fakeNode('put', 0);
    const nodes = [fakeNode('backup', 100), { status: () => other.status() }];
    const throttle = new BackupThrottle(nodes.length, connection, ended.signal);
    for (const node of nodes) void throttle.monitor(node);
    /** Returns the pause after 50 ms of work, once the throttle has polled this second node. */
    const measurePause = async (node: PolledNode): Promise<number> => {
      other = node;
      // Long enough for two polls.
      await sim.sleep(2_500);
      await throttle.pauseIfBusy();
      await sim.sleep(50);
      const beganMs = connection.nowMs();
      await throttle.pauseIfBusy();
      return Math.round(connection.nowMs() - beganMs);
    };
    expect(throttle.isClusterIdle).toBe(false);
    // A node counts as idle below 20 requests per poll. The backup's own requests do not count.
    expect(await measurePause(fakeNode('put', 3))).toBe(0);
    expect(await measurePause(fakeNode('get', 100))).toBe(50);
    expect(await measurePause(fakeNode('get', 0))).toBe(0);
    expect(await measurePause({ status: () => Promise.reject(new Error('down')) })).toBe(50);
    ended.abort();
  }));

test.each([true, false])(
  'a scan fetches one page in advance only if mayReadAhead returns true (here %s)',
  (isAllowed) =>
    onQuietCluster({ nodes: 1, replication: 1 }, async (sim, kv) => {
      await kv.putMany(['a', 'b', 'c'].map((key) => [key, 'v'] as const));
      const options = {
        timeoutMs: 2_000,
        retryForMs: 0,
        pageSize: 1,
        mayReadAhead: () => isAllowed,
      };
      const snapshot = await holdSnapshot(connectionOf(kv), options);
      const keys: string[] = [];
      const read = async (): Promise<void> => {
        for await (const page of snapshot.scan(NO_BYTES, NO_BYTES, /* valuesAfterMs */ () => 0)) {
          keys.push(...page.map(({ keyText }) => keyText));
          await sim.sleep(100);
          // After the release, only a page that was fetched in advance can still be read.
          await snapshot.release();
        }
      };
      await expect(read()).rejects.toMatchObject({ code: 'STALE' });
      expect(keys).toEqual(isAllowed ? ['a', 'b'] : ['a']);
    }),
);
