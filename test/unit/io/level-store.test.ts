// Tests what is specific to the LevelDB store. The behavior that all stores share is in
// ../contract/store-contract.ts.

import { randomBytes } from 'node:crypto';
import { readdir, readFile, rm, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { LevelView } from '../../../src/io/level/reads/level-cursor.js';
import { NativeIterator } from '../../../src/io/level/reads/native-iterator.js';
import { LevelDB } from '../../../src/io/level/level-database.js';
import { toStoreError } from '../../../src/io/level/level-error.js';
import { findNewestLog } from '../../../src/io/level/files/level-files.js';
import { createLevelStoreOpener, openLevelStore } from '../../../src/io/level/level-opener.js';
import { StoreError, type Store } from '../../../src/io/ports/store.js';
import { anonymousMemoryBytes } from '../../../src/io/resources.js';
import { tempFolder } from '../../support/temp-folder.js';

const KEY = Buffer.from('key');
const VALUE = Buffer.from('value');
const MB = 1024 * 1024;

const keyOf = (i: number) => Buffer.from(`k${String(i).padStart(5, '0')}`);

describe('a LevelDB store', () => {
  let folder = '';

  beforeEach(async () => {
    folder = tempFolder();
  });

  test('fails the read of a view if the seek that checks for read errors stops early', async () => {
    const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
    for (const i of [1, 2]) await database.put(keyOf(i), VALUE);
    const view = new LevelView(database);
    // If the last block is unreadable only once, a seek to the end stops before it.
    const seek = vi.spyOn(NativeIterator.prototype, 'seek').mockImplementation(() => {});
    onTestFinished(() => seek.mockRestore());
    await expect(view.cursor({ gte: keyOf(0), lt: keyOf(9) }).next(1)).rejects.toThrow(StoreError);
    await database.close();
  });

  test('keeps what was committed when it is opened again', async () => {
    const opener = createLevelStoreOpener(folder);
    expect(await opener.hasSpaceToOpen()).toBe(true);
    const store = await opener.open();
    await store.batch().put(KEY, VALUE).commit({ sync: true });
    await store.close();
    const again = await opener.open();
    expect(await again.get(KEY)).toEqual(VALUE);
    await again.close();
  });

  test('frees the memory of closed cursors', async () => {
    const store = await openLevelStore(folder);
    const batch = store.batch();
    for (let i = 0; i < 100; i++) batch.put(Buffer.alloc(2_000, keyOf(i)), VALUE);
    await batch.commit({ sync: false });
    const before = anonymousMemoryBytes();
    let peak = before;
    for (let i = 0; i < 2_000; i++) {
      const cursor = store.cursor({ gte: Buffer.from('k'), lt: Buffer.from('l'), values: false });
      while ((await cursor.next(512)).length > 0);
      await cursor.close();
      peak = Math.max(peak, anonymousMemoryBytes());
    }
    await store.close();
    // The cursors have read 400 MB in all.
    expect(peak - before).toBeLessThan(120 * MB);
  });

  test('does not fail a cursor that has read its whole range, if only freeing its memory fails', async () => {
    const store = await openLevelStore(folder);
    await store
      .batch()
      .put(KEY, Buffer.alloc(MB / 16))
      .commit({ sync: false });
    const cursor = store.cursor({ gte: Buffer.from('k'), lt: Buffer.from('l') });
    expect([await cursor.next(10), await cursor.next(10)].map(({ length }) => length)).toEqual([
      1, 0,
    ]);
    await store.close();
    // The store is closed, so the cursor can no longer free its memory.
    await expect(cursor.close()).resolves.toBeUndefined();
  });

  test('flushes a large write buffer early while it is small, unless the values are large', async () => {
    const store = await openLevelStore(folder, { writeBufferBytes: 64 * MB });
    const first = await findNewestLog(folder);
    const write20MB = async (valueBytes: number): Promise<void> => {
      for (let i = 0; i < 20; i++) {
        const batch = store.batch();
        for (let at = 0; at < MB; at += valueBytes) batch.put(KEY, Buffer.alloc(valueBytes, i));
        await batch.commit({ sync: false });
      }
    };
    // A flush starts a new log. The early flush is due after 16 MB of small values.
    await write20MB(MB);
    expect(await findNewestLog(folder)).toBe(first);
    await write20MB(2_048);
    expect(await findNewestLog(folder)).toBeGreaterThan(first);
    // The last of the 20 batches has filled its values with 19.
    expect((await store.get(KEY))?.[0]).toBe(19);
    await store.close();
  });

  test('frees the space of deleted keys in several compaction steps', async () => {
    const store = await openLevelStore(folder, { writeBufferBytes: 4 * MB, fileBytes: 8 * MB });
    for (let i = 0; i < 80; i++) {
      await store.batch().put(keyOf(i), randomBytes(MB)).commit({ sync: false });
    }
    const batch = store.batch();
    for (let i = 0; i < 80; i++) if (i % 8 > 0) batch.del(keyOf(i));
    await batch.commit({ sync: true });
    expect(await store.sizeBytes()).toBeGreaterThan(60 * MB);
    let steps = 0;
    let from: Uint8Array | undefined;
    do {
      const next = await store.compact(from);
      if (next !== undefined) expect(Buffer.compare(next, from ?? Buffer.of(0))).not.toBe(-1);
      from = next;
      steps += 1;
    } while (from !== undefined);
    expect(steps).toBeGreaterThan(1);
    // Every eighth of the 80 values is left, which is 10 MB.
    expect(await store.sizeBytes()).toBeLessThan(20 * MB);
    expect(await store.get(keyOf(8))).toHaveLength(MB);
    expect(await store.get(keyOf(9))).toBeUndefined();
    await store.close();
  });

  test('can be created at the same time as other stores under the same new parent folder', async () => {
    for (let round = 0; round < 20; round++) {
      const stores: Promise<Store>[] = [];
      for (let i = 0; i < 8; i++) {
        stores.push(openLevelStore(join(folder, `new-${round}`, `n${i}`)));
        await new Promise((resolve) => {
          setImmediate(resolve);
        });
      }
      for (const store of await Promise.all(stores)) await store.close();
    }
  });

  test('creates its missing parent folders', async () => {
    const deep = join(folder, 'a', 'b', 'c');
    const store = await openLevelStore(deep);
    await store.close();
    expect(await readdir(deep)).toContain('CURRENT');
  });

  test.runIf(process.platform === 'linux')(
    'fails instead of hanging if the file system refuses to create its folder',
    async () => {
      await expect(openLevelStore('/proc/quorate/data')).rejects.toMatchObject({
        name: 'StoreError',
        message: expect.stringContaining('/proc/quorate') as string,
      });
    },
  );

  test('reports no space to open if its folder cannot be written', async () => {
    // The test makes the folder unwritable by removing it.
    const opener = createLevelStoreOpener(join(folder, 'removed'));
    const store = await opener.open();
    expect(await opener.hasSpaceToOpen()).toBe(true);
    await rm(join(folder, 'removed'), { recursive: true });
    expect(await opener.hasSpaceToOpen()).toBe(false);
    await store.close();
  });

  test('reports a damaged block to the cursors and views that pass it, and not to those that stop before it', async () => {
    const opener = createLevelStoreOpener(folder);
    const store = await opener.open();
    const batch = store.batch();
    for (let i = 0; i < 2_000; i++) batch.put(keyOf(i), Buffer.alloc(200, i));
    await batch.commit({ sync: true });
    await store.close();
    // Opening turns the log into a table. Then damage the middle of that table, at about key 1,000.
    const damaged = await opener.open();
    const table = join(folder, (await readdir(folder)).find((name) => name.endsWith('.ldb')) ?? '');
    const content = await readFile(table);
    content.fill(0xff, content.length >> 1, (content.length >> 1) + 40);
    await writeFile(table, content, { flag: 'r+' });

    const readAndClose = async (count: number, reverse: boolean) => {
      const cursor = damaged.cursor({ gte: keyOf(0), lt: Buffer.from('l'), reverse });
      let seen = 0;
      while (seen < count) seen += (await cursor.next(100)).length;
      await cursor.close();
    };
    for (const reverse of [false, true]) {
      await expect(readAndClose(300, reverse)).resolves.toBeUndefined();
      await expect(readAndClose(1_700, reverse)).rejects.toMatchObject({ reason: 'corrupt' });
    }
    const view = damaged.view(keyOf(1_900).subarray(0, -1));
    const read = (from: number) => view.cursor({ gte: keyOf(from), lt: keyOf(1_800) }).next(600);
    expect(await read(0)).toHaveLength(600);
    await expect(read(800)).rejects.toMatchObject({ reason: 'corrupt' });
    await damaged.close();
  });

  test('cannot be opened twice at the same time', async () => {
    const store = await openLevelStore(folder);
    await expect(openLevelStore(folder)).rejects.toMatchObject({ reason: 'locked' });
    await store.close();
  });

  test('is corrupt if its CURRENT file is truncated', async () => {
    const store = await openLevelStore(folder);
    await store.batch().put(KEY, VALUE).commit({ sync: true });
    await store.close();
    await truncate(join(folder, 'CURRENT'), 3);
    await expect(openLevelStore(folder)).rejects.toMatchObject({ reason: 'corrupt' });
  });

  test('cannot be opened if its path is a file, and the error names the path', async () => {
    const path = join(folder, 'file');
    await writeFile(path, '');
    const failure = await openLevelStore(path).catch((error: unknown) => error);
    expect(failure).toBeInstanceOf(StoreError);
    expect((failure as StoreError).message).toContain(path);
  });
});

describe('the reason of a store error', () => {
  test.each([
    ['full', 'IO error: data/000003.log: No space left on device'],
    ['full', "ENOSPC: no space left on device, mkdir 'data'"],
    ['full', 'IO error: data/000003.log: Disk quota exceeded'],
    ['read-only', 'IO error: data/LOCK: Read-only file system'],
    ['read-only', 'IO error: data/LOCK: Permission denied'],
    ['corrupt', 'Corruption: bad block contents'],
    ['failed', 'IO error: data/000003.log: Input/output error'],
  ])('is %s for "%s"', (reason, message) => {
    const wrapped = new Error('Database is not open', { cause: new Error(message) });
    const error = toStoreError(wrapped, 'cannot open data');
    expect(error.reason).toBe(reason);
    expect(error.message).toContain(message);
    expect(error.cause).toBe(wrapped);
  });

  test('is kept if the error is a StoreError already', () => {
    const error = new StoreError('full', 'no room');
    expect(toStoreError(error, 'again')).toBe(error);
  });
});
