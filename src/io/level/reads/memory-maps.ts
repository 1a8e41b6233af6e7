// Makes LevelDB read its tables with `pread` instead of through memory maps. With a map, each cache
// miss makes the kernel read hundreds of KB around it, and a bad sector raises SIGBUS.
//
// LevelDB has no option for this, but it maps only 1,000 tables per process. So this file opens a
// placeholder store of 1,000 empty tables, and never closes it. The maps outlive its files.

import { linkSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { Log } from '../../ports/log.js';
import { crc32c, maskCrc } from '../files/crc32c.js';
import { LevelDB, type Database } from '../level-database.js';
import { toStoreError } from '../level-error.js';
import { formatFileName } from '../files/level-files.js';
import { TABLE_MAGIC, UNCOMPRESSED } from '../files/level-table.js';

const MAPS = 1_000;
/** LevelDB numbers all its files in one sequence, and number 1 is the manifest. */
const FIRST_TABLE_NUMBER = 2;
const TABLE_NUMBERS = Array.from({ length: MAPS }, (_, index) => FIRST_TABLE_NUMBER + index);
/** LevelDB never compacts its last level. */
const LAST_LEVEL = 6;

/** Holds the placeholder store, which garbage collection would close. */
let placeholder: Database | undefined;

/**
 * Uses up the maps of this process, or logs why it cannot. Call this before any store is opened,
 * and only in a process that runs nothing but a node, because it affects every LevelDB database.
 */
export async function useUpMemoryMaps(
  dataFolder: string,
  log: Log,
  scratchFolders: readonly string[] = ['/dev/shm', tmpdir()],
): Promise<void> {
  // LevelDB maps nothing on 32-bit systems.
  if (placeholder || process.platform !== 'linux' || ['arm', 'ia32'].includes(process.arch)) return;
  const problems: string[] = [];
  for (const parent of [...scratchFolders, dataFolder]) {
    try {
      placeholder = await openPlaceholder(parent);
      return;
    } catch (error) {
      problems.push(toStoreError(error, parent).message);
    }
  }
  log.warn(
    { event: 'disk.mapped', problems },
    'the node reads its tables through memory maps, because it could not create the temporary files that turn them off. It works, but a store larger than memory is several times slower, and a bad sector ends the process. Set TMPDIR to a writable folder with 1 MB free, and restart the node',
  );
}

async function openPlaceholder(parent: string): Promise<Database> {
  const folder = mkdtempSync(join(parent, 'quorate-maps-'));
  let database: Database | undefined;
  try {
    const [table, tablePath] = [encodeEmptyTable(), join(folder, 'table')];
    writeFileSync(tablePath, table);
    for (const number of TABLE_NUMBERS)
      linkSync(tablePath, `${folder}/${formatFileName(number, 'ldb')}`);
    writeFileSync(join(folder, 'MANIFEST-000001'), encodeManifest(table.length));
    writeFileSync(join(folder, 'CURRENT'), 'MANIFEST-000001\n');
    // The table cache has 16 shards, and none may evict a table.
    database = new LevelDB(folder, { maxOpenFiles: 16 * MAPS });
    await database.open();
    // The search for a first key opens every table.
    await database.keys().all();
    return database;
  } catch (error) {
    await database?.close();
    throw error;
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

/** A table whose only block, an empty one, is both its index and its metaindex. */
function encodeEmptyTable(): Buffer {
  // One restart point, at offset 0.
  const contents = [0, 0, 0, 0, 1, 0, 0, 0];
  const block = Buffer.of(...contents, UNCOMPRESSED);
  // The footer: 40 bytes with the offset and length of the metaindex and of the index, then the
  // magic number.
  const handles = Buffer.alloc(40);
  handles.set([0, contents.length, 0, contents.length]);
  return Buffer.concat([block, encodeChecksum(block), handles, TABLE_MAGIC]);
}

/**
 * A manifest that lists all the tables. It is one log record (checksum, length, type and data),
 * whose data is a series of tags, each followed by its fields.
 */
function encodeManifest(tableBytes: number): Buffer {
  // LevelDB's codes for an unsplit record, and for the tags (db/version_edit.cc).
  const fullRecord = 1;
  const [firstLog, nextFile, lastSequence, newTable] = [2, 3, 4, 7];
  const edit = [firstLog, 0, nextFile, ...encodeVarint(FIRST_TABLE_NUMBER + MAPS), lastSequence, 0];
  for (const number of TABLE_NUMBERS) {
    // Tables of one level must not overlap, so each claims its number as its only key. The eight
    // zeros are the type and sequence number that LevelDB appends to every key.
    const key = [number >> 8, number & 0xff, 0, 0, 0, 0, 0, 0, 0, 0];
    edit.push(newTable, LAST_LEVEL, ...encodeVarint(number), tableBytes);
    // The table's first and last key.
    edit.push(key.length, ...key, key.length, ...key);
  }
  const record = Buffer.concat([Buffer.of(fullRecord), Buffer.from(edit)]);
  const length = Buffer.of(edit.length & 0xff, edit.length >> 8);
  return Buffer.concat([encodeChecksum(record), length, record]);
}

function encodeChecksum(data: Buffer): Buffer {
  const checksum = Buffer.alloc(4);
  checksum.writeUInt32LE(maskCrc(crc32c(data)));
  return checksum;
}

function encodeVarint(value: number): number[] {
  return value < 0x80 ? [value] : [0x80 | (value & 0x7f), ...encodeVarint(value >> 7)];
}
