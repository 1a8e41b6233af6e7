// Runs real nodes on disks that fail on command (see faulty-disk.ts). LevelDB appends writes to a
// `.log` file, later moves them into `.ldb` tables, and lists its tables in a manifest.
//
// `disk.set({ kind, files, value })` makes one kind of call fail with the errno `value` on files
// whose name contains `files`. A kind with `-once` fails only one call, and `capacity` sets the
// disk's size in bytes. `disk.set()` ends the fault. `cluster.node()` and the first of
// `cluster.disks` belong to the first node.

import { randomBytes } from 'node:crypto';
import { readFileSync, rmSync, statSync, truncateSync, writeFileSync } from 'node:fs';
import { constants } from 'node:os';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { KvError, type Kv } from '../../../src/index.js';
import { eventually } from '../../support/eventually.js';
import type { NodeProcess } from '../../support/process-cluster.js';
import { untilReady, untilState } from '../../support/readiness.js';
import { all } from '../../support/shared-store.js';
import { createStream } from '../../sim/world/seed.js';
import { connectTo, startOnFaultyDisks } from './on-faulty-disks.js';

const { EIO, EMFILE } = constants.errno;
/** A page in the middle of a table. Any page of its data blocks would do. */
const BAD_PAGE = 100;
const MB = 1_000_000;

/** Stores `count` random values of `bytes` bytes on all replicas, 20 at a time. */
async function fill(
  kv: Kv<Uint8Array>,
  prefix: string,
  count: number,
  bytes: number,
): Promise<void> {
  for (let from = 0; from < count; from += 20) {
    const batch = Array.from(
      { length: Math.min(20, count - from) },
      (_, i) => `${prefix}${from + i}`,
    );
    await Promise.all(batch.map((key) => kv.put(key, randomBytes(bytes), { consistency: 'ALL' })));
  }
}

test.each([
  ['open-once', EMFILE],
  ['open', EIO],
] as const)(
  'a node loses nothing if LevelDB cannot open its log at startup (fault: %s)',
  async (kind, value) => {
    await using cluster = await startOnFaultyDisks(1);
    const node = cluster.node();
    const [disk] = cluster.disks;
    await using kv = await connectTo(cluster);
    await fill(kv, 'key/', 200, 10);
    await node.stop();
    disk.set({ kind, files: '.log', value });
    // A lasting fault ends the node, whereas it overcomes a single failure by itself.
    if (kind === 'open') {
      node.launch();
      expect(await node.ended()).toBe(1);
      expect(node.log).toContain('Nothing is lost');
      disk.set();
    }
    await cluster.restart();
    expect(await kv.count('key/')).toBe(200);
  },
);

test('a single node loses nothing in power failures right after it has begun a log', async () => {
  await using cluster = await startOnFaultyDisks(1);
  const node = cluster.node();
  const [disk] = cluster.disks;
  const stream = createStream(1, 'power');
  let acknowledged = 0;
  for (let round = 0; round < 4; round++) {
    await using kv = await connectTo(cluster);
    // Write until LevelDB begins a new log.
    const [first] = disk.files('.log');
    while (disk.files('.log').at(-1) === first)
      await kv.put(`key/${acknowledged++}`, randomBytes(MB));
    await node.stop('SIGKILL');
    disk.losePower(stream);
    await cluster.restart();
    await using again = await connectTo(cluster);
    expect(await again.count('key/')).toBe(acknowledged);
  }
});

test('a node whose manifest could not be written accepts writes again, with all its data', async () => {
  await using cluster = await startOnFaultyDisks(1);
  const node = cluster.node();
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  disk.set({ kind: 'write', files: 'MANIFEST', value: EIO });
  const filling = fill(kv, 'key/', 40, MB);
  await eventually('a write fails', () => node.log.includes('disk.failed'));
  disk.set();
  await filling;
  expect(await kv.count('key/')).toBe(40);
  expect(node.log).not.toContain('disk.damaged');
});

test('a sync that fails while space is being freed does not end the node, and the space comes back', async () => {
  await using cluster = await startOnFaultyDisks(1);
  const node = cluster.node();
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  await fill(kv, 'small/', 2_000, 10);
  await fill(kv, 'large/a', 30, MB);
  await fill(kv, 'large/b', 30, MB);
  await kv.deletePrefix('large/a');
  const levelLog = () => readFileSync(join(disk.folder, 'LOG'), 'latin1');
  const before = levelLog().length;
  await eventually(
    'a compaction runs',
    () => /Compacting \d/.test(levelLog().slice(before)),
    120_000,
  );
  disk.set({ kind: 'sync-once', files: '.log', value: EIO });
  await kv.put('during', randomBytes(1));
  expect(disk.hasStruck).toBe(true);
  await eventually(
    'the space is back',
    // 30 to 39 MB remain, which is the half that was not deleted.
    () => /"disk.freed".*"after":3\d{7}\b/.test(node.log),
    120_000,
  );
  expect(await kv.count('large/')).toBe(30);
});

test('a node logs a sector that it cannot read, and loses only the records on that sector', async () => {
  await using cluster = await startOnFaultyDisks(3);
  const node = cluster.node();
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  await fill(kv, 'key/', 1_000, 1_000);
  await cluster.restart([node]);
  const table = disk.files('.ldb').at(-1) ?? '';
  await node.stop();
  disk.loseSector(table, BAD_PAGE);
  await cluster.restart([node]);
  expect(node.log).toMatch(new RegExp(`table ${table}: its block at byte \\d+ cannot be read`));
  await eventually('the node logs the lost records', () => node.log.includes('record.unreadable'));
  expect(await kv.count('key/')).toBe(1_000);
});

/**
 * Starts a cluster whose first node has two tables with all keys: one with old values, and one with
 * current values and a bad sector.
 */
async function startWithBadSector(size: number) {
  const cluster = await startOnFaultyDisks(size);
  const keys = Array.from({ length: 300 }, (_, i) => `key/${1_000 + i}`);
  let values: Buffer[] = [];
  await using kv = await connectTo(cluster);
  for (let round = 0; round < 2; round++) {
    values = keys.map(() => randomBytes(5_000));
    await Promise.all(
      keys.map((key, i) => kv.put(key, values[i] as Buffer, { consistency: 'ALL' })),
    );
    // A restart turns the logs into tables.
    await cluster.restart([cluster.node()]);
  }
  const [disk] = cluster.disks;
  disk.loseSector(disk.files('.ldb').at(-1) ?? '', BAD_PAGE);
  return Object.assign(cluster, { keys, values });
}

/**
 * Reads each key from the first node alone, and returns how many reads failed. Every other read
 * must return the current value.
 */
function countFailedGets(cluster: Awaited<ReturnType<typeof startWithBadSector>>): Promise<number> {
  return cluster.node().ask(async (client) => {
    const reads = await Promise.allSettled(
      cluster.keys.map((key) => client.get(Buffer.from(key), { consistency: 'ONE' })),
    );
    for (const [i, read] of reads.entries())
      if (read.status === 'fulfilled')
        expect(
          read.value.found && cluster.values[i]?.equals(read.value.value),
          cluster.keys[i],
        ).toBe(true);
    return reads.filter(({ status }) => status === 'rejected').length;
  });
}

test.each(['get', 'scan', 'reverse scan', 'create'] as const)(
  'a %s that meets a bad sector neither treats the key as absent nor returns an old value',
  async (kind) => {
    await using cluster = await startWithBadSector(1);
    const node = cluster.node();
    await using kv = await connectTo(cluster);
    const impatient = kv.with({ timeoutMs: 3_000 });
    if (kind === 'get') expect(await countFailedGets(cluster)).toBeGreaterThan(0);
    else if (kind === 'create') {
      const created = cluster.keys.map((key) =>
        impatient.cas(key, { expect: 'absent' }, randomBytes(1)).then(
          ({ swapped }) => swapped,
          () => false,
        ),
      );
      expect(await Promise.all(created)).not.toContain(true);
    } else
      await expect(
        all(impatient.scan({ prefix: 'key/', reverse: kind !== 'scan' })),
      ).rejects.toThrow(KvError);
    await eventually('the node has dropped the block', () =>
      node.log.includes('record.unreadable'),
    );
    await untilReady([node]);
    expect(node.hasExited).toBe(false);
    // A page lies in one block or in two, and each block holds one record.
    expect(await countFailedGets(cluster)).toBeOneOf([1, 2]);
  },
);

test('the records on a sector that fails under a running node are repaired from its peers', async () => {
  await using cluster = await startWithBadSector(3);
  const [node, ...peers] = cluster.nodes as [NodeProcess, ...NodeProcess[]];
  // Otherwise the peers might respond in place of the damaged node.
  await Promise.all(peers.map((peer) => peer.stop()));
  expect(await countFailedGets(cluster)).toBeGreaterThan(0);
  await cluster.restart(peers);
  await eventually(
    'the node has repaired the records',
    () => node.log.includes('record.repaired'),
    150_000,
  );
  await Promise.all(peers.map((peer) => peer.stop()));
  expect(await countFailedGets(cluster)).toBe(0);
});

test('a bad sector that only a compaction reads is found, and writes continue', async () => {
  await using cluster = await startWithBadSector(1);
  await using kv = await connectTo(cluster);
  for (let i = 0; !cluster.node().log.includes('disk.damaged'); i++)
    await kv.put(`other/${i}`, randomBytes(MB));
  await eventually('the node has dropped the block', () =>
    cluster.node().log.includes('record.unreadable'),
  );
  await kv.put('after', randomBytes(1));
  expect(await countFailedGets(cluster)).toBeOneOf([1, 2]);
});

test('if a damaged key hides its newest record, a running node returns no older value, and corrects its table', async () => {
  await using cluster = await startOnFaultyDisks(1);
  const node = cluster.node();
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  const key = 'key/with-a-name-of-its-own';
  const values = [randomBytes(2_000), randomBytes(2_000)];
  for (const value of values) {
    // The filler ends the preceding block. A start reads that block into LevelDB's cache, so the
    // key must not be in it.
    await kv.put('filler', randomBytes(10_000));
    await kv.put(key, value);
    await kv.put('later', randomBytes(10_000));
    await kv.put('other', randomBytes(10_000));
    // A restart turns the logs into tables.
    await cluster.restart();
  }
  // Wait until the node has built its key index. A scan ends after that work has begun, and a store
  // this small takes only one step.
  await kv.count('other/');
  const table = join(disk.folder, disk.files('.ldb').at(-1) ?? '');
  const bytes = readFileSync(table);
  // Change one letter of the stored key, so that the table seems to lack the key.
  bytes.write('O', bytes.indexOf('own\u0001'));
  writeFileSync(table, bytes, { flag: 'r+' });
  // The read is refused, unless a retry finds the table already corrected.
  const read = await kv.get(key, { consistency: 'ONE', timeoutMs: 2_000 }).catch(() => values[1]);
  expect(Buffer.from(read ?? [])).toEqual(values[1]);
  await eventually('the node has corrected the table', () => node.log.includes('disk.corrected'));
  await untilReady([node]);
  expect(await kv.get('filler')).toHaveLength(10_000);
  expect(Buffer.from((await kv.get(key)) ?? [])).toEqual(values[1]);
});

test('if all replicas have lost their manifests at once, a node that is started with --trust-folder keeps its records', async () => {
  await using cluster = await startOnFaultyDisks(2);
  const node = cluster.node();
  await using kv = await connectTo(cluster);
  await fill(kv, 'key/', 500, 1_000);
  // A restart turns the logs into tables.
  await cluster.restart();
  for (const each of cluster.nodes) await each.stop();
  for (const disk of cluster.disks) {
    for (const name of disk.files())
      if (name.startsWith('MANIFEST')) rmSync(join(disk.folder, name));
  }
  for (const each of cluster.nodes) each.launch();
  await untilState(cluster.nodes, 'refilling');
  const findFlag = async () => /--trust-folder t\w+/.exec((await node.status()).reason)?.[0];
  await expect.poll(findFlag, { timeout: 60_000 }).toBeDefined();
  const flag = await findFlag();
  await node.stop();
  node.launch(`${node.script} ${flag}`);
  await untilReady([node]);
  expect(await kv.count('key/', { consistency: 'ONE' })).toBe(500);
});

test('a node without space for a second store keeps its damaged files, and is rebuilt once there is space', async () => {
  await using cluster = await startOnFaultyDisks(2);
  const [node, [disk]] = [cluster.node(), cluster.disks];
  await using kv = await connectTo(cluster);
  await fill(kv, 'key/', 500, 10_000);
  await node.stop();
  const tables = () => disk.files().filter((name) => /\.(?:log|ldb)$/.test(name));
  const before = tables();
  // Without the file that names the manifest, the store cannot be opened.
  truncateSync(join(disk.folder, 'CURRENT'));
  const usedBytes = disk
    .files()
    .reduce((sum, name) => sum + statSync(join(disk.folder, name)).size, 0);
  disk.set({ kind: 'capacity', value: usedBytes + MB });
  node.launch();
  expect(await node.ended()).not.toBe(0);
  expect(node.log).toContain('Free some space');
  expect(tables()).toEqual(before);

  disk.set({ kind: 'capacity', value: 10_000 * MB });
  node.launch();
  await untilReady([node]);
  // `setAside` lists the one damaged store, which the node has kept.
  expect(await node.status()).toMatchObject({ contents: { keys: 500 }, setAside: [{}] });
});
