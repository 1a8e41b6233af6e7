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
const PLAN = planMemory(MIN_MEMORY_BYTES);
/** Creates the thread pool before the node can size it, as Node.js 20 does. */
const AGENT = `data:text/javascript,${encodeURIComponent('import { stat } from "node:fs/promises"; delete process.execve; await stat(".");')}`;
/**
 * Enough to be checked only after the start, and to be read with iterators. That takes 8 write
 * buffers of compacted data, and up to 14 more may be waiting for compaction.
 */
const KEYS = Array.from({ length: 2_400 }, (_, i) => `key/${1_000 + i}`);

async function startWithLargeStore() {
  const cluster = await startOnFaultyDisks(1);
  await using kv = await connectTo(cluster);
  for (const key of KEYS) await kv.put(key, VALUE);
  return cluster;
}

test.for([
  { threads: PLAN.threads, options: '' },
  { threads: 4, options: `--import=${AGENT}` },
])(
  'with $threads threads, writes are acknowledged while reads wait for the disk',
  async ({ threads, options }, { skip, onTestFinished }) => {
    // Older releases of Node.js start their threads before the node can ask for more.
    skip(options === '' && Number.parseInt(process.versions.node) < 24);
    vi.stubEnv('NODE_OPTIONS', options);
    onTestFinished(() => void vi.unstubAllEnvs());
    const readThreads = maxReads({ ...PLAN, threads }, VALUE.length);
    await using cluster = await startWithLargeStore();
    const [disk] = cluster.disks;
    await using reader = await connectTo(cluster);
    await using writer = await connectTo(cluster);
    const small = KEYS.slice(0, 200).map((key) => `${key}/small`);
    await Promise.all(small.map((key) => writer.put(key, randomBytes(10))));
    disk.set({ kind: 'stall', files: '.ldb', value: 1 });
    const reading = Promise.all(small.map((key) => reader.get(key)));
    await eventually('all read threads wait', () => disk.stalledReads >= readThreads);
    for (const key of ['new', ...KEYS.slice(-5)]) await writer.put(key, randomBytes(10));
    disk.set();
    expect(await reading).not.toContain(undefined);
  },
);

test('the check after a start covers the tables, and finds damage that no read would notice', async () => {
  await using cluster = await startWithLargeStore();
  const node = cluster.node();
  const [{ folder }] = cluster.disks;
  await cluster.restart();
  await eventually('the check has ended', () => !existsSync(join(folder, 'check-tables')));
  await node.stop();
  // The oldest table, which no compaction is about to replace.
  const number = Math.min(...(await readLiveFiles(folder)).tables.keys());
  const table = join(folder, formatFileName(number, 'ldb'));
  const bytes = readFileSync(table);
  // The CRC of the index block, just before the footer.
  bytes.writeUInt8(bytes.readUInt8(bytes.length - 49) ^ 1, bytes.length - 49);
  writeFileSync(table, bytes, { flag: 'r+' });
  node.launch();
  await eventually('it has mended the table', () => node.log.includes('disk.corrected'), 120_000);
  expect(node.log).toContain('the node is restarting to recover');
});
