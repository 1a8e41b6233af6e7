import { linkSync, mkdtempSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { isMainThread } from 'node:worker_threads';
import { crc32c, masked } from './crc32c.js';
import { LevelDB, type Database } from './level-database.js';

/** How many tables LevelDB maps in one process (util/env_posix.cc). It reads the others. */
const MAPPED_TABLES = 1_000;
/** The numbers of the decoy's tables begin here, so that each is a varint of two bytes. */
const FIRST_TABLE = 128;
/** No compaction starts from this level. */
const LAST_LEVEL = 6;

/** An empty block, and a footer that names it as both indexes (doc/table_format.md). */
const EMPTY_TABLE = Buffer.concat([
  Buffer.alloc(9),
  Buffer.concat([Buffer.of(0, 4, 0, 4)], 40),
  Buffer.from('57fb808b247547db', 'hex'),
]);

/** Holding this keeps the decoy open. */
let decoy: Promise<Database | undefined> | undefined;

/**
 * Makes LevelDB read tables with plain reads, in all stores that this process opens afterwards.
 *
 * LevelDB maps its tables, so every page that was ever read counts as memory of the process: a scan
 * of 1 GB makes it 1 GB larger. There is no option against that. But it maps only the first
 * thousand open tables. So this opens a decoy store with a thousand empty ones, and never closes it.
 * The decoy's folder is removed at once.
 *
 * Never rejects. Tables stay mapped if no temporary folder can be written, and in a worker thread,
 * whose decoy would end with it.
 */
export async function keepTablesUnmapped(): Promise<void> {
  if (process.platform === 'win32' || !isMainThread) return;
  // A container whose file system is read-only still has the second folder.
  decoy ??= openDecoy(tmpdir())
    .catch(() => openDecoy('/dev/shm'))
    .catch(() => undefined);
  await decoy;
}

async function openDecoy(parent: string): Promise<Database> {
  const folder = mkdtempSync(join(parent, 'quorate-decoy-'));
  try {
    const table = join(folder, 'table');
    const numbers = Array.from({ length: MAPPED_TABLES }, (_, i) => FIRST_TABLE + i);
    writeFileSync(table, EMPTY_TABLE);
    for (const number of numbers)
      linkSync(table, join(folder, `${String(number).padStart(6, '0')}.ldb`));
    writeFileSync(join(folder, 'MANIFEST-000001'), manifestOf(numbers));
    writeFileSync(join(folder, 'CURRENT'), 'MANIFEST-000001\n');
    // LevelDB divides its open tables into 16 groups by a hash. None of them may run full.
    const database = new LevelDB(folder, { maxOpenFiles: 16 * MAPPED_TABLES });
    await database.keys().all();
    // Nothing reads the mappings again. This gives their pages back.
    truncateSync(table);
    return database;
  } finally {
    rmSync(folder, { recursive: true, force: true });
  }
}

const varint = (number: number) => [0x80 | (number & 0x7f), number >>> 7];

/** One record of a log (level-log.ts), with the changes that level-manifest.ts describes. */
function manifestOf(tables: readonly number[]): Buffer {
  // The number of the log, that of the next file, and the last sequence number.
  const changes = [2, 0, 3, ...varint(FIRST_TABLE + MAPPED_TABLES), 4, 0];
  for (const number of tables) {
    // Its length, two bytes of key, and eight of type and sequence number.
    const key = [10, number >>> 8, number & 0xff, 1, 0, 0, 0, 0, 0, 0, 0];
    changes.push(7, LAST_LEVEL, ...varint(number), EMPTY_TABLE.length, ...key, ...key);
  }
  const record = Buffer.from([0, 0, 0, 0, 0, 0, 1, ...changes]);
  record.writeUInt32LE(masked(crc32c(record, 6)));
  record.writeUInt16LE(changes.length, 4);
  return record;
}
