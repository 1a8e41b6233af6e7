// To *set aside* a damaged store is to move its files into a subfolder, so that a new store can be
// created. To *salvage* it is to keep what can still be read.

import { cp, readdir, readFile, rename, rm, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { toStoreError } from '../../../src/io/level/level-error.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { listSetAside } from '../../../src/io/level/recovery/set-aside.js';
import { tempFolder } from '../../support/temp-folder.js';

const keyOf = (i: number): Buffer => Buffer.from(`k${String(i).padStart(3, '0')}`);
const KEYS = 20;

/** Patterns for the names of a store's files. */
const CURRENT = /^CURRENT$/;
const MANIFEST = /^MANIFEST/;
const TABLE = /\.ldb$/;

describe('a LevelDB store that a power failure has damaged', () => {
  let intactFolder = '';
  let folder = '';
  const opener = () => createLevelStoreOpener(folder, { writeBufferBytes: 64 * 1024 });

  beforeAll(async () => {
    intactFolder = tempFolder();
    folder = tempFolder();
    const store = await createLevelStoreOpener(intactFolder, {
      writeBufferBytes: 64 * 1024,
    }).open();
    for (let i = 0; i < KEYS; i++) {
      await store.batch().put(keyOf(i), Buffer.alloc(20_000, i)).commit({ sync: true });
    }
    await store.close();
  });

  beforeEach(async () => {
    await rm(folder, { recursive: true, force: true });
    await cp(intactFolder, folder, { recursive: true });
  });

  const findFirstFile = async (kind: RegExp): Promise<string> => {
    const name = (await readdir(folder)).sort().find((each) => kind.test(each));
    return join(folder, name ?? `no ${kind.source}`);
  };

  const countKeys = async (): Promise<number> => {
    const store = await opener().open();
    const values = await store.getMany(Array.from({ length: KEYS }, (_, i) => keyOf(i)));
    await store.close();
    return values.filter((value) => value !== undefined).length;
  };

  const DAMAGE: readonly (readonly [string, () => Promise<void>])[] = [
    ['an empty CURRENT', async () => truncate(await findFirstFile(CURRENT))],
    ['no CURRENT', async () => rm(await findFirstFile(CURRENT))],
    ['no manifest', async () => rm(await findFirstFile(MANIFEST))],
    ['an empty manifest', async () => truncate(await findFirstFile(MANIFEST))],
    ['no first table', async () => rm(await findFirstFile(TABLE))],
    ['an empty table', async () => truncate(await findFirstFile(TABLE))],
    ['half a table', async () => truncate(await findFirstFile(TABLE), 10_000)],
  ];

  test.each(DAMAGE)(
    'with %s is reported as corrupt, and all its files are set aside for a new store',
    async (_, harm) => {
      await harm();
      const left = (await readdir(folder)).filter((name) => TABLE.test(name));
      await expect(opener().open()).rejects.toMatchObject({ reason: 'corrupt' });
      const setAsideFolder = await opener().setAside('it is damaged');
      expect(await readdir(setAsideFolder)).toEqual(expect.arrayContaining(left));
      // Until the loss is accepted, the new store must not look like one that was always empty.
      expect(await opener().verify()).toBe('damaged');
      expect(await countKeys()).toBe(0);
      expect(await opener().verify()).toBe('damaged');
      await opener().acceptDamage();
      expect(await opener().verify()).toBe('intact');
    },
  );

  test.each(DAMAGE)(
    'with %s can be salvaged, except for the keys of a damaged table',
    async (what, harm) => {
      await harm();
      await opener().salvage();
      const kept = await countKeys();
      expect(kept).toBeGreaterThan(0);
      if (!what.includes('table')) expect(kept).toBe(KEYS);
    },
  );

  test('without its log is reported as damaged', async () => {
    // A store that was closed during a flush has two logs.
    for (const name of await readdir(folder))
      if (name.endsWith('.log')) await rm(join(folder, name));
    expect(await opener().verify()).toBe('damaged');
  });

  test('is still reported as damaged if a crash interrupts setting it aside, and the move is resumed', async () => {
    await truncate(await findFirstFile(CURRENT));
    const setAsideFolder = await opener().setAside('it is damaged');
    const moved = (await readdir(setAsideFolder)).filter((name) => name !== 'reason.txt').sort();
    // Simulate each point of interruption by moving more and more files back.
    for (let left = 1; left <= moved.length; left++) {
      for (const name of moved.slice(0, left))
        await rename(join(setAsideFolder, name), join(folder, name));
      expect(await opener().verify()).toBe('damaged');
      await expect(opener().open()).rejects.toMatchObject({ reason: 'corrupt' });
      expect(await opener().setAside('it is damaged')).toBe(setAsideFolder);
      expect((await readdir(setAsideFolder)).sort()).toEqual([...moved, 'reason.txt'].sort());
    }
  });

  test('is kept beside earlier damaged stores, each with its time and reason', async () => {
    for (const reason of ['IO error: /a/b/MANIFEST-000007: gone', 'cannot open: Corruption: bad']) {
      await writeFile(join(folder, '000001.ldb'), reason);
      await opener().setAside(reason);
      await opener().acceptDamage();
    }
    const kept = await listSetAside(folder);
    expect(kept.map(({ reason }) => reason)).toEqual(['/a/b/MANIFEST-000007: gone', 'bad']);
    expect(kept.map((store) => store.folder)).toEqual([
      expect.stringMatching(/damaged-\d{4}-\d\d-\d\dT[\d.-]+Z-manifest-000007-gone$/),
      expect.stringMatching(/Z-bad$/),
    ]);
    for (const store of kept) {
      expect(Math.abs(store.atMs - Date.now())).toBeLessThan(600_000);
      expect(await readFile(join(store.folder, '000001.ldb'), 'utf8')).toContain(store.reason);
    }
  });
});

test.each([
  ['IO error: /x/MANIFEST-000002: No such file or directory', 'corrupt'],
  ['IO error: /x/MANIFEST-000002: Permission denied', 'read-only'],
  ['IO error: /x/MANIFEST-000002: Too many open files', 'handles'],
  ['IO error: /x/000003.log: No space left on device', 'full'],
  ['IO error: /x/000005.ldb: Input/output error', 'failed'],
])('the LevelDB error "%s" has the reason %s', (text, reason) => {
  expect(toStoreError(new Error(text), 'cannot open /x').reason).toBe(reason);
});
