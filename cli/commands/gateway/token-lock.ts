// Lets one command at a time change a file of tokens.

import { open, rm, stat, type FileHandle } from 'node:fs/promises';
import type { FileLock } from '../../../src/io/level/file-lock.js';
import { refusalError } from '../../output/failure.js';

/**
 * Throws BUSY if another command is changing the file. The lock is the operating system's, on
 * `PATH.lock`, so a crashed command blocks nobody. That file exists only during a change, because its
 * existence is the lock for releases before 0.11.0, and wherever it cannot be locked.
 */
export async function lockTokenFile(path: string): Promise<FileLock> {
  const lockPath = `${path}.lock`;
  const busyError = (advice = 'Nothing was changed. Try again.'): Error =>
    refusalError('BUSY', `another command is changing ${path}`, advice);
  const created = await open(lockPath, 'wx').catch((error: NodeJS.ErrnoException) => {
    if (error.code !== 'EEXIST') throw error;
    return undefined;
  });
  // While it is open, no later file can get its inode number.
  const file = created ?? (await open(lockPath, 'r').catch(() => undefined));
  let lock: FileLock | 'held' | 'unavailable' = 'unavailable';
  const release = async (): Promise<void> => {
    if (typeof lock === 'object') await lock.close();
    await file?.close();
  };
  try {
    if (file !== undefined) lock = await tryLock(lockPath);
    if (lock === 'held') throw busyError();
    if (file === undefined || (lock === 'unavailable' && created === undefined))
      throw busyError(`Try again. If no such command is running, delete ${lockPath}.`);
    // Another command may have finished meanwhile, and deleted the file that was opened.
    if (!(await isAt(lockPath, file))) throw busyError();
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

async function isAt(path: string, file: FileHandle): Promise<boolean> {
  const current = await stat(path, { bigint: true }).catch(() => undefined);
  return current?.ino === (await file.stat({ bigint: true })).ino;
}
