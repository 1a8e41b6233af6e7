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
const MB = 1_000_000;

async function fill(
  kv: Kv<Uint8Array>,
  prefix: string,
  count: number,
  bytes: number,
): Promise<void> {
  for (let from = 0; from < count; from += 20) {
    const some = Array.from(
      { length: Math.min(20, count - from) },
      (_, i) => `${prefix}${from + i}`,
    );
    await Promise.all(some.map((key) => kv.put(key, randomBytes(bytes), { consistency: 'ALL' })));
  }
}

test.each([
  ['open-once', EMFILE],
  ['open', EIO],
] as const)(
  'a start at which LevelDB cannot open its log (%s) loses nothing',
  async (kind, value) => {
    await using cluster = await startOnFaultyDisks(1);
    const node = cluster.node();
    const [disk] = cluster.disks;
    await using kv = await connectTo(cluster);
    await fill(kv, 'key/', 200, 10);
    await node.stop();
    disk.set({ kind, files: '.log', value });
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

test('a node whose manifest could not be written takes writes again, with all its data', async () => {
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
    () => /"disk.freed".*"after":3\d{7}\b/.test(node.log),
    120_000,
  );
  expect(await kv.count('large/')).toBe(30);
});

test('a sector that cannot be read is named, and costs a node only the records on it', async () => {
  await using cluster = await startOnFaultyDisks(3);
  const node = cluster.node();
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  await fill(kv, 'key/', 1_000, 1_000);
  await cluster.restart([node]);
  const table = disk.files('.ldb').at(-1) ?? '';
  await node.stop();
  disk.loseSector(table, 100);
  await cluster.restart([node]);
  expect(node.log).toMatch(new RegExp(`table ${table}: its block at byte \\d+ cannot be read`));
  await eventually('it names them', () => node.log.includes('record.unreadable'));
  expect(await kv.count('key/')).toBe(1_000);
});

/** Starts nodes of which the first has an old and a new table of all keys, and a bad sector in the new one. */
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
  disk.loseSector(disk.files('.ldb').at(-1) ?? '', 100);
  return Object.assign(cluster, { keys, values });
}

/** Reads each key from the first node alone, and returns how many reads failed. The others must be right. */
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
  'a %s that meets a bad sector takes it neither for an absent key nor for an old value',
  async (kind) => {
    await using cluster = await startWithBadSector(1);
    const node = cluster.node();
    await using kv = await connectTo(cluster);
    const hasty = kv.with({ timeoutMs: 3_000 });
    if (kind === 'get') expect(await countFailedGets(cluster)).toBeGreaterThan(0);
    else if (kind === 'create') {
      const created = cluster.keys.map((key) =>
        hasty.cas(key, { expect: 'absent' }, randomBytes(1)).then(
          ({ swapped }) => swapped,
          () => false,
        ),
      );
      expect(await Promise.all(created)).not.toContain(true);
    } else
      await expect(all(hasty.scan({ prefix: 'key/', reverse: kind !== 'scan' }))).rejects.toThrow(
        KvError,
      );
    await eventually('it has dropped the block', () => node.log.includes('record.unreadable'));
    await untilReady([node]);
    expect(node.hasExited).toBe(false);
    // A page lies in one block or in two, and each block holds one record.
    expect(await countFailedGets(cluster)).toBeOneOf([1, 2]);
  },
);

test('the records on a sector that fails under a running node are repaired from its peers', async () => {
  await using cluster = await startWithBadSector(3);
  const [node, ...peers] = cluster.nodes as [NodeProcess, ...NodeProcess[]];
  // Otherwise they might answer in its place.
  await Promise.all(peers.map((peer) => peer.stop()));
  expect(await countFailedGets(cluster)).toBeGreaterThan(0);
  await cluster.restart(peers);
  await eventually('it has repaired them', () => node.log.includes('record.repaired'), 150_000);
  await Promise.all(peers.map((peer) => peer.stop()));
  expect(await countFailedGets(cluster)).toBe(0);
});

test('a bad sector that only a compaction reads is found, and writes go on', async () => {
  await using cluster = await startWithBadSector(1);
  await using kv = await connectTo(cluster);
  for (let i = 0; !cluster.node().log.includes('disk.damaged'); i++)
    await kv.put(`other/${i}`, randomBytes(MB));
  await eventually('it has dropped the block', () =>
    cluster.node().log.includes('record.unreadable'),
  );
  await kv.put('after', randomBytes(1));
  expect(await countFailedGets(cluster)).toBeOneOf([1, 2]);
});

test('a running node that reads a hidden record refuses it, until it has mended its table', async () => {
  await using cluster = await startOnFaultyDisks(1);
  const node = cluster.node();
  const [disk] = cluster.disks;
  await using kv = await connectTo(cluster);
  const key = 'key/with-a-name-of-its-own';
  const values = [randomBytes(2_000), randomBytes(2_000)];
  for (const value of values) {
    // It ends the block before the key, which a start reads into LevelDB's cache.
    await kv.put('filler', randomBytes(10_000));
    await kv.put(key, value);
    await kv.put('later', randomBytes(10_000));
    await kv.put('other', randomBytes(10_000));
    // A restart turns the logs into tables.
    await cluster.restart();
  }
  // A scan ends after the walk that fills the index has begun, and a store this small is one step of it.
  await kv.count('other/');
  const table = join(disk.folder, disk.files('.ldb').at(-1) ?? '');
  const bytes = readFileSync(table);
  bytes.write('O', bytes.indexOf('own\u0001'));
  writeFileSync(table, bytes, { flag: 'r+' });
  // The read is refused, unless a retry of it finds the table mended.
  const read = await kv.get(key, { consistency: 'ONE', timeoutMs: 2_000 }).catch(() => values[1]);
  expect(Buffer.from(read ?? [])).toEqual(values[1]);
  await eventually('it has mended', () => node.log.includes('disk.corrected'));
  await untilReady([node]);
  expect(await kv.get('filler')).toHaveLength(10_000);
  expect(Buffer.from((await kv.get(key)) ?? [])).toEqual(values[1]);
});

test('if all replicas have lost their manifests at once, a trusted node takes its files back and keeps the rest', async () => {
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
  await node.stop();
  node.launch(`${node.script} --trust-folder`);
  await untilReady([node]);
  expect(await kv.count('key/', { consistency: 'ONE' })).toBe(500);
});

test('a node without space for a second store keeps its damaged files, and is rebuilt once there is some', async () => {
  await using cluster = await startOnFaultyDisks(2);
  const [node, [disk]] = [cluster.node(), cluster.disks];
  await using kv = await connectTo(cluster);
  await fill(kv, 'key/', 500, 10_000);
  await node.stop();
  const tables = () => disk.files().filter((name) => /\.(?:log|ldb)$/.test(name));
  const before = tables();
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
  expect(await node.status()).toMatchObject({ contents: { keys: 500 }, setAside: [{}] });
});
