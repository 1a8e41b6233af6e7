// Tests the code paths that a node uses only when its store is large compared with its memory.

import { randomBytes } from 'node:crypto';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, test, vi } from 'vitest';
import { readLiveFiles } from '../../../src/io/level/files/level-manifest.js';
import { formatFileName } from '../../../src/io/level/files/level-files.js';
import { maxReads, MIN_MEMORY_BYTES, planMemory } from '../../../src/core/memory-plan.js';
import { eventually } from '../../support/eventually.js';
import { connectTo, startOnFaultyDisks } from './on-faulty-disks.js';

const VALUE = randomBytes(200_000);
const MEMORY_PLAN = planMemory(MIN_MEMORY_BYTES);
/**
 * A preloaded module that starts the thread pool, with its default of 4 threads, before the node
 * can size it. Node.js 20 does the same.
 */
const EARLY_POOL_MODULE = `data:text/javascript,${encodeURIComponent('import { stat } from "node:fs/promises"; delete process.execve; await stat(".");')}`;
/**
 * So many keys that the node checks its tables only after it has started, and reads with iterators.
 * That takes 8 write buffers of compacted data, and up to 14 more may be waiting for compaction.
 */
const KEYS = Array.from({ length: 2_400 }, (_, i) => `key/${1_000 + i}`);

async function startWithLargeStore() {
  const cluster = await startOnFaultyDisks(1);
  await using kv = await connectTo(cluster);
  for (const key of KEYS) await kv.put(key, VALUE);
  return cluster;
}

test.for([
  { threads: MEMORY_PLAN.threads, options: '' },
  { threads: 4, options: `--import=${EARLY_POOL_MODULE}` },
])(
  'with $threads threads, writes are acknowledged while reads wait for the disk',
  async ({ threads, options }, { skip, onTestFinished }) => {
    // Older releases of Node.js start their threads before the node can ask for more.
    skip(options === '' && Number.parseInt(process.versions.node) < 24);
    vi.stubEnv('NODE_OPTIONS', options);
    onTestFinished(() => void vi.unstubAllEnvs());
    // How many of its threads the node lets reads occupy. The others must remain free for writes.
    const readThreads = maxReads({ ...MEMORY_PLAN, threads }, VALUE.length);
    await using cluster = await startWithLargeStore();
    const [disk] = cluster.disks;
    await using reader = await connectTo(cluster);
    await using writer = await connectTo(cluster);
    const small = KEYS.slice(0, 200).map((key) => `${key}/small`);
    await Promise.all(small.map((key) => writer.put(key, randomBytes(10))));
    // Reads of tables now hang, until `disk.set()` ends the fault.
    disk.set({ kind: 'stall', files: '.ldb', value: 1 });
    const reading = Promise.all(small.map((key) => reader.get(key)));
    await eventually('all read threads wait', () => disk.stalledReads >= readThreads);
    for (const key of ['new', ...KEYS.slice(-5)]) await writer.put(key, randomBytes(10));
    disk.set();
    expect(await reading).not.toContain(undefined);
  },
);

test('the check of the tables after a start finds damage that no read would notice', async () => {
  await using cluster = await startWithLargeStore();
  const node = cluster.node();
  const [{ folder }] = cluster.disks;
  await cluster.restart();
  // The file `check-tables` exists while the check is unfinished.
  await eventually('the check has ended', () => !existsSync(join(folder, 'check-tables')));
  await node.stop();
  // The oldest table, which no compaction is about to replace.
  const number = Math.min(...(await readLiveFiles(folder)).tables.keys());
  const table = join(folder, formatFileName(number, 'ldb'));
  const bytes = readFileSync(table);
  // Flip a bit in the CRC of the index block, which ends just before the footer of 48 bytes.
  bytes.writeUInt8(bytes.readUInt8(bytes.length - 49) ^ 1, bytes.length - 49);
  writeFileSync(table, bytes, { flag: 'r+' });
  node.launch();
  await eventually(
    'the node has corrected the table',
    () => node.log.includes('disk.corrected'),
    120_000,
  );
  expect(node.log).toContain('the node is restarting to recover');
});
