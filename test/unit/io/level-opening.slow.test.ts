// Tests the checks and repairs that run when a LevelDB store is opened. Each test starts with a
// copy of the same store, and damages its files as a crash or a bad disk would.
//
// LevelDB may skip a log that it cannot read, and then delete it. So before each opening,
// `linkOrRestoreLogs` makes a backup link (`.kept`) to each log, and restores logs that were
// skipped.

import { once } from 'node:events';
import {
  appendFile,
  cp,
  mkdir,
  readdir,
  readFile,
  rm,
  stat,
  symlink,
  writeFile,
} from 'node:fs/promises';
import { join } from 'node:path';
import { Worker } from 'node:worker_threads';
import * as fc from 'fast-check';
import { Level } from 'level';
import { beforeAll, beforeEach, describe, expect, test } from 'vitest';
import { correctTable } from '../../../src/io/level/recovery/bad-blocks.js';
import { lockFolder } from '../../../src/io/level/folder-lock.js';
import { linkOrRestoreLogs } from '../../../src/io/level/recovery/wal-links.js';
import { createLevelStoreOpener, openLevelStore } from '../../../src/io/level/level-opener.js';
import { findBadBlocks } from '../../../src/io/level/files/level-table.js';
import type { ReplaceLostEntries } from '../../../src/io/ports/store.js';
import { builtUrl } from '../../support/paths.js';
import { seededRandom } from '../../support/seeded-random.js';
import { tempFolder } from '../../support/temp-folder.js';

const KEYS = Array.from({ length: 600 }, (_, i) =>
  Buffer.from(`key/${String(i).padStart(5, '0')}`),
);
const random = seededRandom(3);
/** Half of them can be compressed, so that tables have blocks of both kinds. */
const VALUES = KEYS.map((_, i) =>
  i < 300 ? Buffer.from(random.bytes(400)) : Buffer.alloc(400, i),
);

/** A bit in one of the first data blocks of the newer table. */
const DATA_BIT = 80_000;
let root = '';
let folder = '';

const findLastFile = async (name: RegExp): Promise<string> =>
  join(folder, (await readdir(folder)).sort().findLast((each) => name.test(each)) ?? 'none');

/** Opens the store, and counts the keys that have their latest value. */
async function countIntactKeys(): Promise<number> {
  const store = await openLevelStore(folder);
  const found = await store.getMany(KEYS);
  await store.close();
  return found.filter((value, i) => value && VALUES[i]?.equals(value)).length;
}

async function editFile(path: string, how: (bytes: Buffer) => unknown): Promise<void> {
  const bytes = await readFile(path);
  how(bytes);
  await writeFile(path, bytes);
}

const flipBit = (bytes: Buffer, bit: number) =>
  bytes.writeUInt8(bytes.readUInt8(bit >>> 3) ^ (1 << (bit & 7)), bit >>> 3);

/** Two tables, of old and of new values, and a log with the last hundred keys. */
beforeAll(async () => {
  root = tempFolder();
  folder = join(root, 'data');
  for (const [from, to, isOld] of [
    [0, 600, true],
    [0, 500, false],
    [500, 600, false],
  ] as const) {
    const store = await openLevelStore(join(root, 'whole'));
    const batch = store.batch();
    for (let i = from; i < to; i++)
      batch.put(KEYS[i] as Buffer, isOld ? Buffer.from('old') : (VALUES[i] as Buffer));
    await batch.commit({ sync: true });
    await store.close();
  }
  await rm(join(root, 'whole', 'ballast'), { force: true });
});

async function restore(): Promise<void> {
  await rm(folder, { recursive: true, force: true });
  await cp(join(root, 'whole'), folder, { recursive: true });
}

beforeEach(restore);

describe('a folder that a node has locked', () => {
  test('is refused under every other spelling of its path, until it is released', async () => {
    const lock = await lockFolder(folder);
    await symlink(folder, join(root, 'link'));
    for (const path of [folder, `${folder}/`, `${folder}/../data`, join(root, 'link')])
      await expect(openLevelStore(path)).rejects.toMatchObject({ reason: 'locked' });
    await lock.release();
    expect(await countIntactKeys()).toBe(KEYS.length);
  });

  test('is refused to another thread, and is free again when the thread that has it ends', async () => {
    const module = builtUrl('src/io/level/folder-lock.js');
    const code = `
      const { parentPort, workerData: [module, folder] } = require('node:worker_threads');
      parentPort.on('message', async () => {
        const { lockFolder } = await import(module);
        parentPort.postMessage(await lockFolder(folder).then((lock) => (globalThis.lock = lock) && 'has it', (error) => error.reason));
      });`;
    const worker = new Worker(code, { eval: true, workerData: [module, `${folder}/`] });
    const ask = async (): Promise<unknown> => {
      worker.postMessage('', []);
      return (await once(worker, 'message'))[0];
    };
    const lock = await lockFolder(folder);
    expect(await ask()).toBe('locked');
    await lock.release();
    expect(await ask()).toBe('has it');
    await expect(lockFolder(folder)).rejects.toMatchObject({ reason: 'locked' });
    await worker.terminate();
    expect(await countIntactKeys()).toBe(KEYS.length);
  });
});

/** As if the process had died right after an opening that skipped the log. */
async function skipLog(): Promise<void> {
  await linkOrRestoreLogs(folder);
  const log = await findLastFile(/\.log$/);
  await rm(log);
  await writeFile(log, '');
  const level = new Level(folder);
  await level.open();
  await level.close();
}

describe('a log that LevelDB has skipped and deleted', () => {
  test('is replayed by the next opening', async () => {
    await skipLog();
    expect(await countIntactKeys()).toBe(KEYS.length);
    expect((await readdir(folder)).filter((name) => name.endsWith('.kept'))).toEqual([]);
  });

  test('is not replayed over what another release has written since', async () => {
    await skipLog();
    const level = new Level(folder);
    await level.put('key/00599', 'later');
    await level.close();
    const store = await openLevelStore(folder);
    expect(String(await store.get(KEYS[599] as Buffer))).toBe('later');
    await store.close();
  });
});

test('a backup link to a log is not replayed if it was made while another node had the store open', async () => {
  const store = await openLevelStore(folder);
  await store
    .batch()
    .put(KEYS[0] as Buffer, Buffer.from('old'))
    .commit({ sync: true });
  await linkOrRestoreLogs(folder);
  await store
    .batch()
    .put(KEYS[0] as Buffer, VALUES[0] as Buffer)
    .commit({ sync: true });
  await store.compact();
  await store
    .batch()
    .put(KEYS[0] as Buffer, Buffer.from('new'))
    .commit({ sync: true });
  await store.compact();
  await store.close();
  const again = await openLevelStore(folder);
  expect(String(await again.get(KEYS[0] as Buffer))).toBe('new');
  await again.close();
});

describe('a manifest', () => {
  test('is found if a power failure has kept only the deletion of the old log', async () => {
    const [current, manifest] = [join(folder, 'CURRENT'), await findLastFile(/^MANIFEST/)];
    const before = [await readFile(current), await readFile(manifest)] as const;
    await (await openLevelStore(folder)).close();
    await writeFile(current, before[0]);
    await writeFile(manifest, before[1]);
    expect(await countIntactKeys()).toBe(KEYS.length);
  });

  test.each([
    [
      'half an edit and more',
      Buffer.from('0102030414000102030405060708090a0b0c0d0e0f101112131415161718', 'hex'),
    ],
    [
      'the start of an edit and zeros',
      Buffer.concat([Buffer.from('01020304140001', 'hex'), Buffer.alloc(40)]),
    ],
  ])('with %s behind its last edit loses nothing', async (_, tail) => {
    await appendFile(await findLastFile(/^MANIFEST/), tail);
    expect(await countIntactKeys()).toBe(KEYS.length);
  });

  test('with any flipped bit is reported as corrupt, and never opens with missing keys', async () => {
    const { size } = await stat(await findLastFile(/^MANIFEST/));
    const isRefused = fc.asyncProperty(fc.nat(8 * size - 1), async (bit) => {
      await restore();
      await editFile(await findLastFile(/^MANIFEST/), (bytes) => flipBit(bytes, bit));
      await expect(countIntactKeys()).rejects.toMatchObject({ reason: 'corrupt' });
    });
    await fc.assert(isRefused, { seed: 1, numRuns: 40 });
  });

  test('is found if a power failure has undone the rename of CURRENT', async () => {
    await writeFile(join(folder, 'CURRENT'), 'MANIFEST-000002\n');
    expect(await countIntactKeys()).toBe(KEYS.length);
  });

  test('that a power failure has left empty at the first opening counts as a new store', async () => {
    await rm(folder, { recursive: true });
    await mkdir(folder);
    await writeFile(join(folder, 'CURRENT'), 'MANIFEST-000001\n');
    await writeFile(join(folder, 'MANIFEST-000001'), '');
    expect(await createLevelStoreOpener(folder).verify()).toBe('intact');
    expect(await countIntactKeys()).toBe(0);
  });
});

/** Saves the entries that `replace` returns for the lost keys, and then empties the bad blocks. */
const repair = (replace: ReplaceLostEntries) =>
  createLevelStoreOpener(folder).repairBlocks?.(replace);

describe('a table', () => {
  const LOST = Buffer.from('lost');

  /** Writes LOST in place of each key that the store calls lost. */
  const markLost: ReplaceLostEntries = async (damage) => {
    const found = await Promise.all(KEYS.map((key) => damage.get(key)));
    return KEYS.filter((_, i) => found[i] === 'lost').map((key) => [key, LOST]);
  };

  /** Expects every key to have its last value or LOST, and counts the latter. */
  async function countLostKeys(): Promise<number> {
    const store = await openLevelStore(folder);
    const found = await store.getMany(KEYS);
    await store.close();
    const lost = found.filter((value) => value && LOST.equals(value)).length;
    expect(lost + (await countIntactKeys())).toBe(KEYS.length);
    return lost;
  }

  test('with any flipped bit is refused, and shows no older value after its repair', async () => {
    const { size } = await stat(await findLastFile(/\.ldb$/));
    // The filter lies near the end, before the index.
    const bit = fc.nat(8 * (size - 1_200));
    const isRepaired = fc.asyncProperty(bit, async (at) => {
      await restore();
      await editFile(await findLastFile(/\.ldb$/), (bytes) => flipBit(bytes, at));
      await expect(countIntactKeys()).rejects.toMatchObject({ reason: 'corrupt' });
      expect(await repair(markLost)).toBe(true);
      // A block of 4 KiB holds about ten values of 400 bytes.
      expect(await countLostKeys()).toBeLessThanOrEqual(11);
    });
    await fc.assert(isRepaired, { seed: 1, numRuns: 10 });
  });

  test('with one wrong byte in its data, index or footer is restored exactly', async () => {
    const table = await findLastFile(/\.ldb$/);
    const whole = await readFile(table);
    const kinds = new Set<string>();
    // Mostly the footer (the last 48 bytes), mostly the index before it, or anywhere.
    const fromEnd = fc.oneof(fc.nat(47), fc.nat(1_000), fc.nat(whole.length - 1));
    const isRestored = fc.asyncProperty(
      fromEnd,
      fc.integer({ min: 1, max: 255 }),
      async (back, bits) => {
        const bytes = Buffer.from(whole);
        const at = whole.length - 1 - back;
        bytes[at] = whole.readUInt8(at) ^ bits;
        await writeFile(table, bytes);
        // The padding of the footer is never read, and a bad filter is dropped instead.
        const [bad] = await findBadBlocks(table);
        fc.pre(bad !== undefined && bad.kind !== 'filter');
        kinds.add(bad.kind);
        await correctTable(table, () => true);
        expect(whole.equals(await readFile(table))).toBe(true);
      },
    );
    await fc.assert(isRestored, { seed: 1, numRuns: 60 });
    expect([...kinds].sort()).toEqual(['data', 'footer', 'index']);
  });

  test('is not corrected if the entries of the block do not confirm it', async () => {
    const table = await findLastFile(/\.ldb$/);
    await editFile(table, (bytes) => flipBit(bytes, DATA_BIT));
    // The callback says whether the entries of the corrected block are valid.
    expect(await correctTable(table, () => false)).toBe(false);
    expect(await findBadBlocks(table)).toHaveLength(1);
  });

  test('loses nothing with its filter, nor with a block whose keys have newer values', async () => {
    const [older = '', newer = ''] = (await readdir(folder))
      .filter((name) => name.endsWith('.ldb'))
      .sort();
    // The first block of the older table, and the filter of the newer one.
    await editFile(join(folder, older), (bytes) => flipBit(bytes, 800));
    await editFile(join(folder, newer), (bytes) => flipBit(bytes, 8 * (bytes.length - 1_400)));
    expect(await findBadBlocks(join(folder, newer))).toMatchObject([{ kind: 'filter' }]);
    await repair(markLost);
    expect(await countLostKeys()).toBe(0);
  });

  test.each([
    ['before the replacements are saved', false],
    ['before the blocks are emptied', true],
  ])('is repaired by the next start if the process ends %s', async (_, areReplacementsSaved) => {
    const table = await findLastFile(/\.ldb$/);
    await editFile(table, (bytes) => flipBit(bytes, DATA_BIT));
    await expect(repair(() => Promise.reject(new Error('killed')))).rejects.toThrow('killed');
    if (areReplacementsSaved) {
      const unreadable = await readFile(table);
      await repair(markLost);
      await writeFile(table, unreadable);
    }
    await expect(countIntactKeys()).rejects.toMatchObject({ reason: 'corrupt' });
    // The replacements that were saved first must win, because a later attempt may see less of the
    // damage.
    const markOld: ReplaceLostEntries = async (damage) =>
      (await markLost(damage)).map(([key]) => [key, Buffer.from('old')]);
    await repair(areReplacementsSaved ? markOld : markLost);
    expect(await countLostKeys()).toBeGreaterThan(0);
  });

  test('that has been repaired can be compacted, and its replacements are written only once', async () => {
    await editFile(await findLastFile(/\.ldb$/), (bytes) => flipBit(bytes, DATA_BIT));
    await repair(markLost);
    const store = await openLevelStore(folder);
    const batch = store.batch();
    // Rewrite the keys of the bad block. A second write of the replacements would undo that.
    for (let i = 0; i < 100; i++) batch.put(KEYS[i] as Buffer, VALUES[i] as Buffer);
    await batch.commit({ sync: true });
    for (let next = await store.compact(); next !== undefined;) next = await store.compact(next);
    await store.close();
    expect(await countLostKeys()).toBe(0);
  });

  test.each([
    ['a sector of data', 10_000, 10_512],
    ['its index', -300, -100],
    ['its footer', -48, -40],
  ])(
    'that has lost %s is named in the error, and the rest can be salvaged',
    async (what, from, to) => {
      const table = await findLastFile(/\.ldb$/);
      await editFile(table, (bytes) => bytes.subarray(from, to).fill(0x55));
      await expect(countIntactKeys()).rejects.toMatchObject({
        reason: 'corrupt',
        message: expect.stringContaining(table.slice(folder.length + 1)),
      });
      await createLevelStoreOpener(folder).salvage();
      const kept = await countIntactKeys();
      expect(kept).toBeLessThan(600);
      // A bad sector loses a few blocks. Without index or footer, only the log's 100 keys are
      // certain.
      expect(kept).toBeGreaterThanOrEqual(what.includes('data') ? 570 : 100);
    },
  );

  test('that is damaged while the store is open is reported by a check', async () => {
    const table = await findLastFile(/\.ldb$/);
    const reported: string[] = [];
    const store = await openLevelStore(folder, { onDamage: (reason) => reported.push(reason) });
    await store.checkFiles?.();
    await editFile(table, (bytes) => flipBit(bytes, DATA_BIT));
    await expect(store.checkFiles?.()).rejects.toMatchObject({ reason: 'corrupt' });
    await store.close();
    expect(reported).toEqual([expect.stringMatching(/^table \d+\.ldb: its block at byte \d+/)]);
    await expect(countIntactKeys()).rejects.toMatchObject({ reason: 'corrupt' });
  });
});
