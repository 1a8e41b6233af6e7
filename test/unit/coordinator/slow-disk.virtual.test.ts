// Runs on three simulated nodes without other faults. A put at QUORUM completes before the slow
// replica has stored it, so a read that asks that replica finds it behind, and tries to repair it.

import { expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { OVERDUE_CALL_MS } from '../../../src/core/load/tuning.js';
import { onQuietCluster } from '../../features/backup/quiet-cluster.js';
import { collect } from '../../support/set-access.js';

const READS = {
  get: (kv: Kv<string>, key: string) => kv.get(key),
  scan: async (kv: Kv<string>, key: string) => (await collect(kv.scan({ prefix: key })))[0]?.value,
};

test.each(Object.entries(READS))(
  'a %s after a put does not wait for the one replica that always syncs slowly',
  (_, read) =>
    onQuietCluster({}, async (sim, kv) => {
      const { kernel, nodes, shape } = sim.world;
      // A sync of the last node takes 1.5 s, and its reads stay fast.
      Object.assign(shape.disk, { readMs: 0.0005, walkMs: 0.001 });
      for (const { disk } of nodes.slice(-1)) disk.slowness = 1_500;
      const timesMs = await Promise.all(
        Array.from({ length: 100 }, async (__, i) => {
          // Start one put every 100 ms.
          await sim.sleep(100 * i);
          await kv.put(`${i}/`, 'new');
          const beganMs = kernel.nowMs;
          expect(await read(kv, `${i}/`)).toBe('new');
          return kernel.nowMs - beganMs;
        }),
      );
      // The slowest read had to repair the slow replica, and that repair was hedged once it was
      // overdue.
      expect(Math.max(...timesMs)).toBeGreaterThan(OVERDUE_CALL_MS);
      expect(Math.max(...timesMs)).toBeLessThan(2 * OVERDUE_CALL_MS);
    }),
);
