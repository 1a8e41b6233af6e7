import { randomBytes } from 'node:crypto';
import { expect, test } from 'vitest';
import { eventually } from '../../support/eventually.js';
import { kvctl } from '../../support/kvctl.js';
import { connectTo, startOnFaultyDisks } from './on-faulty-disks.js';

const MIB = 1024 * 1024;

test('if the data of a removed node does not fit on the other, kvctl warns beforehand, and then names the full node', async () => {
  await using cluster = await startOnFaultyDisks(2, (disk) =>
    disk.set({ kind: 'capacity', value: 40 * MIB }),
  );
  const run = (words: string) =>
    kvctl(`--timeout 30s cluster ${words}`, { endpoints: cluster.endpoints });
  await eventually('keys have one replica', async () => (await run('replication 1')).code === 0);
  expect((await run('remove n2 --dry-run')).stderr).not.toContain('will probably be full');
  await using kv = await connectTo(cluster);
  // 24 MiB in all. Each disk has room for its half, but not for all of it.
  for (let key = 0; key < 384; key++) await kv.put(`key/${key}`, randomBytes(MIB / 16));

  const dryRun = await run('remove n2 --dry-run');
  expect(dryRun).toMatchObject({ code: 0, stdout: 'n2 leaves\n' });
  expect(dryRun.stderr).toContain('warning: The disk of n1 will probably be full');

  // The removal can never finish, so this command runs until `abort` ends the change.
  const removal = run('remove n2');
  await eventually('the change names the full disk', async () =>
    (await run('changes')).stdout.includes('waiting for n1: its own disk is too full'),
  );
  expect((await run('abort')).code).toBe(0);
  const { stderr } = await removal;
  expect(stderr).toMatch(/n1 will probably be full.*n2 leaves/s);
  // The output must not blame the disk of n2.
  expect(stderr).not.toMatch(/n2: (n1: )?its disk/);
});
