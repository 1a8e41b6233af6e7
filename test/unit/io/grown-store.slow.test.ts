// Once a store is larger than a few write buffers, it reads a key with an iterator if the caller
// knows the first bytes of its value. See "Point reads" in src/io/README.md.

import { randomBytes } from 'node:crypto';
import { readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Level } from 'level';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { LevelDB, type Database } from '../../../src/io/level/level-database.js';
import { formatFileName } from '../../../src/io/level/files/level-files.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { parseTables } from '../../../src/io/level/files/table-listing.js';
import { markOrdered } from '../../../src/io/level/recovery/version-order.js';
import { StoreError, type ExpectedPrefix } from '../../../src/io/ports/store.js';
import { anonymousMemoryBytes } from '../../../src/io/resources.js';
import { eventually } from '../../support/eventually.js';
import { tempFolder } from '../../support/temp-folder.js';

const MB = 1024 * 1024;
const KEYS = 1_000;
/** The store has about 1 MB, so it counts as large with AS_LARGE, and as small with AS_SMALL. */
const [AS_LARGE, AS_SMALL] = [{ writeBufferBytes: 64 * 1024 }, { writeBufferBytes: 16 * MB }];
/** Makes the store count as large, but keeps all writes of a test in the memtable. */
const AS_LARGE_UNFLUSHED = { ...AS_SMALL, grownBytes: 0 };
/** Compacting this empty range only flushes the memtable to a new table. */
const AFTER_ALL_KEYS = Buffer.alloc(8, 0xff);

/** Not UTF-8, so a detour through text would change it. */
const keyOf = (i: number) => Buffer.of(1, 0xff, i >> 8, i & 0xff);
/** The last ten were never written. */
const ALL_KEYS = Array.from({ length: KEYS + 10 }, (_, i) => keyOf(i));

let folder = '';
/** The value that a read of each key must return. */
let newest: (Buffer | undefined)[] = [];
let upperTable = '';

/** Stands for a key index that has all keys: it tells the first 8 bytes of each value. */
const indexed: ExpectedPrefix = (key) => newest[Buffer.from(key).readUInt16BE(2)]?.subarray(0, 8);
const unindexed: ExpectedPrefix = () => undefined;
const INDEXES = [
  ['in the key index', indexed],
  ['missing from the key index', unindexed],
] as const;

/**
 * Counts the compactions since the store was opened. The count also reveals wasted work of
 * iterators: LevelDB compacts the upper table once they have stepped over about 100 MiB of entries
 * in its range.
 */
async function countCompactions(): Promise<number> {
  return (await readFile(join(folder, 'LOG'), 'utf8')).split('Compacting ').length - 1;
}

/** A table with all keys, and above it one that overwrites every tenth key and deletes the next. */
beforeEach(async () => {
  folder = tempFolder();
  newest = ALL_KEYS.map((_, i) => (i < KEYS ? randomBytes(1_000) : undefined));
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  await database.open();
  const put = (i: number) => ({ type: 'put' as const, key: keyOf(i), value: newest[i] as Buffer });
  await database.batch(Array.from({ length: KEYS }, (_, i) => put(i)));
  await database.compactRange(AFTER_ALL_KEYS, AFTER_ALL_KEYS);
  const changes = database.batch();
  for (let i = 0; i < KEYS; i += 10) {
    changes.put(keyOf(i), (newest[i] = randomBytes(10))).del(keyOf(i + 1));
    newest[i + 1] = undefined;
  }
  await changes.write();
  await database.compactRange(AFTER_ALL_KEYS, AFTER_ALL_KEYS);
  const [upper] = parseTables(database.getProperty('leveldb.sstables'));
  upperTable = join(folder, formatFileName(upper?.number as number, 'ldb'));
  await database.close();
  await markOrdered(folder);
});

afterEach(async () => {
  vi.restoreAllMocks();
});

describe('a large store', () => {
  test('finds the newest value of each key, and none for absent and deleted ones', async () => {
    const store = await openLevelStore(folder, AS_LARGE);
    expect(await store.getMany(ALL_KEYS, indexed)).toEqual(newest);
    await store.batch().put(keyOf(1), Buffer.of(7)).del(keyOf(2)).commit({ sync: false });
    expect(await store.getMany([keyOf(1), keyOf(2)], indexed)).toEqual([Buffer.of(7), undefined]);
    await store.close();
  });

  test('reads many indexed keys as they were at the call', async () => {
    const store = await openLevelStore(folder, AS_LARGE);
    const reading = store.getMany(ALL_KEYS, indexed);
    await store
      .batch()
      .put(keyOf(KEYS - 2), Buffer.of(7))
      .del(keyOf(KEYS - 1))
      .commit({ sync: false });
    expect(await reading).toEqual(newest);
    await store.close();
  });

  test('is not compacted because of reads, unlike a small store', async () => {
    const compactionsBy = async (options: typeof AS_LARGE): Promise<number> => {
      const store = await openLevelStore(folder, options);
      for (let round = 0; round < 3; round++) await store.getMany(ALL_KEYS, indexed);
      // Closing the store cancels a compaction that has not started yet.
      if (options === AS_SMALL)
        await eventually('it compacts', async () => (await countCompactions()) > 0);
      await store.close();
      return countCompactions();
    };
    expect([await compactionsBy(AS_LARGE), await compactionsBy(AS_SMALL)]).toEqual([0, 1]);
  });

  test.each(INDEXES)(
    'reads a hot key %s without stepping over its old versions',
    async (_, index) => {
      const store = await openLevelStore(folder, AS_LARGE_UNFLUSHED);
      const batch = store.batch();
      for (let i = 0; i < 8_000; i++) batch.put(keyOf(5), (newest[5] = randomBytes(1_000)));
      await batch.commit({ sync: false });
      for (let i = 0; i < 100; i++)
        expect(await store.getMany([keyOf(5)], index)).toEqual([newest[5]]);
      await store.close();
      expect(await countCompactions()).toBe(0);
    },
  );

  test.each(INDEXES)(
    'reads keys %s without stepping over the deleted ones behind them',
    async (_, index) => {
      const store = await openLevelStore(folder, AS_LARGE_UNFLUSHED);
      const batch = store
        .batch()
        .put(keyOf(5), (newest[5] = randomBytes(10)))
        .del(keyOf(6));
      newest[6] = undefined;
      for (let i = 0; i < 8_000; i++) batch.del(Buffer.concat([keyOf(6), randomBytes(1_000)]));
      await batch.commit({ sync: false });
      for (let i = 0; i < 100; i++)
        expect(await store.getMany([keyOf(5), keyOf(6)], index)).toEqual([newest[5], undefined]);
      await store.close();
      expect(await countCompactions()).toBe(0);
    },
  );

  test('caches the block of a large neighboring value that an iterator has decompressed', async () => {
    const batch = vi.spyOn(Level.prototype, 'batch');
    const store = await openLevelStore(folder, AS_LARGE_UNFLUSHED);
    await store
      .batch()
      .put(Buffer.of(1), Buffer.of(7))
      .put(Buffer.of(2), Buffer.alloc(MB))
      .commit({ sync: false });
    const database = batch.mock.contexts[0] as Database;
    await database.compactRange(AFTER_ALL_KEYS, AFTER_ALL_KEYS);
    const cachedMegabytes = () =>
      Math.round(Number(database.getProperty('leveldb.approximate-memory-usage' as never)) / MB);
    await store.getMany([keyOf(5)], unindexed);
    const afterGet = cachedMegabytes();
    await store.getMany([keyOf(5)], indexed);
    // The first read used a plain get. Only the second used an iterator, which passed the large
    // value.
    expect([afterGet, cachedMegabytes()]).toEqual([0, 1]);
    await store.close();
  });

  test.each(INDEXES)(
    'fails the read of a key %s if a table cannot be opened, instead of returning an older value',
    async (_, index) => {
      const store = await openLevelStore(folder, AS_LARGE);
      await rm(upperTable);
      // The missing table has overwritten key 10, and deleted key 11.
      for (const i of [10, 11])
        await expect(store.getMany([keyOf(i)], index)).rejects.toThrow(StoreError);
      await store.close();
    },
  );

  test.each(INDEXES)(
    'fails the read of a key %s if its table is damaged, and reports the damage',
    async (_, index) => {
      const reasons: string[] = [];
      const store = await openLevelStore(folder, {
        ...AS_LARGE,
        onDamage: (why) => reasons.push(why),
      });
      await writeFile(upperTable, (await readFile(upperTable)).fill(0));
      await expect(store.getMany([keyOf(10)], index)).rejects.toThrow(StoreError);
      await eventually('the damage is reported', () => reasons.length > 0);
      await store.close();
    },
  );

  test('answers for a key next to a damaged table, and reports the damage', async () => {
    const reasons: string[] = [];
    const store = await openLevelStore(folder, {
      ...AS_LARGE,
      onDamage: (why) => reasons.push(why),
    });
    await writeFile(upperTable, (await readFile(upperTable)).fill(0));
    // The upper table has only later keys.
    expect(await store.getMany([Buffer.of(1)], () => Buffer.of(7))).toEqual([undefined]);
    await eventually('the damage is reported', () => reasons.length > 0);
    await store.close();
  });

  test('lets its reads end before it closes', async () => {
    const store = await openLevelStore(folder, AS_LARGE);
    const [found] = await Promise.all([store.getMany(ALL_KEYS, indexed), store.close()]);
    expect(found).toEqual(newest);
  });

  test('frees the memory of the values that it has read', async () => {
    const store = await openLevelStore(folder, AS_LARGE);
    await store
      .batch()
      .put(keyOf(0), (newest[0] = randomBytes(MB)))
      .commit({ sync: false });
    const before = anonymousMemoryBytes();
    let peak = before;
    for (let i = 0; i < 300; i++) {
      await store.getMany([keyOf(0)], indexed);
      peak = Math.max(peak, anonymousMemoryBytes());
    }
    await store.close();
    // The reads have returned 300 MB in all.
    expect(peak - before).toBeLessThan(120 * MB);
  });
});
