import { cp, readdir, readFile, rename, rm, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { toStoreError } from '../../../src/io/level/level-error.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { listSetAside } from '../../../src/io/level/recovery/set-aside.js';
import { tempFolder } from '../../support/temp-folder.js';

const keyOf = (i: number): Buffer => Buffer.from(`k${String(i).padStart(3, '0')}`);
const KEYS = 20;

/**
 * The files of a store by their kind. There are several tables, a manifest and a log with something
 * in it.
 */
const CURRENT = /^CURRENT$/;
const MANIFEST = /^MANIFEST/;
const TABLE = /\.ldb$/;

describe('a LevelDB store that a power failure has damaged', () => {
  let whole = '';
  let folder = '';
  const opener = () => createLevelStoreOpener(folder, { writeBufferBytes: 64 * 1024 });

  beforeAll(async () => {
    whole = tempFolder();
    folder = tempFolder();
    const store = await createLevelStoreOpener(whole, { writeBufferBytes: 64 * 1024 }).open();
    for (let i = 0; i < KEYS; i++) {
      await store.batch().put(keyOf(i), Buffer.alloc(20_000, i)).commit({ sync: true });
    }
    await store.close();
  });

  beforeEach(async () => {
    await rm(folder, { recursive: true, force: true });
    await cp(whole, folder, { recursive: true });
  });

  const first = async (kind: RegExp): Promise<string> => {
    const name = (await readdir(folder)).sort().find((each) => kind.test(each));
    return join(folder, name ?? `no ${kind.source}`);
  };

  const keysIn = async (): Promise<number> => {
    const store = await opener().open();
    const values = await store.getMany(Array.from({ length: KEYS }, (_, i) => keyOf(i)));
    await store.close();
    return values.filter((value) => value !== undefined).length;
  };

  const DAMAGE: readonly (readonly [string, () => Promise<void>])[] = [
    ['an empty CURRENT', async () => truncate(await first(CURRENT))],
    ['no CURRENT', async () => rm(await first(CURRENT))],
    ['no manifest', async () => rm(await first(MANIFEST))],
    ['an empty manifest', async () => truncate(await first(MANIFEST))],
    ['no first table', async () => rm(await first(TABLE))],
    ['an empty table', async () => truncate(await first(TABLE))],
    ['half a table', async () => truncate(await first(TABLE), 10_000)],
  ];

  test.each(DAMAGE)('with %s says so, and is set aside whole for a new one', async (_, harm) => {
    await harm();
    const left = (await readdir(folder)).filter((name) => TABLE.test(name));
    await expect(opener().open()).rejects.toMatchObject({ reason: 'corrupt' });
    const place = await opener().setAside('it is damaged');
    expect(await readdir(place)).toEqual(expect.arrayContaining(left));
    // Until the loss is known elsewhere, it must not pass for a store that was always empty.
    expect(await opener().verify()).toBe('damaged');
    expect(await keysIn()).toBe(0);
    expect(await opener().verify()).toBe('damaged');
    await opener().acceptDamage();
    expect(await opener().verify()).toBe('intact');
  });

  test.each(DAMAGE)('with %s can be salvaged but for what is gone', async (what, harm) => {
    await harm();
    await opener().salvage();
    const kept = await keysIn();
    expect(kept).toBeGreaterThan(0);
    if (!what.includes('table')) expect(kept).toBe(KEYS);
  });

  test('without its log has lost what was synced', async () => {
    // A store that was closed during a flush has two logs.
    for (const name of await readdir(folder))
      if (name.endsWith('.log')) await rm(join(folder, name));
    expect(await opener().verify()).toBe('damaged');
  });

  test('is never taken for another one, wherever a crash ends the move, and the move is gone on with', async () => {
    await truncate(await first(CURRENT));
    const place = await opener().setAside('it is damaged');
    const moved = (await readdir(place)).filter((name) => name !== 'reason.txt').sort();
    // The last ones to go are put back, more and more of them.
    for (let left = 1; left <= moved.length; left++) {
      for (const name of moved.slice(0, left)) await rename(join(place, name), join(folder, name));
      expect(await opener().verify()).toBe('damaged');
      await expect(opener().open()).rejects.toMatchObject({ reason: 'corrupt' });
      expect(await opener().setAside('it is damaged')).toBe(place);
      expect((await readdir(place)).sort()).toEqual([...moved, 'reason.txt'].sort());
    }
  });

  test('is kept beside those that were damaged before it, and each says when and why', async () => {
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
])('LevelDB saying "%s" means %s', (text, reason) => {
  expect(toStoreError(new Error(text), 'cannot open /x').reason).toBe(reason);
});
