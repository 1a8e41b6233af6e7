// Lets one backup at a time change a folder. A second backup would mistake the unfinished file of
// the first for the remains of a crash, or could remove the chain that the first builds on.

import { stat } from 'node:fs/promises';
import { join } from 'node:path';
import { messageOf } from '../../../src/core/errors.js';
import type { FileLock } from '../../../src/io/level/file-lock.js';
import { refusalError } from '../../output/failure.js';
import { note } from '../../output/output.js';
import { withFile } from '../../../src/io/sync-folder.js';

/**
 * The lock file is never deleted. If it were, one backup could hold a lock on the deleted file
 * while another locks a new file of the same name.
 */
const LOCK_FILE_NAME = '.lock';

/**
 * Locks the folder until the result is disposed. Throws LOCKED if another backup holds the lock. If
 * the folder cannot be locked at all, prints a warning and returns undefined.
 */
export async function lockBackupFolder(folder: string): Promise<AsyncDisposable | undefined> {
  const path = join(folder, LOCK_FILE_NAME);
  // Creating the file usually fails because it exists. Any other problem shows up again when the
  // file is locked, and is reported then.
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

/**
 * Creates the lock file with the folder's owner and group. Every user who may write to the folder
 * can then lock the file, even if root made the first backup.
 */
async function createLockFile(folder: string, path: string): Promise<void> {
  const { uid, gid, mode } = await stat(folder);
  const writeBits = mode & 0o222;
  await withFile(path, 'wx', async (file) => {
    // Whoever may write to the folder may write and read the file. Each read bit is one position to
    // the left of its write bit.
    await file.chmod(writeBits | (writeBits << 1));
    // Only root may change the owner. Otherwise change just the group: -1 keeps the owner.
    await file.chown(uid, gid).catch(() => file.chown(-1, gid));
  });
}
