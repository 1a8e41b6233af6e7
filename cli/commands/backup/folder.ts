import { createReadStream } from 'node:fs';
import { open, readdir, rename, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { pipeline, type Readable } from 'node:stream';
import { promisify } from 'node:util';
import { createGunzip, gzip } from 'node:zlib';
import { syncFile, syncFolder } from '../../../src/io/sync-folder.js';
import { PRIVATE_FILE_MODE } from '../../output/output-file.js';
import { damagedBackupError } from './file-format.js';

/**
 * The directory in which `kvctl backup` stores its files and `kvctl restore` finds them. `read` and
 * `write` work with uncompressed data. The simulation tests have an in-memory implementation.
 */
export interface BackupFolder {
  listNames(): Promise<string[]>;
  /** Returns the stored size of a file, in bytes. */
  readSize(name: string): Promise<number>;
  read(name: string): AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
  /**
   * Creates a file, lets `fill` append to it, and syncs it. If that fails, the partial file
   * remains.
   */
  write<T>(name: string, fill: (append: AppendPiece) => Promise<T>): Promise<T>;
  /** Renames and removals are durable when they resolve. */
  rename(from: string, to: string): Promise<void>;
  remove(name: string): Promise<void>;
}

export type AppendPiece = (piece: Uint8Array) => Promise<unknown> | undefined;

/**
 * Chunks are large because each one costs a round trip to a zlib thread, which then waits for the
 * event loop.
 */
const CHUNK_BYTES = 256 * 1024;
/**
 * Incremental backups use smaller chunks, because a restore reads many at once and each holds
 * several chunks in memory.
 */
const INCREMENT_CHUNK_BYTES = 64 * 1024;
/** Even at the fastest level, compression is the largest cost of a full backup. */
const GZIP = { level: 1, chunkSize: CHUNK_BYTES };

/** Returns a folder that stores gzip-compressed files under `path`. */
export function openDiskFolder(path: string): BackupFolder {
  const sync = (): Promise<void> => syncFolder(path);
  return {
    listNames: () => readdir(path),
    readSize: async (name) => (await stat(join(path, name))).size,
    read: (name) => gunzipChunks(name, createReadStream(join(path, name))),
    async write(name, fill) {
      const handle = await open(join(path, name), 'wx', PRIVATE_FILE_MODE);
      let writing = Promise.resolve();
      try {
        // One piece is written while the next is being produced, so a failure surfaces one piece
        // later.
        const result = await fill(async (piece) => {
          await writing;
          // Each piece is a separate gzip member, so a crash loses no data that is buffered in a
          // compressor.
          writing = promisify(gzip)(piece, GZIP).then((bytes) => handle.appendFile(bytes));
          // Prevents an unhandled rejection. The next `await writing` throws the error.
          writing.catch(() => {});
        });
        await writing;
        await syncFile(handle);
        return result;
      } finally {
        await Promise.allSettled([writing]);
        await handle.close();
      }
    },
    rename: (from, to) => rename(join(path, from), join(path, to)).then(sync),
    remove: (name) => rm(join(path, name), { force: true }).then(sync),
  };
}

/** Decompresses `source`, and reports invalid gzip data as damage to the backup file `name`. */
export async function* gunzipChunks(
  name: string,
  source: Readable | AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  const chunkSize = name.includes('-changes.') ? INCREMENT_CHUNK_BYTES : CHUNK_BYTES;
  try {
    // The pipeline's last stream throws the errors of both streams.
    yield* pipeline(source, createGunzip({ chunkSize }), () => {});
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    throw code?.startsWith('Z_') === true
      ? damagedBackupError(name, `is damaged: ${message}`)
      : error;
  }
}
