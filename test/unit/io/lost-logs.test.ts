// LevelDB does not report a missing or shortened write-ahead log. These tests check that the store
// notices lost writes, but accepts every state that a mere crash can leave.
//
// `linkOrRestoreLogs` runs before each open. It makes a backup link to each log, and *restores*
// from those links the logs that LevelDB has skipped and deleted.

import { cp, readdir, readFile, rm, stat, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Level } from 'level';
import { beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { filterLogs } from '../../../src/io/level/files/level-files.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { linkOrRestoreLogs } from '../../../src/io/level/recovery/wal-links.js';
import { tempFolder } from '../../support/temp-folder.js';

const KEYS = ['a1', 'a2', 'b1', 'b2', 'c1', 'c2'].map((key) => Buffer.from(key));
const MANIFEST = 'MANIFEST-000002';

/** Three successive logs of a real store, each with two writes and the manifest of its time. */
const logs: { name: string; firstWriteEnd: number; manifest: Buffer }[] = [];
/** Holds every log and table that the store has had. */
let history = '';
let folder = '';

const opener = () => createLevelStoreOpener(folder);
const logAt = (index: number) => logs[index] as (typeof logs)[number];
const pathOf = (index: number) => join(folder, logAt(index).name);

beforeAll(async () => {
  history = tempFolder();
  const source = tempFolder();
  const level = new Level(source) as Level & {
    compactRange(from: string, to: string): Promise<void>;
  };
  for (const prefix of 'abc') {
    await level.put(`${prefix}1`, 'value');
    const name = filterLogs(await readdir(source)).at(-1)?.name ?? '';
    const { size } = await stat(join(source, name));
    await level.put(`${prefix}2`, 'value');
    logs.push({ name, firstWriteEnd: size, manifest: await readFile(join(source, MANIFEST)) });
    await cp(source, history, { recursive: true });
    // The range has no keys, so this only writes a table and starts a new log.
    await level.compactRange('y', 'z');
  }
  await level.close();
});

/**
 * A crash during the flush of log 1, before the deletion of log 0 had reached the disk. So log 0 is
 * *obsolete*, and the store needs log 1 (the *older*) and log 2 (the *newer*).
 */
beforeEach(async () => {
  folder = tempFolder();
  await cp(history, folder, { recursive: true });
  await writeFile(join(folder, MANIFEST), logAt(1).manifest);
});

async function countKeys(): Promise<number> {
  const store = await opener().open();
  const values = await store.getMany(KEYS);
  await store.close();
  return values.filter((value) => value !== undefined).length;
}

async function openWithoutChecks(): Promise<void> {
  const level = new Level(folder);
  await level.open();
  await level.close();
}

/** An open that skips both logs, followed by their restore. Returns their new paths. */
async function skipAndRestore(): Promise<string[]> {
  await linkOrRestoreLogs(folder);
  for (const index of [1, 2]) await rm(pathOf(index));
  await openWithoutChecks();
  return (await linkOrRestoreLogs(folder)).logs.map(({ name }) => join(folder, name));
}

describe('a store with several logs', () => {
  test.each<[string, () => Promise<unknown>]>([
    ['the older log is gone', () => Promise.all([rm(pathOf(0)), rm(pathOf(1))])],
    ['the older log is gone, and an obsolete one is left', () => rm(pathOf(1))],
    ['the older log is empty', () => truncate(pathOf(1))],
    ['the older log lacks its last write', () => truncate(pathOf(1), logAt(1).firstWriteEnd)],
    [
      'the middle of three needed logs is gone',
      () => Promise.all([writeFile(join(folder, MANIFEST), logAt(0).manifest), rm(pathOf(1))]),
    ],
  ])('is damaged if %s', async (_, harm) => {
    await harm();
    expect(await opener().verify()).toBe('damaged');
  });

  test('is not rolled back to the time before a lost log, and can be salvaged', async () => {
    await rm(pathOf(1));
    await expect(countKeys()).rejects.toMatchObject({ reason: 'corrupt' });
    expect(await readFile(join(folder, MANIFEST))).toEqual(logAt(1).manifest);
    await opener().salvage();
    // The interrupted flush had written its table.
    expect(await countKeys()).toBe(KEYS.length);
    expect(await opener().verify()).toBe('intact');
  });

  test('is rolled back if a power failure has undone the creation of the newest log', async () => {
    for (const index of [1, 2]) await rm(pathOf(index));
    expect(await opener().verify()).toBe('intact');
    // Only the two writes of log 0 are left.
    expect(await countKeys()).toBe(2);
  });

  test.each<[string, () => Promise<unknown>]>([
    ['the deletion of the obsolete log', () => rm(pathOf(0))],
    ['damage to the obsolete log', () => truncate(pathOf(0), 10)],
    ['an open that only created its log', () => writeFile(join(folder, '000099.log'), '')],
    [
      'a failed write to a new log',
      async () =>
        writeFile(join(folder, '000099.log'), (await readFile(pathOf(2))).subarray(0, 20)),
    ],
    [
      'an open whose rename of CURRENT was undone',
      async () => {
        await openWithoutChecks();
        await writeFile(join(folder, MANIFEST), logAt(1).manifest);
        await writeFile(join(folder, 'CURRENT'), `${MANIFEST}\n`);
      },
    ],
    ['a restore of both logs', skipAndRestore],
    ['an interrupted restore', async () => rm((await skipAndRestore())[0] as string)],
    [
      'a restore of the newer log',
      async () => {
        await linkOrRestoreLogs(folder);
        await rm(pathOf(2));
        await linkOrRestoreLogs(folder);
      },
    ],
  ])('has lost nothing after %s', async (_, event) => {
    await event();
    expect(await opener().verify()).toBe('intact');
    expect(await countKeys()).toBe(KEYS.length);
  });
});
