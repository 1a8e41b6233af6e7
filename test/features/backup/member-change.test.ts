import { expect, test } from 'vitest';
import { withChangingCluster } from '../membership/changing-cluster.js';
import { restoreInto } from './quiet-cluster.js';
import { SimBackups } from './sim-backups.js';

test('a backup resumes after a member was removed halfway through it', () =>
  withChangingCluster({ zones: ['a', 'b', 'c', 'd'], spares: 0 }, async (sim) => {
    const kv = await sim.connect();
    await kv.putMany(Array.from({ length: 40 }, (_, i) => [`k${i}`, 'v'] as const));
    const backups = new SimBackups(sim.world);
    const notes: string[] = [];
    let change: Promise<void> | undefined;
    await backups.take(kv, {
      note: (line) => void notes.push(line),
      // Called with the number of keys saved so far. The backup waits here for the removal.
      async onKeys(keys) {
        if (keys > 20) await (change ??= sim.change({ kind: 'remove', id: 'n4', absent: [] }));
      },
    });
    expect(notes.join()).toContain('resuming from');
    // A restore finds nothing to change, so the backup has all keys.
    expect(await restoreInto(kv, backups.chain)).toMatchObject({ unchanged: 40, written: 0 });
  }));
