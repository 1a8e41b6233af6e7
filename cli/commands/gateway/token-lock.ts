// Lets one command at a time change a file of tokens. Two mechanisms use the same file,
// `PATH.lock`:
//
// - Normally, a command holds the operating system's lock on that file, which a crash releases.
// - Systems without such locks treat the existence of the file as the lock. So the file
//   is deleted after each change.

import { open, rm, stat, type FileHandle } from 'node:fs/promises';
import type { FileLock } from '../../../src/io/level/file-lock.js';
import { refusalError } from '../../output/failure.js';

/** Locks the file of tokens at `path`. Throws BUSY if another command is changing that file. */
export async function lockTokenFile(path: string): Promise<FileLock> {
  const lockPath = `${path}.lock`;
  const busyError = (advice = 'Nothing was changed. Try again.'): Error =>
    refusalError('BUSY', `another command is changing ${path}`, advice);
  // Undefined if the lock file already exists.
  const created = await open(lockPath, 'wx').catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'EEXIST') throw error;
    return undefined;
  });
  // Keep the lock file open, so that no later file can get its inode number, which `isStillAt`
  // compares.
  const file = created ?? (await open(lockPath, 'r').catch(() => undefined));
  // The operating system's lock. `held`: another command has it. `unavailable`: this system cannot
  // lock the file.
  let lock: FileLock | 'held' | 'unavailable' = 'unavailable';
  const release = async (): Promise<void> => {
    if (typeof lock === 'object') await lock.close();
    await file?.close();
  };
  try {
    if (file !== undefined) lock = await tryLock(lockPath);
    if (lock === 'held') throw busyError();
    // Without the operating system's lock, only the command that created the file may proceed.
    if (file === undefined || (lock === 'unavailable' && created === undefined))
      throw busyError(`Try again. If no such command is running, delete ${lockPath}.`);
    // Another command may have finished meanwhile, and deleted the file that was opened.
    if (!(await isStillAt(lockPath, file))) throw busyError();
  } catch (error) {
    await release();
    throw error;
  }
  return {
    async close() {
      try {
        await rm(lockPath, { force: true });
      } finally {
        await release();
      }
    },
  };
}

async function tryLock(path: string): Promise<FileLock | 'held' | 'unavailable'> {
  // Windows locks no file that is already open.
  if (process.platform === 'win32') return 'unavailable';
  try {
    const { tryLockFile } = await import('../../../src/io/level/file-lock.js');
    return (await tryLockFile(path)) ?? 'held';
  } catch {
    return 'unavailable';
  }
}

/** Whether `path` still names the open file, which may have been deleted or replaced. */
async function isStillAt(path: string, file: FileHandle): Promise<boolean> {
  const current = await stat(path, { bigint: true }).catch(() => undefined);
  return current?.ino === (await file.stat({ bigint: true })).ino;
}
