// A store is marked as *suspect* (the file `check-tables`) until all its tables have passed a
// check, so that the next start checks them first.
//
// `deferStartupCheck` lets a node check its tables while it scans its keys at startup.
// `checkNext(key)` checks the next table that the scan has reached, and returns false if there is
// none. Without a key, it takes any table that is left. A table is *live* if LevelDB lists it.

import { randomBytes } from 'node:crypto';
import {
  existsSync,
  readFileSync,
  renameSync,
  symlinkSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { expect, test, vi } from 'vitest';
import { LevelDB } from '../../../src/io/level/level-database.js';
import { formatFileName } from '../../../src/io/level/files/level-files.js';
import { TableChecker } from '../../../src/io/level/recovery/table-check.js';
import { parseTables } from '../../../src/io/level/files/table-listing.js';
import { StoreError } from '../../../src/io/ports/store.js';
import { tempFolder } from '../../support/temp-folder.js';

/** One table for each of the keys a, b and c. They are numbered in another order. */
async function createChecker() {
  const folder = tempFolder();
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  for (const key of 'cab') {
    await database.put(Buffer.from(key), randomBytes(100));
    await database.compactRange(Buffer.from('z'), Buffer.from('z'));
  }
  const listing = database.getProperty('leveldb.sstables');
  await database.close();
  const [onDamage, pause] = [vi.fn(), vi.fn(async () => {})];
  return {
    folder,
    onDamage,
    pause,
    checker: new TableChecker({
      folder,
      listing: () => listing,
      createPause: () => pause,
      onDamage,
    }),
    tableOfC: join(folder, formatFileName(parseTables(listing).at(-1)?.number ?? 0, 'ldb')),
    isSuspect: () => existsSync(join(folder, 'check-tables')),
  };
}

test.each([false, true])(
  'the check at startup reads a table when the scan reaches it (damaged: %s)',
  async (isDamaged) => {
    const { checker, onDamage, pause, tableOfC, isSuspect } = await createChecker();
    if (isDamaged) truncateSync(tableOfC, 100);
    await checker.deferStartupCheck();
    const checked: boolean[] = [];
    for (const key of 'aabb') checked.push(await checker.checkNext(Buffer.from(key)));
    expect(checked).toEqual([true, false, true, false]);
    expect(pause).toHaveBeenCalled();
    expect(onDamage).not.toHaveBeenCalled();
    expect(isSuspect()).toBe(true);
    if (isDamaged) await expect(checker.checkNext()).rejects.toMatchObject({ reason: 'corrupt' });
    else expect([await checker.checkNext(), await checker.checkNext()]).toEqual([true, false]);
    expect(onDamage).toHaveBeenCalledTimes(Number(isDamaged));
    expect(isSuspect()).toBe(isDamaged);
  },
);

test.each([true, false])(
  'an I/O error in a broken table is damage only if the table is live, even if the store closes at once (live: %s)',
  async (isLive) => {
    const { checker, folder, onDamage, tableOfC, isSuspect } = await createChecker();
    const table = isLive ? tableOfC : join(folder, '000999.ldb');
    writeFileSync(table, 'unfinished');
    checker.investigate(new StoreError('failed', `IO error: ${table}: Input/output error`));
    await checker.stop();
    expect(onDamage).toHaveBeenCalledTimes(Number(isLive));
    expect(isSuspect()).toBe(isLive);
  },
);

test('a table that cannot be opened counts as neither checked nor damaged', async () => {
  const { checker, onDamage, tableOfC, isSuspect } = await createChecker();
  renameSync(tableOfC, `${tableOfC}.moved`);
  symlinkSync(tableOfC, tableOfC);
  await checker.deferStartupCheck();
  for (const key of 'ab') await checker.checkNext(Buffer.from(key));
  await expect(checker.checkNext()).rejects.toMatchObject({ reason: 'failed' });
  renameSync(`${tableOfC}.moved`, tableOfC);
  expect([await checker.checkNext(), await checker.checkNext()]).toEqual([true, false]);
  expect(onDamage).not.toHaveBeenCalled();
  expect(isSuspect()).toBe(false);
});

test('a clean check does not cancel the damage that another has found', async () => {
  const { checker, tableOfC, isSuspect } = await createChecker();
  const intact = readFileSync(tableOfC);
  truncateSync(tableOfC, 100);
  await expect(checker.checkSlice(/* slice */ 0, /* sliceCount */ 1)).rejects.toMatchObject({
    reason: 'corrupt',
  });
  writeFileSync(tableOfC, intact);
  checker.investigate(new StoreError('corrupt', 'bad block'));
  await checker.checkSlice(/* slice */ 0, /* sliceCount */ 1);
  await checker.stop();
  expect(isSuspect()).toBe(true);
});
