// A store is marked as *suspect* (the file `check-tables`) until all its tables have passed a
// check, so that the next start checks them first.
//
// - `deferStartupCheck` lets a node check its tables while it scans its keys at startup.
// - `checkNext(key)` checks the next table that the scan has reached, and returns false if there is
//   none. Without a key, it takes any table that is left.
// - `checkSlice(slice, sliceCount)` checks one share of the tables. Slice 0 of 1 is all of them.
// - `investigate(error)` starts a check in the background after a store error: of all tables if the
//   error is `corrupt`, and otherwise of the table that its message names.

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

/**
 * Creates one table for each of the keys a, b and c. They are written in another order, so that the
 * order of their file numbers is not that of their keys.
 */
async function createChecker() {
  const folder = tempFolder();
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  for (const key of 'cab') {
    await database.put(Buffer.from(key), randomBytes(100));
    // Any compaction first writes the new key to a table. The range `z` has no keys, so no tables
    // are merged.
    await database.compactRange(Buffer.from('z'), Buffer.from('z'));
  }
  const listing = database.getProperty('leveldb.sstables');
  await database.close();
  // The checker awaits `pause` before its disk reads, so that requests go first.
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
    // The scan reports each key twice, and only the first report finds a table to check.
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
  'a broken table that an I/O error names is damage only if LevelDB lists it (listed: %s)',
  async (isListed) => {
    const { checker, folder, onDamage, tableOfC, isSuspect } = await createChecker();
    // A file that LevelDB does not list is the unfinished output of a compaction.
    const table = isListed ? tableOfC : join(folder, '000999.ldb');
    writeFileSync(table, 'unfinished');
    checker.investigate(new StoreError('failed', `IO error: ${table}: Input/output error`));
    // `stop` waits for the table that is being checked, so even an immediate stop hides no damage.
    await checker.stop();
    expect(onDamage).toHaveBeenCalledTimes(Number(isListed));
    expect(isSuspect()).toBe(isListed);
  },
);

test('a table that cannot be opened counts as neither checked nor damaged', async () => {
  const { checker, onDamage, tableOfC, isSuspect } = await createChecker();
  renameSync(tableOfC, `${tableOfC}.moved`);
  // A link to itself cannot be opened (ELOOP). A missing file would not do, because the checker
  // takes it for a table that a compaction has replaced.
  symlinkSync(tableOfC, tableOfC);
  await checker.deferStartupCheck();
  for (const key of 'ab') await checker.checkNext(Buffer.from(key));
  await expect(checker.checkNext()).rejects.toMatchObject({ reason: 'failed' });
  renameSync(`${tableOfC}.moved`, tableOfC);
  expect([await checker.checkNext(), await checker.checkNext()]).toEqual([true, false]);
  expect(onDamage).not.toHaveBeenCalled();
  expect(isSuspect()).toBe(false);
});

test('a store stays suspect once a check has found damage, even if a later check finds none', async () => {
  const { checker, tableOfC, isSuspect } = await createChecker();
  const intact = readFileSync(tableOfC);
  truncateSync(tableOfC, 100);
  await expect(checker.checkSlice(/* slice */ 0, /* sliceCount */ 1)).rejects.toMatchObject({
    reason: 'corrupt',
  });
  // The table is intact again. `investigate` starts a second check of all tables, which would clear
  // the suspicion if it were the first. `checkSlice` joins that check, to wait for its end.
  writeFileSync(tableOfC, intact);
  checker.investigate(new StoreError('corrupt', 'bad block'));
  await checker.checkSlice(/* slice */ 0, /* sliceCount */ 1);
  await checker.stop();
  expect(isSuspect()).toBe(true);
});
