import { expect, test } from 'vitest';
import { BackupThrottle, type PolledNode } from '../../../cli/commands/backup/backup-throttle.js';
import { connectionOf } from '../../../src/client/connect-through.js';
import { holdSnapshot } from '../../../src/client/keys/bulk/snapshot.js';
import { NO_BYTES } from '../../sim/world/sim-cluster.js';
import { onQuietCluster } from './quiet-cluster.js';

/** A node that has answered `more` further requests each time it is asked. */
function serving(operation: string, more: number): PolledNode {
  let count = 5_000;
  return {
    status: async () => ({
      load: { requests: [{ operation, code: 'OK', count: (count += more) }] },
    }),
  };
}

test('a backup rests as long as it has worked, unless all nodes are known to be idle', () =>
  onQuietCluster({ nodes: 1, replication: 1 }, async (sim, kv) => {
    const connection = connectionOf(kv);
    const ended = new AbortController();
    let other = serving('put', 0);
    const nodes = [serving('backup', 100), { status: () => other.status() }];
    const pace = new BackupThrottle(nodes.length, connection, ended.signal);
    for (const node of nodes) void pace.monitor(node);
    const restBeside = async (node: PolledNode): Promise<number> => {
      other = node;
      await sim.sleep(2_500);
      await pace.pauseIfBusy();
      await sim.sleep(50);
      const beganMs = connection.nowMs();
      await pace.pauseIfBusy();
      return Math.round(connection.nowMs() - beganMs);
    };
    expect(pace.isClusterIdle).toBe(false);
    expect(await restBeside(serving('put', 3))).toBe(0);
    expect(await restBeside(serving('get', 100))).toBe(50);
    expect(await restBeside(serving('get', 0))).toBe(0);
    expect(await restBeside({ status: () => Promise.reject(new Error('down')) })).toBe(50);
    expect(await restBeside({ status: async () => ({}) })).toBe(50);
    ended.abort();
  }));

test.each([true, false])('a scan is one page ahead of its reader if it may: %s', (may) =>
  onQuietCluster({ nodes: 1, replication: 1 }, async (sim, kv) => {
    await kv.putMany(['a', 'b', 'c'].map((key) => [key, 'v'] as const));
    const options = { timeoutMs: 2_000, retryForMs: 0, pageSize: 1, mayReadAhead: () => may };
    const snapshot = await holdSnapshot(connectionOf(kv), options);
    const keys: string[] = [];
    const read = async (): Promise<void> => {
      for await (const page of snapshot.scan(NO_BYTES, NO_BYTES, () => 0)) {
        keys.push(...page.map(({ keyText }) => keyText));
        await sim.sleep(100);
        await snapshot.release();
      }
    };
    await expect(read()).rejects.toMatchObject({ code: 'STALE' });
    expect(keys).toEqual(may ? ['a', 'b'] : ['a']);
  }),
);
