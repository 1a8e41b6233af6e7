import { randomBytes } from 'node:crypto';
import { mkdtemp, readFile, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest';
import { LevelDB } from '../../src/io/level/level-database.js';
import { fileName } from '../../src/io/level/level-files.js';
import { openLevelStore } from '../../src/io/level/level-opener.js';
import { tablesIn } from '../../src/io/level/level-parts.js';
import { markOrdered } from '../../src/io/level/version-order.js';
import { StoreError } from '../../src/io/ports/store.js';
import { anonymousMemoryBytes } from '../../src/io/resources.js';

const MB = 1024 * 1024;
const KEYS = 1_000;
/** The store has about 1 MB. That is many of these write buffers, and less than one of those. */
const [GROWN, SMALL] = [{ writeBufferBytes: 64 * 1024 }, { writeBufferBytes: 16 * MB }];
const BEYOND = Buffer.alloc(8, 0xff);

/** Not UTF-8, so a detour through text would change it. */
const keyOf = (i: number) => Buffer.of(1, 0xff, i >> 8, i & 0xff);
const ALL_KEYS = Array.from({ length: KEYS + 10 }, (_, i) => keyOf(i));

let folder = '';
let newest: (Buffer | undefined)[] = [];
let upperTable = '';

/** A table with all keys, and above it one that overwrites every tenth key and deletes the next. */
beforeEach(async () => {
  folder = await mkdtemp(join(tmpdir(), 'quorate-grown-'));
  newest = ALL_KEYS.map((_, i) => (i < KEYS ? randomBytes(1_000) : undefined));
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  await database.open();
  const put = (i: number) => ({ type: 'put' as const, key: keyOf(i), value: newest[i] as Buffer });
  await database.batch(Array.from({ length: KEYS }, (_, i) => put(i)));
  await database.compactRange(BEYOND, BEYOND);
  const changes = database.batch();
  for (let i = 0; i < KEYS; i += 10) {
    changes.put(keyOf(i), (newest[i] = randomBytes(10))).del(keyOf(i + 1));
    newest[i + 1] = undefined;
  }
  await changes.write();
  await database.compactRange(BEYOND, BEYOND);
  const [upper] = tablesIn(database.getProperty('leveldb.sstables'));
  upperTable = join(folder, fileName(upper?.number as number, 'ldb'));
  await database.close();
  await markOrdered(folder);
});

afterEach(() => rm(folder, { recursive: true, force: true }));

describe('a store of many write buffers', () => {
  test('finds the newest value of each key, and none for absent and deleted ones', async () => {
    const store = await openLevelStore(folder, GROWN);
    expect(await store.getMany(ALL_KEYS)).toEqual(newest);
    await store.batch().put(keyOf(1), Buffer.of(7)).del(keyOf(2)).commit({ sync: false });
    expect([await store.get(keyOf(1)), await store.get(keyOf(2))]).toEqual([
      Buffer.of(7),
      undefined,
    ]);
    await store.close();
  });

  test('reads many keys as they were at the call', async () => {
    const store = await openLevelStore(folder, GROWN);
    const reading = store.getMany(ALL_KEYS);
    await store.batch().put(keyOf(KEYS), Buffer.of(7)).commit({ sync: false });
    expect((await reading)[KEYS]).toBeUndefined();
    await store.close();
  });

  test('is not rewritten by reads, as a small one is', async () => {
    const compactionsBy = async (options: typeof GROWN): Promise<number> => {
      const store = await openLevelStore(folder, options);
      for (let round = 0; round < 3; round++) await store.getMany(ALL_KEYS);
      await store.close();
      return (await readFile(join(folder, 'LOG'), 'utf8')).split('Compacting ').length - 1;
    };
    expect([await compactionsBy(GROWN), await compactionsBy(SMALL)]).toEqual([0, 1]);
  });

  test('fails a read rather than answer from below a table that it cannot open', async () => {
    const store = await openLevelStore(folder, GROWN);
    await rm(upperTable);
    for (const i of [10, 11]) await expect(store.get(keyOf(i))).rejects.toThrow(StoreError);
    await store.close();
  });

  test('answers a key that lies beside damage, and reports the damage', async () => {
    const reasons: string[] = [];
    const store = await openLevelStore(folder, { ...GROWN, onDamage: (why) => reasons.push(why) });
    await writeFile(upperTable, (await readFile(upperTable)).fill(0));
    // The upper table has only later keys.
    expect(await store.get(Buffer.of(1))).toBeUndefined();
    await vi.waitFor(() => expect(reasons).not.toEqual([]));
    await store.close();
  });

  test('lets its reads end before it closes', async () => {
    const store = await openLevelStore(folder, GROWN);
    const [found] = await Promise.all([store.getMany(ALL_KEYS), store.close()]);
    expect(found).toEqual(newest);
  });

  test('gives back the memory of what it has read', async () => {
    const store = await openLevelStore(folder, GROWN);
    await store.batch().put(keyOf(0), randomBytes(MB)).commit({ sync: false });
    const before = anonymousMemoryBytes();
    let most = before;
    for (let i = 0; i < 300; i++) {
      await store.get(keyOf(0));
      most = Math.max(most, anonymousMemoryBytes());
    }
    await store.close();
    expect(most - before).toBeLessThan(120 * MB);
  });
});
