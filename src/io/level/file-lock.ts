// Exclusive file locks of the operating system. A lock ends with its process. It also excludes
// other containers, and other machines that share the file system.

import { constants } from 'node:fs';
import { mkdtemp, open, rm, symlink } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { LevelDB } from './level-database.js';
import { toStoreError } from './level-error.js';

/**
 * The `open` flag that locks a file exclusively. It has one value on Windows, and another on macOS
 * and the BSDs.
 */
const O_EXLOCK = process.platform === 'win32' ? 0x1000_0000 : 0x20 | constants.O_NONBLOCK;
/**
 * The messages of EAGAIN and EACCES, which mean that another process holds the lock. LevelDB
 * reports every failure of `fcntl` as `locked`, so only the message tells them apart.
 */
const HELD_MESSAGE = /(?:temporarily unavailable|permission denied)$/i;

export interface FileLock {
  close(): Promise<void>;
}

/**
 * Locks a file, or returns undefined if another process holds the lock. Rejects if the file cannot
 * be locked at all. On Linux, the lock ends early if this process closes another handle of the
 * file.
 */
export async function tryLockFile(path: string): Promise<FileLock | undefined> {
  if (process.platform !== 'linux') {
    return openExclusively(path).catch((error: NodeJS.ErrnoException) => {
      if (error.code === 'EAGAIN' || error.code === 'EBUSY') return undefined;
      throw error;
    });
  }
  // The lock needs a temporary folder. Try each place until one works.
  let firstError: Error | undefined;
  for (const scratchFolder of ['/dev/shm', tmpdir(), dirname(path)]) {
    try {
      return await lockWithLevelDb(path, scratchFolder);
    } catch (cause) {
      const error = toStoreError(cause, `cannot lock ${path}`);
      if (error.reason === 'locked' && HELD_MESSAGE.test(error.message)) return undefined;
      firstError ??= error;
    }
  }
  throw firstError as Error;
}

/**
 * Creates and locks a file on systems other than Linux. Rejects with EAGAIN or EBUSY if it is held.
 */
export function openExclusively(path: string): Promise<FileLock> {
  return open(path, constants.O_RDONLY | constants.O_CREAT | O_EXLOCK);
}

/**
 * Node.js cannot lock files on Linux, but LevelDB locks its LOCK file with `fcntl`. So this opens
 * an empty database whose LOCK is a link to `path`. The lock lasts until the database is closed, so
 * the database's folder can be deleted at once.
 */
async function lockWithLevelDb(path: string, scratchFolder: string): Promise<FileLock> {
  const folder = await mkdtemp(join(scratchFolder, 'quorate-lock-'));
  try {
    await symlink(resolve(path), join(folder, 'LOCK'));
    const database = new LevelDB(folder);
    await database.open();
    return database;
  } finally {
    // NFS cannot remove a folder whose files are open.
    await rm(folder, { recursive: true }).catch(() => {});
  }
}
