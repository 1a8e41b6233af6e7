// Lets one backup at a time change a folder. A second one would take the unfinished file of the
// first for the remains of a crash, or remove the chain that the first builds on.

import { open, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { messageOf } from '../../../src/core/errors.js';
import type { FileLock } from '../../../src/io/level/file-lock.js';
import { refusalError } from '../../output/failure.js';
import { note } from '../../output/output.js';

/** It is never deleted, because two backups could then lock different files of this name. */
const LOCK_FILE_NAME = '.lock';

/** Throws LOCKED if a backup is using the folder. Only warns if the folder cannot be locked at all. */
export async function lockBackupFolder(folder: string): Promise<AsyncDisposable | undefined> {
  const path = join(folder, LOCK_FILE_NAME);
  // It usually exists. After any other failure, locking says what is wrong.
  await createLockFile(folder, path).catch(() => {});
  let lock: FileLock | undefined;
  try {
    const { tryLockFile } = await import('../../../src/io/level/file-lock.js');
    lock = await tryLockFile(path);
  } catch (error) {
    note(
      `warning: ${messageOf(error)}. Continuing without a lock: make sure that no other backup uses ${folder} now`,
    );
    return undefined;
  }
  if (lock !== undefined) return { [Symbol.asyncDispose]: () => lock.close() };
  throw refusalError(
    'LOCKED',
    `another backup into ${folder} is already running`,
    'Nothing was changed. Wait until it has ended, or stop it. Give each backup job its own folder.',
  );
}

/** Whoever may write to the folder may lock the file, even if root made the first backup. */
async function createLockFile(folder: string, path: string): Promise<void> {
  const { uid, gid, mode } = await stat(folder);
  const writers = mode & 0o222;
  await using file = await open(path, 'wx');
  await file.chmod(writers | (writers << 1));
  await file.chown(uid, gid).catch(() => file.chown(-1, gid));
}
