// Tests the two kinds of LevelDB memory that lie outside its caches: write buffers, which an open
// view keeps in memory, and the filters and indexes of open tables.

import { randomBytes } from 'node:crypto';
import { readdirSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, onTestFinished, test, vi } from 'vitest';
import { filterTables, findNewestLog } from '../../../src/io/level/files/level-files.js';
import { LevelDB } from '../../../src/io/level/level-database.js';
import { openLevelStore } from '../../../src/io/level/level-opener.js';
import { ReadScheduler } from '../../../src/io/level/reads/read-scheduler.js';
import { TableMemory } from '../../../src/io/level/table-memory.js';
import { WriteBuffers } from '../../../src/io/level/write-buffers.js';
import { tempFolder } from '../../support/temp-folder.js';

const KIB = 1024;

const keyOf = (i: number) => Buffer.from(String(i).padStart(1_000, '0'));

/**
 * Writes to a new buffer until its flush is due or it has its usual size of 1,000 bytes, and
 * returns its size.
 */
function fillUntilFlush(buffers: WriteBuffers, logPath: string): number {
  let bytes = 1;
  while (!buffers.recordWritten(logPath, 1) && bytes < 1_000) bytes++;
  return bytes;
}

test('a write buffer is flushed at half of the budget that views have not pinned', () => {
  const folder = tempFolder();
  const buffers = new WriteBuffers(1_000);
  let logs = 0;
  const fillNextBuffer = () => fillUntilFlush(buffers, join(folder, `${++logs}.log`));
  expect([fillNextBuffer(), fillNextBuffer()]).toEqual([1_000, 1_000]);

  // The budget is 2,500 bytes. Two views of the same buffer pin it once: (2,500 - 1,000) / 2.
  const unpins = [buffers.pin(), buffers.pin()];
  expect([fillNextBuffer(), fillNextBuffer()]).toEqual([750, 750]);
  // A third view pins a buffer of 750 bytes too.
  unpins.push(buffers.pin());
  expect(fillNextBuffer()).toBe(375);
  for (const unpin of unpins) unpin();
  expect([fillNextBuffer(), fillNextBuffer()]).toEqual([1_000, 1_000]);

  // The previous buffer is still being flushed if its log exists. A view then pins two buffers.
  const flushing = join(folder, `${logs - 1}.log`);
  writeFileSync(flushing, '');
  buffers.pin();
  rmSync(flushing);
  // (2,500 - 2 * 1,000) / 2.
  expect(fillNextBuffer()).toBe(250);
});

test.each([0, 1])(
  'a store flushes early while a view pins a buffer, and retries a failed flush (failures: %i)',
  async (failures) => {
    const folder = tempFolder();
    const store = await openLevelStore(folder, { writeBufferBytes: 256 * KIB });
    let keys = 0;
    /** Writes values of 8 KiB until LevelDB starts a new buffer, and returns their number. */
    const fillBuffer = async (): Promise<number> => {
      const [log, first] = [await findNewestLog(folder), keys];
      while ((await findNewestLog(folder)) === log) {
        const batch = store.batch().put(Buffer.from(`${keys++}`), randomBytes(8 * KIB));
        await batch.commit({ sync: false });
      }
      return keys - first;
    };
    // A whole buffer takes about 32 writes, and three quarters of one about 24.
    const view = store.view();
    expect(await fillBuffer()).toBeGreaterThan(30);
    const flush = vi.spyOn(LevelDB.prototype, 'compactRange');
    onTestFinished(() => flush.mockRestore());
    if (failures > 0) flush.mockRejectedValueOnce(new Error('too many open files'));
    // The view has pinned the first buffer, so this one is flushed at three quarters. A failed
    // flush is retried a few writes later.
    expect(await fillBuffer()).toBeLessThan(27 + 3 * failures);
    expect(flush).toHaveBeenCalledTimes(1 + failures);
    await view.close();
    expect(await fillBuffer()).toBeGreaterThan(30);
    await store.close();
  },
);

test('the memory of the tables is the size of their filters and uncompressed indexes', async () => {
  const folder = tempFolder();
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  await database.open();
  const batch = database.batch();
  // Each entry fills a block. The index has its whole key, and compresses well.
  for (let i = 0; i < 200; i++) batch.put(keyOf(i), randomBytes(4 * KIB));
  await batch.write();
  await database.compactRange(keyOf(0), keyOf(200));
  await database.close();
  // A table that is still being written must count as nothing.
  writeFileSync(join(folder, '999999.ldb'), 'unfinished');

  const memory = new TableMemory(folder, new ReadScheduler(() => 1));
  await memory.measure();
  // Each block takes its key (1,000 bytes), about 22 bytes for the rest of its index entry, a
  // filter of 9 bytes, and two or three offsets of 4 bytes.
  expect(memory.bytes / 200).toBeGreaterThan(1_030);
  expect(memory.bytes / 200).toBeLessThan(1_045);

  // Delete the real tables, which leaves only the unfinished one.
  for (const { name } of filterTables(readdirSync(folder)))
    if (statSync(join(folder, name)).size > KIB) rmSync(join(folder, name));
  await memory.measure();
  expect(memory.bytes).toBe(0);
});
