// `readByIterators` looks up single keys by seeking, which lands on the next key if one is absent.

import { expect, test } from 'vitest';
import { LevelDB } from '../../../src/io/level/level-database.js';
import { readByIterators } from '../../../src/io/level/reads/iterator-reads.js';
import { ReadScheduler } from '../../../src/io/level/reads/read-scheduler.js';
import { tempFolder } from '../../support/temp-folder.js';

/** Not valid UTF-8, and views into one buffer. */
const BYTES = Uint8Array.from({ length: 100 }, (_, i) => 0x80 + i);
const KEYS = Array.from(BYTES, (_, i) => BYTES.subarray(i, i + 1));
const VALUES = KEYS.map((key) => Buffer.from(key));

async function openFilled() {
  const database = new LevelDB(tempFolder(), { keyEncoding: 'view', valueEncoding: 'view' });
  await database.batch(KEYS.map((key) => ({ type: 'put', key, value: key })));
  const scheduler = new ReadScheduler(/* maxReads */ () => 1);
  return { database, read: (keys: Uint8Array[]) => readByIterators(database, scheduler, keys) };
}

test('iterators return the values at the time of the call, and no neighbor for an absent key', async () => {
  const { database, read } = await openFilled();
  const reading = read([Uint8Array.of(1), ...KEYS]);
  await database.clear();
  expect(await reading).toEqual([undefined, ...VALUES]);
  await database.close();
});

test('closing the database waits for queued iterators, and refuses new ones', async () => {
  const { database, read } = await openFilled();
  const reading = read(KEYS);
  await database.close();
  expect(await reading).toEqual(VALUES);
  expect(() => read(KEYS)).toThrow('not open');
});
