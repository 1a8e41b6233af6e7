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

/** Writes to a new log until a flush is due or LevelDB's own limit of 1,000 is reached. */
function fill(buffers: WriteBuffers, logPath: string): number {
  let bytes = 1;
  while (!buffers.recordWritten(logPath, 1) && bytes < 1_000) bytes++;
  return bytes;
}

test('write buffers get half of what views leave of their budget', () => {
  const folder = tempFolder();
  const buffers = new WriteBuffers(1_000);
  let logs = 0;
  const next = () => fill(buffers, join(folder, `${++logs}.log`));
  expect([next(), next()]).toEqual([1_000, 1_000]);

  // Two views of the same buffer pin it once.
  const unpins = [buffers.pin(), buffers.pin()];
  expect([next(), next()]).toEqual([750, 750]);
  unpins.push(buffers.pin());
  expect(next()).toBe(375);
  for (const unpin of unpins) unpin();
  expect([next(), next()]).toEqual([1_000, 1_000]);

  // A buffer whose log still exists is being flushed.
  const flushing = join(folder, `${logs - 1}.log`);
  writeFileSync(flushing, '');
  buffers.pin();
  rmSync(flushing);
  expect(next()).toBe(250);
});

test.each([0, 1])(
  'a store flushes early while a view pins a buffer, after %i failures',
  async (failures) => {
    const folder = tempFolder();
    const store = await openLevelStore(folder, { writeBufferBytes: 256 * KIB });
    let keys = 0;
    /** Returns the number of writes up to the first in the next log. */
    const fillBuffer = async (): Promise<number> => {
      const [log, first] = [await findNewestLog(folder), keys];
      while ((await findNewestLog(folder)) === log) {
        const batch = store.batch().put(Buffer.from(`${keys++}`), randomBytes(8 * KIB));
        await batch.commit({ sync: false });
      }
      return keys - first;
    };
    const view = store.view();
    expect(await fillBuffer()).toBeGreaterThan(30);
    const flush = vi.spyOn(LevelDB.prototype, 'compactRange');
    onTestFinished(() => flush.mockRestore());
    if (failures > 0) flush.mockRejectedValueOnce(new Error('too many open files'));
    expect(await fillBuffer()).toBeLessThan(27 + 3 * failures);
    expect(flush).toHaveBeenCalledTimes(1 + failures);
    await view.close();
    expect(await fillBuffer()).toBeGreaterThan(30);
    await store.close();
  },
);

test('the memory of tables is that of their filters and uncompressed indexes', async () => {
  const folder = tempFolder();
  const database = new LevelDB(folder, { keyEncoding: 'view', valueEncoding: 'view' });
  await database.open();
  const batch = database.batch();
  // Each entry fills a block. The index has its whole key, and compresses well.
  for (let i = 0; i < 200; i++) batch.put(keyOf(i), randomBytes(4 * KIB));
  await batch.write();
  await database.compactRange(keyOf(0), keyOf(200));
  await database.close();
  writeFileSync(join(folder, '999999.ldb'), 'unfinished');

  const memory = new TableMemory(folder, new ReadScheduler(() => 1));
  await memory.measure();
  // For a block: the key, about 22 bytes around it, a filter of 9, and two or three offsets of 4.
  expect(memory.bytes / 200).toBeGreaterThan(1_030);
  expect(memory.bytes / 200).toBeLessThan(1_045);

  for (const { name } of filterTables(readdirSync(folder)))
    if (statSync(join(folder, name)).size > KIB) rmSync(join(folder, name));
  await memory.measure();
  expect(memory.bytes).toBe(0);
});
