import { randomBytes } from 'node:crypto';
import { expect, test } from 'vitest';
import type { KvError } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { untilState } from '../../support/readiness.js';
import { connectTo, startOnFaultyDisks } from '../disk/on-faulty-disks.js';

const MIB = 1024 * 1024;

test('disks that are full of expired values accept puts again while a node is down', async () => {
  await using cluster = await startOnFaultyDisks(3, (disk) =>
    disk.set({ kind: 'capacity', value: 60 * MIB }),
  );
  await using kv = await connectTo(cluster);
  await kv.put('session/0', randomBytes(10), { consistency: 'ALL' });
  // n1 keeps this value, and misses everything that follows.
  await cluster.node('n1').stop('SIGKILL');
  const put = (key: string): Promise<string> =>
    kv.put(key, randomBytes(MIB / 4), { ttlMs: 5_000 }).then(
      () => 'stored',
      (error: KvError) => error.code,
    );
  // Fill the disks of the other two nodes with values that expire after 5 s.
  for (let i = 0; (await put(`session/${i}`)) === 'stored';) i++;
  expect(await put('refused')).toBe('DISK_FULL');

  let stored = 0;
  // 40 values of 0.25 MiB.
  const storesTenMib = async () => (await put(`again/${stored}`)) === 'stored' && ++stored === 40;
  await eventually('the space is back', storesTenMib, 400_000);
  // Only n1 must serve, because the disks of the others may be full again.
  cluster.node('n1').launch();
  await untilState([cluster.node('n1')], 'serving');
  // The later write of `session/0` has expired, and n1's older value must not come back.
  expect(await kv.count('session/')).toBe(0);
}, 600_000);
