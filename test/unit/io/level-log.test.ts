// Tests how a write-ahead log is classified before LevelDB opens it. A log is *torn* if a crash may
// have interrupted its last write, which loses nothing that was synced. It is *damaged* if synced
// writes are lost.

import { cp, readdir, readFile, rm, truncate, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { beforeAll, describe, expect, test } from 'vitest';
import { crc32c } from '../../../src/io/level/files/crc32c.js';
import { parseLog, type LogCondition } from '../../../src/io/level/files/level-log.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { seededRandom } from '../../support/seeded-random.js';
import { tempFolder } from '../../support/temp-folder.js';

const BLOCK_BYTES = 32_768;
const SECTOR_BYTES = 512;
const RECORD_HEADER_BYTES = 7;
const FC_OPTIONS = { seed: 4, numRuns: 300 };

function inspectLog(log: Uint8Array): LogCondition {
  for (const batches = parseLog(log); ;) {
    const { done, value } = batches.next();
    if (done) return value;
  }
}

/** The bytes that RFC 3720, appendix B.4, gives with their checksums. */
test.each([
  ['32 zeros', new Uint8Array(32), 0x8a9136aa],
  ['32 ones', new Uint8Array(32).fill(0xff), 0x62a8ab43],
  ['ascending bytes', Uint8Array.from({ length: 32 }, (_, i) => i), 0x46dd794e],
  ['descending bytes', Uint8Array.from({ length: 32 }, (_, i) => 31 - i), 0x113fdb5c],
  ['nothing', new Uint8Array(0), 0],
])('the CRC32C of %s matches the standard', (_, bytes, crc) => {
  expect(crc32c(bytes)).toBe(crc);
});

describe('a write-ahead log', () => {
  let folder = '';
  let logFile = '';
  let log: Buffer;
  /** The offsets at which batches end. A log that stops at one of them is not torn. */
  const batchEnds = new Set<number>([0]);

  beforeAll(async () => {
    folder = tempFolder();
    const random = seededRandom(7);
    const store = await createLevelStoreOpener(folder).open();
    const name = (await readdir(folder)).find((file) => file.endsWith('.log')) ?? '';
    logFile = join(folder, name);
    // Small batches, some that cross blocks, and one of several blocks.
    for (let i = 0; i < 60; i++) {
      const bytes = i === 30 ? 80_000 : i % 7 === 0 ? 9_000 : 40 + i;
      await store
        .batch()
        .put(Buffer.from(`k${i}`), random.bytes(bytes))
        .commit({ sync: true });
      batchEnds.add((await readFile(logFile)).length);
    }
    log = await readFile(logFile);
    // The log was read while the store was open, so it is as a crash would leave it.
    await store.close();
  });

  test('is intact as LevelDB wrote it, and if it is empty', () => {
    expect(log.length).toBeGreaterThan(4 * BLOCK_BYTES);
    expect(inspectLog(log)).toBe('intact');
    expect(inspectLog(new Uint8Array(0))).toBe('intact');
  });

  test('is damaged by any one flipped bit, wherever it is', () => {
    fc.assert(
      fc.property(fc.nat(log.length - 1), fc.nat(7), (at, bit) => {
        const flipped = Buffer.from(log);
        flipped.writeUInt8(flipped.readUInt8(at) ^ (1 << bit), at);
        // The unused end of a block is no part of any record.
        if (isUnused(log, at)) expect(inspectLog(flipped)).toBe('intact');
        else expect(inspectLog(flipped)).toBe('damaged');
      }),
      FC_OPTIONS,
    );
  });

  test('is damaged by a flipped bit in its last record too, the length included', () => {
    const lastAt = [...batchEnds].sort((a, b) => a - b).at(-2) ?? 0;
    for (let at = lastAt; at < log.length; at++) {
      for (let bit = 0; bit < 8; bit++) {
        const flipped = Buffer.from(log);
        flipped.writeUInt8(flipped.readUInt8(at) ^ (1 << bit), at);
        expect(inspectLog(flipped), `bit ${bit} of byte ${at}`).toBe('damaged');
      }
    }
  });

  test('is at worst torn if it is cut off anywhere, with or without trailing zeros', () => {
    fc.assert(
      fc.property(fc.nat(log.length), fc.nat(3), (end, zeroSectors) => {
        const cut = log.subarray(0, end);
        expect(inspectLog(cut)).toBe(batchEnds.has(end) ? 'intact' : 'torn');
        if (zeroSectors === 0) return;
        // The file was extended, but its last sectors were never written.
        const written = Math.floor(end / SECTOR_BYTES) * SECTOR_BYTES;
        const extended = Buffer.alloc(written + SECTOR_BYTES * zeroSectors);
        log.copy(extended, 0, 0, written);
        expect(inspectLog(extended)).toBe('torn');
      }),
      FC_OPTIONS,
    );
  });

  test('is torn if it is all zeros from any byte of its last batch on', () => {
    const lastAt = [...batchEnds].sort((a, b) => a - b).at(-2) ?? 0;
    for (let from = lastAt; from < log.length - 1; from++)
      expect(inspectLog(Buffer.from(log).fill(0, from)), `from byte ${from}`).toBe('torn');
  });

  test('is torn when the sectors of its last batch have reached the disk out of order', () => {
    // Cut the log after batch 30, the one of several blocks, so that it is the last.
    const [from = 0, to = 0] = [...batchEnds].sort((a, b) => a - b).slice(30, 32);
    expect(to - from).toBeGreaterThan(80_000);
    const sectors = fc.integer({
      min: Math.floor(from / SECTOR_BYTES),
      max: Math.floor(to / SECTOR_BYTES) - 1,
    });
    fc.assert(
      fc.property(fc.array(sectors, { minLength: 1 }), (missing) => {
        const holed = Buffer.from(log.subarray(0, to));
        for (const sector of missing)
          holed.fill(0, Math.max(SECTOR_BYTES * sector, from), SECTOR_BYTES * (sector + 1));
        expect(inspectLog(holed)).toBe('torn');
      }),
      FC_OPTIONS,
    );
  });

  test('is damaged when a piece in its middle is missing or was overwritten', () => {
    fc.assert(
      // The piece ends at least a block before the end of the log, so intact records follow it.
      fc.property(fc.nat(log.length - 40_000), fc.integer({ min: 8, max: 5_000 }), (at, count) => {
        const zeroed = Buffer.from(log);
        zeroed.fill(0, at, at + count);
        expect(inspectLog(zeroed)).toBe('damaged');
        expect(inspectLog(Buffer.concat([log.subarray(0, at), log.subarray(at + count)]))).toBe(
          'damaged',
        );
      }),
      FC_OPTIONS,
    );
  });

  describe('in a folder', () => {
    let copy = '';
    const opener = () => createLevelStoreOpener(copy);
    const copiedLog = () => join(copy, logFile.slice(folder.length + 1));

    beforeAll(async () => {
      copy = tempFolder();
    });

    const restoreCopy = async () => {
      await rm(copy, { recursive: true, force: true });
      await cp(folder, copy, { recursive: true });
    };

    test('counts as intact if it is torn, or if the folder is missing', async () => {
      await restoreCopy();
      expect(await opener().verify()).toBe('intact');
      await truncate(copiedLog(), log.length - 3);
      expect(await opener().verify()).toBe('intact');
      await rm(copy, { recursive: true });
      expect(await opener().verify()).toBe('intact');
    });

    test('stays damaged after the store has been opened, until the damage is accepted', async () => {
      await restoreCopy();
      const damaged = Buffer.from(log);
      damaged.writeUInt8(damaged.readUInt8(5_000) ^ 1, 5_000);
      await writeFile(copiedLog(), damaged);
      expect(await opener().verify()).toBe('damaged');
      // LevelDB reports no error, and deletes the log.
      await (await opener().open()).close();
      expect(await opener().verify()).toBe('damaged');
      await opener().acceptDamage();
      expect(await opener().verify()).toBe('intact');
    });

    test('may be torn only if no later log has writes', async () => {
      await restoreCopy();
      await truncate(copiedLog(), log.length - 3);
      await writeFile(join(copy, '000999.log'), '');
      expect(await opener().verify()).toBe('intact');
      await writeFile(join(copy, '000999.log'), log.subarray(0, [...batchEnds][1]));
      expect(await opener().verify()).toBe('damaged');
    });
  });
});

/** Whether the byte is in the padding at the end of a block, which is too short for a record. */
function isUnused(log: Buffer, at: number): boolean {
  const blockStart = at - (at % BLOCK_BYTES);
  let next = blockStart;
  while (next + RECORD_HEADER_BYTES <= Math.min(blockStart + BLOCK_BYTES, log.length)) {
    next += RECORD_HEADER_BYTES + log.readUInt16LE(next + 4);
    if (at < next) return false;
  }
  return true;
}
