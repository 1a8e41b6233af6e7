// LevelDB 1.20 can return an overwritten value after a compaction that ran while a snapshot was
// open. snapshot-gate.ts explains the bug and prevents it, and version-order.ts repairs stores that
// were written without the gate. The first byte of each value here is its *round*: a higher round
// is a later write.
//
// Compacting the range `~`, which has no keys, only flushes the memtable to a new table.

import { randomBytes } from 'node:crypto';
import { statSync } from 'node:fs';
import { cp, readdir, readFile, rm } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { dirname, join } from 'node:path';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import { LevelDB, type Database } from '../../../src/io/level/level-database.js';
import { findNewestLog } from '../../../src/io/level/files/level-files.js';
import { readTableRanges } from '../../../src/io/level/files/level-manifest.js';
import { createLevelStoreOpener, openLevelStore } from '../../../src/io/level/level-opener.js';
import { SnapshotGate } from '../../../src/io/level/reads/snapshot-gate.js';
import { unmarkOrdered } from '../../../src/io/level/recovery/version-order.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type { Store } from '../../../src/io/ports/store.js';
import { tempFolder } from '../../support/temp-folder.js';

const MB = 1024 * 1024;
const key = (name: string) => Buffer.from(name, 'latin1');
const value = (round: number, bytes = 1) => Buffer.concat([Buffer.of(round), randomBytes(bytes)]);
const ALL = { gte: key('a'), lt: key('z') };

let folder = '';
beforeEach(async () => {
  folder = tempFolder();
});

async function openRawLevelDb(writeBufferSize = 16 * MB): Promise<Database> {
  const options = { keyEncoding: 'view', valueEncoding: 'view', maxFileSize: MB, writeBufferSize };
  const database = new LevelDB(folder, options);
  await database.open();
  return database;
}

const compactAll = (database: Database) => database.compactRange(ALL.gte, ALL.lt);

describe('as the snapshot gate assumes,', () => {
  test('the bundled LevelDB is version 1.20', async () => {
    const binding = createRequire(createRequire(import.meta.url).resolve('level'));
    const home = dirname(binding.resolve('classic-level'));
    expect(await readFile(join(home, 'deps/leveldb/leveldb.gyp'), 'utf8')).toContain('"1.20"');
  });

  test('a write stays in the memtable, however large, until the next write or compaction', async () => {
    const database = await openRawLevelDb(64 * 1024);
    const first = await findNewestLog(folder);
    await database.put(key('k'), value(1, MB), { sync: true });
    await database.get(key('k'));
    await database.iterator().all();
    expect(await findNewestLog(folder)).toBe(first);
    await database.put(key('k'), value(2));
    const second = await findNewestLog(folder);
    expect(second).toBeGreaterThan(first);
    await compactAll(database);
    expect(await findNewestLog(folder)).toBeGreaterThan(second);
    await database.close();
  });

  test('cursors and views keep their state, and keep no old version in new tables', async () => {
    const store = await openLevelStore(folder);
    const writeAndCompact = async (of: Uint8Array): Promise<void> => {
      await store.batch().put(key('k'), of).del(key('l')).commit({ sync: false });
      for (let from = await store.compact(); from; from = await store.compact(from));
    };
    await writeAndCompact(value(1, MB));
    const view = store.view();
    const cursors = [store.cursor(ALL), view.cursor(ALL)];
    await writeAndCompact(value(2));

    // Opening a copy removes the tables that only iterators need.
    const copy = `${folder}-copy`;
    onTestFinished(() => rm(copy, { recursive: true }));
    await cp(folder, copy, { recursive: true });
    const copied = await openLevelStore(copy);
    expect(await copied.sizeBytes()).toBeLessThan(MB / 2);
    await copied.close();

    for (const cursor of cursors) {
      expect((await cursor.next(9)).map(([, found]) => found[0])).toEqual([1]);
      await cursor.close();
    }
    await view.close();
    await store.close();
  });
});

function createDeferred() {
  let end!: () => void;
  const promise = new Promise<void>((resolve) => {
    end = resolve;
  });
  return { promise, end };
}

describe('the snapshot gate', () => {
  test('lets a write wait for a read that began while the previous write was under way', async () => {
    const gate = new SnapshotGate();
    const [first, early, late] = [createDeferred(), createDeferred(), createDeferred()];
    const second = vi.fn<() => Promise<void>>(async () => {});
    const written = [gate.write(() => first.promise), gate.write(second)];
    await nextTurn();
    void gate.read(early.promise);
    first.end();
    await nextTurn();
    void gate.read(late.promise);
    expect(second).not.toHaveBeenCalled();
    early.end();
    await Promise.all(written);
    expect(second).toHaveBeenCalledOnce();
  });

  test('goes on after a read or a write has failed', async () => {
    const gate = new SnapshotGate();
    await expect(gate.read(Promise.reject(new Error('read')))).rejects.toThrow('read');
    await expect(gate.write(() => Promise.reject(new Error('write')))).rejects.toThrow('write');
    expect(await gate.write(async () => 'written')).toBe('written');
  });
});

describe('a store that was used without the gate', () => {
  /** Fills a block by itself. It is not UTF-8, and ambiguous as LevelDB prints it. */
  const KEY = `k\xff\\x00${randomBytes(5_000).toString('latin1')}`;

  /**
   * Leaves two versions of KEY in two tables: `beside` each other, or the newer one `below` the
   * older. `second` is the round of the newer version, or undefined for a delete. Returns the round
   * that LevelDB's `get` finds.
   */
  async function splitVersions(where: 'beside' | 'below', second: 2 | undefined): Promise<unknown> {
    const database = await openRawLevelDb();
    const compactAt = (name: string) => database.compactRange(key(name), key(name));
    const writeTable = async (...names: string[]) => {
      for (const name of names) await database.put(key(name), value(0));
      await compactAt('~');
    };
    // A new table goes to level 2 if nothing is in its way, the next to level 1, later ones to 0.
    if (where === 'below') await writeTable('a');
    await writeTable('y');
    await writeTable('y');
    const snapshot = database.snapshot();
    // This value nearly fills a table, so a compaction ends the table between the versions of KEY.
    await database.put(key('b'), value(0, MB - 2_000));
    await database.put(key(KEY), value(1));
    await (second === undefined ? database.del(key(KEY)) : database.put(key(KEY), value(second)));
    await writeTable('a', 'y');
    await compactAt('a');
    await snapshot.close();
    if (where === 'below') {
      // Now the older version is not even the first of its table.
      await writeTable('d', 'z');
      await compactAt('z');
    }
    const found = await database.get(key(KEY));
    await database.close();
    return found?.[0];
  }

  async function expectRound(store: Store, round: number | undefined): Promise<void> {
    expect((await store.get(key(KEY)))?.[0]).toBe(round);
    const cursor = store.cursor({ gte: key('k'), lt: key('l') });
    expect((await cursor.next(9))[0]?.[1][0]).toBe(round);
    await cursor.close();
  }

  test.each([2, undefined] as const)(
    'is repaired before the first read (second write: %s)',
    async (second) => {
      expect(await splitVersions('below', second)).toBe(1);
      const store = await openLevelStore(folder);
      await expectRound(store, second);
      await store.close();
    },
  );

  test.each([2, undefined] as const)(
    'does not become stale in a later compaction (second write: %s)',
    async (second) => {
      expect(await splitVersions('beside', second)).toBe(second);
      expect((await readTableRanges(folder)).map(([first]) => first)).toContainEqual(key(KEY));
      await (await openLevelStore(folder, { fileBytes: MB })).close();
      // This would move the newer version below the older.
      const database = await openRawLevelDb();
      for (const _ of [1, 2]) {
        await database.put(key('a'), value(0));
        await database.compactRange(key('a'), key('a'));
      }
      expect((await database.get(key(KEY)))?.[0]).toBe(second);
      await database.close();
    },
  );

  test('is repaired once, and again after another program has opened it', async () => {
    const info = vi.fn<() => void>();
    const opener = createLevelStoreOpener(folder, { log: { ...silentLog, info } });
    // An opening logs one line if it repairs the store.
    const countLogLinesOfOpening = async () => {
      info.mockClear();
      await (await opener.open()).close();
      return info.mock.calls.length;
    };
    expect([await countLogLinesOfOpening(), await countLogLinesOfOpening()]).toEqual([0, 0]);
    await (await openRawLevelDb()).close();
    expect([await countLogLinesOfOpening(), await countLogLinesOfOpening()]).toEqual([1, 0]);
  });

  test('does not rewrite the tables that an interrupted repair has already put in order', async () => {
    const database = await openRawLevelDb();
    for (const name of 'bcdefghijklm') await database.put(key(name), value(1, MB / 3));
    await compactAll(database);
    await database.close();
    const tables: string[][] = [];
    for (const _ of [1, 2]) {
      await unmarkOrdered(folder);
      await (await openLevelStore(folder, { fileBytes: MB })).close();
      const names = (await readdir(folder)).filter((name) => name.endsWith('.ldb'));
      tables.push(names.filter((name) => statSync(join(folder, name)).size > MB / 4));
    }
    expect(tables[1]).toEqual(tables[0]);
  });

  test('is repaired after a salvage, which orders tables by number and not by age', async () => {
    const database = await openRawLevelDb();
    const flush = () => database.compactRange(key('~'), key('~'));
    const put = (name: string, round: number) => database.put(key(name), value(round));
    for (const name of ['a', KEY, 'y']) await put(name, 1);
    await flush();
    for (const name of ['a', 'y']) await put(name, 1);
    await flush();
    await put(KEY, 2).then(flush);
    // The table with the older version is written anew, and gets the highest number.
    await database.compactRange(key('a'), key('a'));
    await database.close();
    await LevelDB.repair(folder);
    const salvaged = await openRawLevelDb();
    expect((await salvaged.get(key(KEY)))[0]).toBe(1);
    await salvaged.close();

    const opener = createLevelStoreOpener(folder);
    await opener.salvage();
    const store = await opener.open();
    await expectRound(store, 2);
    await store.close();
  });
});
