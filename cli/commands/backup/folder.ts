import { createReadStream } from 'node:fs';
import { open, readdir, rename, rm, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { pipeline, type Readable } from 'node:stream';
import { promisify } from 'node:util';
import { createGunzip, gzip } from 'node:zlib';
import { syncFolder } from '../../../src/io/sync-folder.js';
import { PRIVATE } from '../../output/output-file.js';
import { damaged } from './file-format.js';

/** Where backups lie. The simulation has one in memory. */
export interface Folder {
  names(): Promise<string[]>;
  bytesOf(name: string): Promise<number>;
  read(name: string): AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
  /** Creates a file, lets `fill` append to it, and syncs it. If that fails, the file stays. */
  write<T>(name: string, fill: (append: Append) => Promise<T>): Promise<T>;
  /** Renaming and removing are on disk when they resolve. */
  rename(from: string, to: string): Promise<void>;
  remove(name: string): Promise<void>;
}

export type Append = (piece: Uint8Array) => Promise<unknown> | undefined;

/** Each chunk is a trip to a thread of zlib, which then waits for the event loop. */
const CHUNK_BYTES = 256 * 1024;
/** All increments of a chain are read at once, and each holds several chunks in memory. */
const INCREMENT_CHUNK_BYTES = 64 * 1024;
/** Even at this level, compressing is the largest cost of a full backup. */
const GZIP = { level: 1, chunkSize: CHUNK_BYTES };

export function diskFolder(path: string): Folder {
  const sync = (): Promise<void> => syncFolder(path);
  return {
    names: () => readdir(path),
    bytesOf: async (name) => (await stat(join(path, name))).size,
    read: (name) => unzipped(name, createReadStream(join(path, name))),
    async write(name, fill) {
      const handle = await open(join(path, name), 'wx', PRIVATE);
      let writing = Promise.resolve();
      try {
        // One piece is written while the next is made. So a failure shows one piece later.
        const result = await fill(async (piece) => {
          await writing;
          // Each piece is a gzip member of its own, so nothing waits in a compressor at a crash.
          writing = promisify(gzip)(piece, GZIP).then((bytes) => handle.appendFile(bytes));
          writing.catch(() => {});
        });
        await writing;
        await handle.sync();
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

export async function* unzipped(
  name: string,
  source: Readable | AsyncIterable<Uint8Array>,
): AsyncGenerator<Uint8Array> {
  const chunkSize = name.includes('-changes.') ? INCREMENT_CHUNK_BYTES : CHUNK_BYTES;
  try {
    // Errors of both streams come out of the last one.
    yield* pipeline(source, createGunzip({ chunkSize }), () => {});
  } catch (error) {
    const { code, message } = error as NodeJS.ErrnoException;
    throw code?.startsWith('Z_') === true ? damaged(name, `is damaged: ${message}`) : error;
  }
}
