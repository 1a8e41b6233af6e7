// The native binding aborts the process if an iterator is misused, so `NativeIterator` checks every
// use. These tests use the real LevelDB, where a missing check would crash the test.

import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, test } from 'vitest';
import { LevelDB } from '../../../src/io/level/level-database.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { NativeIterator, withSnapshot } from '../../../src/io/level/reads/native-iterator.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { tempFolder } from '../../support/temp-folder.js';

const keyOf = (i: number) => Buffer.from(`k${String(i).padStart(4, '0')}`);
const RANGE = { gte: Buffer.from('k'), lt: Buffer.from('l') };

async function openFilled(keys = 3) {
  const folder = tempFolder();
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  await database.batch(
    Array.from({ length: keys }, (_, i) => ({
      type: 'put',
      key: keyOf(i),
      value: Buffer.alloc(200, i),
    })),
  );
  const options = { ...RANGE, keyEncoding: 'utf8', valueEncoding: 'view' } as const;
  const iterate = () => withSnapshot(database, (snapshot) => new NativeIterator(snapshot, options));
  return { folder, database, iterate };
}

async function expectRefusals(iterator: NativeIterator, reason: string): Promise<void> {
  expect(() => iterator.seek(keyOf(0))).toThrow(reason);
  expect(() => iterator.abort()).toThrow(reason);
  await expect(iterator.nextv(1)).rejects.toThrow(reason);
}

async function readToEnd(iterator: NativeIterator): Promise<void> {
  while ((await iterator.nextv(1_000)).length > 0);
}

test('an iterator tells when it has reached the end, and reads again after a seek', async () => {
  const { database, iterate } = await openFilled();
  const iterator = iterate();
  // The iterator must not see this later write.
  await database.put(keyOf(3), keyOf(3));
  const read = async (count: number) => [(await iterator.nextv(count)).length, iterator.hasEnded];
  expect([await read(2), await read(2), await read(2)]).toEqual([
    [2, false],
    [1, true],
    [0, true],
  ]);
  iterator.seek(keyOf(1));
  expect(await read(1)).toEqual([1, false]);
  await database.close();
});

test('an iterator refuses every use during a read, and after its close', async () => {
  const { database, iterate } = await openFilled();
  const iterator = iterate();
  const reading = iterator.nextv(9);
  await expectRefusals(iterator, 'busy');
  await reading;
  await iterator.close();
  await expectRefusals(iterator, 'not open');
  expect(iterator.hasEnded).toBe(false);
  await iterator.close();
  await database.close();
});

test('an iterator reads one entry if it is asked for zero or a negative number', async () => {
  const { database, iterate } = await openFilled();
  const iterator = iterate();
  for (const count of [0, -1]) expect(await iterator.nextv(count)).toHaveLength(1);
  await database.close();
});

test.each([2 ** 32 - 1, 2 ** 32, Infinity])(
  'an iterator does not try to allocate memory for a request of %d entries',
  async (count) => {
    const { database, iterate } = await openFilled();
    expect(await iterate().nextv(count)).toHaveLength(3);
    await database.close();
  },
);

test('an iterator and its database may all be closed at once, during a read', async () => {
  const { database, iterate } = await openFilled();
  const iterator = iterate();
  const reading = iterator.nextv(9);
  const closing = Promise.all([iterator.close(), iterator.close(), database.close()]);
  await expectRefusals(iterator, 'not open');
  await closing;
  expect(await reading).toHaveLength(3);
});

test('each close of a database closes its iterators, and refuses new ones', async () => {
  const { database, iterate } = await openFilled();
  for (let round = 0; round < 2; round++) {
    await database.open();
    const iterators = [iterate(), iterate(), iterate()];
    const reading = iterators[1]?.nextv(9);
    const closing = database.close();
    expect(await reading).toHaveLength(3);
    expect(iterate).toThrow('not open');
    await closing;
    expect(iterate).toThrow('not open');
    for (const iterator of iterators) {
      await expectRefusals(iterator, 'not open');
      await iterator.close();
    }
  }
});

test('an iterator that has skipped a damaged block reports it at the end, or when aborted', async () => {
  const { folder, database, iterate } = await openFilled(1_000);
  await database.compactRange(RANGE.gte, RANGE.lt);
  await database.close();
  const table = join(folder, (await readdir(folder)).find((name) => name.endsWith('.ldb')) ?? '');
  const content = await readFile(table);
  await writeFile(table, content.fill(0xff, content.length >> 2, content.length >> 1));
  await database.open();

  const finished = iterate();
  await expect(readToEnd(finished)).rejects.toThrow(/corruption/i);
  expect(finished.hasEnded).toBe(false);

  const aborted = iterate();
  // Read past the damage, which is in the second quarter of the table, but not to the end.
  for (let seen = 0; seen < 500;) seen += (await aborted.nextv(10)).length;
  aborted.abort();
  await expect(aborted.nextv(1)).rejects.toThrow(/corruption/i);
  await database.close();
});

test('cursors and views fail with a StoreError once their store is closed', async () => {
  const store = await openLevelStore(tempFolder());
  await store.batch().put(keyOf(0), keyOf(0)).put(keyOf(1), keyOf(1)).commit({ sync: false });
  const view = store.view();
  const [unread, begun, ended] = [store.cursor(RANGE), store.cursor(RANGE), store.cursor(RANGE)];
  await Promise.all([begun.next(1), ended.next(9)]);
  await store.close();
  // Nothing can tell any more whether this cursor has skipped a block.
  await expect(begun.close()).rejects.toThrow(StoreError);
  for (const cursor of [unread, begun, ended, view.cursor(RANGE)]) {
    await expect(cursor.next(1)).rejects.toThrow(StoreError);
    await cursor.close();
  }
  await view.close();
  expect(() => store.cursor(RANGE)).toThrow(StoreError);
  expect(() => store.view()).toThrow(StoreError);
});
