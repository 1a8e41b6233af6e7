// Runs real nodes on disks whose capacity the test sets (see faulty-disk.ts).

import { randomBytes } from 'node:crypto';
import { statSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { DELETE, KvError, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import { kvctl } from '../../support/kvctl.js';
import { untilState } from '../../support/readiness.js';
import { connectTo, startOnFaultyDisks } from './on-faulty-disks.js';

const MIB = 1024 * 1024;
// The outcome `none` means that the write had no effect.
const DISK_FULL_ERROR = {
  code: 'DISK_FULL',
  outcome: 'none',
  message: expect.stringContaining('disk'),
};

function failureOf(write: Promise<unknown>): Promise<unknown> {
  return write.then(
    () => undefined,
    (error: unknown) => error,
  );
}

async function untilWritable(kv: Kv<Uint8Array>): Promise<void> {
  const put = () => kv.put('again', randomBytes(10), { consistency: 'ALL' });
  await eventually('a put succeeds', async () => !(await failureOf(put())), 120_000);
}

test('full disks refuse new data without effect, serve reads after a restart, and are freed by deletes', async () => {
  await using cluster = await startOnFaultyDisks(3, (disk) =>
    disk.set({ kind: 'capacity', value: 60 * MIB }),
  );
  await using kv = await connectTo(cluster);
  // Fill the disks with values of 0.25 MiB. After 64 of them (16 MiB), doctor must already warn.
  let stored = 0;
  let warning = '';
  while (!(await failureOf(kv.put(`key/${stored}`, randomBytes(MIB / 4))))) {
    if (++stored !== 64) continue;
    warning = (await kvctl('doctor', { endpoints: cluster.endpoints })).stdout;
  }
  expect(warning).toMatch(/The disk of n1 has only .* free\. It stops accepting new data at/);
  // More than 20 MiB, a third of the disk, were usable.
  expect(stored / 4).toBeGreaterThan(20);
  // A disk that is only just full may count as writable again after the next measurement, so shrink
  // the disks by 1 MiB.
  for (const disk of cluster.disks) disk.set({ kind: 'capacity', value: 59 * MIB });
  await untilState(cluster.nodes, 'read-only');

  const value = randomBytes(10);
  expect(await failureOf(kv.put('new', value))).toMatchObject(DISK_FULL_ERROR);
  expect(await failureOf(kv.put('new', value, { consistency: 'LINEARIZABLE' }))).toMatchObject(
    DISK_FULL_ERROR,
  );
  expect(await failureOf(kv.atomic(['a', 'b'], () => [value, value]))).toMatchObject(
    DISK_FULL_ERROR,
  );
  for (const node of cluster.nodes) expect(node.log).not.toContain('disk.failed');

  await Promise.all(cluster.nodes.map((node) => node.stop('SIGKILL')));
  for (const node of cluster.nodes) {
    node.log = '';
    node.launch();
  }

  await eventually('all have started', () =>
    cluster.nodes.every(({ log }) => log.includes('node.started')),
  );
  expect(await kv.get('key/0')).toHaveLength(MIB / 4);
  expect(await kv.get('new')).toBeUndefined();

  // Deletes must work on a full disk, both plain and LINEARIZABLE.
  await kv.deletePrefix('key/1');
  await kv.delete('key/2', { consistency: 'LINEARIZABLE' });
  await untilWritable(kv);
});

test('a disk that another program has filled serves reads over a restart, and is freed by deletes', async () => {
  await using cluster = await startOnFaultyDisks(1);
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  for (let i = 0; i < 28; i++) await kv.put(`key/${i}`, randomBytes(MIB));
  // The ballast is a file with which a node reserves space to open its store on a full disk.
  const sizeOf = (name: string) =>
    statSync(join(disk.folder, name), { throwIfNoEntry: false })?.size ?? 0;
  await eventually(
    'the ballast is larger than the log',
    () => sizeOf('ballast') > sizeOf(disk.files('.log')[0] ?? ''),
  );
  await cluster.node().stop();
  // Imitate the other program: shrink the disk to exactly what the node's files take.
  disk.set({ kind: 'capacity', value: disk.files().reduce((sum, name) => sum + sizeOf(name), 0) });

  for (const each of cluster.nodes) each.launch();
  await untilState(cluster.nodes, 'read-only');
  expect(await kv.count('key/')).toBe(28);
  const refused = await failureOf(kv.put('new', randomBytes(10)));
  expect(refused).toBeInstanceOf(KvError);
  expect(refused).toMatchObject(DISK_FULL_ERROR);
  await kv.atomic(['key/0', 'key/1'], () => [DELETE, DELETE]);
  expect(await kv.count('key/')).toBe(26);
  await kv.deletePrefix('key/');
  await untilWritable(kv);
});
