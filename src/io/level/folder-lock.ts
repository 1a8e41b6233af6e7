// An exclusive lock on a data folder. A node takes it before it touches any file of its store, in
// addition to the lock that LevelDB takes when it opens the store.

import { once } from 'node:events';
import { mkdir, open, rename, stat } from 'node:fs/promises';
import { createServer } from 'node:net';
import { dirname, join, resolve } from 'node:path';
import { StoreError } from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { openExclusively } from './file-lock.js';
import { readFileSize } from './files/level-files.js';
import { LevelDB } from './level-database.js';
import { withStoreErrors, toStoreError } from './level-error.js';

/** The error codes which mean that someone else holds the lock. */
const LOCK_HELD_CODES = new Set(['EADDRINUSE', 'EAGAIN', 'EBUSY']);
/**
 * Socket names are padded to this length, because Node.js releases pad shorter names differently.
 */
const SOCKET_NAME_LENGTH = 107;

export interface FolderLock {
  /**
   * Rejects if another process holds LevelDB's own lock, which is the only lock that excludes
   * earlier releases of Quorate, and nodes in other containers. Call this before changing the
   * store's files, and only while this process has the store closed.
   */
  check(): Promise<void>;
  release(): Promise<void>;
}

/**
 * Creates a data folder if it is missing, and locks it. Rejects with a StoreError, whose reason is
 * `locked` if another node is using the folder.
 *
 * LevelDB's own lock is not enough:
 *
 * - It belongs to the process, so it does not stop a second open in the same process that spells
 *   the path differently.
 * - It is released when a second open in the same process fails.
 * - It is taken too late to protect the changes that we make to the files before LevelDB opens
 *   them.
 */
export async function lockFolder(folder: string): Promise<FolderLock> {
  await withStoreErrors(`cannot create ${folder}`, () => createFolder(resolve(folder)), folder);
  const lock = await withStoreErrors(`cannot lock ${folder}`, () =>
    (process.platform === 'linux' ? lockByInode : lockByFile)(folder).catch((cause: unknown) => {
      if (!LOCK_HELD_CODES.has((cause as NodeJS.ErrnoException).code ?? '')) throw cause;
      throw new StoreError('locked', `${folder} is in use, in this or another process`, { cause });
    }),
  );
  const check = (): Promise<void> => checkLevelLock(folder);
  try {
    await check();
    return { ...lock, check };
  } catch (error) {
    await lock.release();
    throw error;
  }
}

/**
 * Returns the `locked` error that opening would throw if a node is using the folder. Changes no
 * data.
 */
export async function findLockError(folder: string): Promise<StoreError | undefined> {
  if ((await readFileSize(join(folder, 'LOCK'))) === undefined) return undefined;
  try {
    await (await lockFolder(folder)).release();
    return undefined;
  } catch (error) {
    return error instanceof StoreError && error.reason === 'locked' ? error : undefined;
  }
}

/**
 * Locks a folder on Linux, where Node.js cannot lock files. It listens on an abstract socket named
 * after the folder's inode. Like a lock, such a socket has one owner, and is released when its
 * process or thread ends. The folder is kept open, so that its inode cannot be reused.
 */
async function lockByInode(folder: string): Promise<Pick<FolderLock, 'release'>> {
  const handle = await open(folder, 'r');
  const server = createServer((socket) => socket.destroy()).unref();
  try {
    const { dev, ino } = await stat(folder, { bigint: true });
    // The leading zero byte makes the socket abstract: it has a name, but no file.
    const path = `\0quorate-folder-${dev}-${ino}`.padEnd(SOCKET_NAME_LENGTH, '-');
    await once(server.listen({ path, exclusive: true }), 'listening');
  } catch (error) {
    await handle.close();
    throw error;
  }
  return {
    async release() {
      server.close();
      await handle.close();
    },
  };
}

/** Locks a folder on systems other than Linux, by opening a file in it with an exclusive lock. */
async function lockByFile(folder: string): Promise<Pick<FolderLock, 'release'>> {
  // Some network file systems do not support this lock. There, only LevelDB's own lock applies.
  const handle = await openExclusively(join(folder, 'in-use')).catch(
    (error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOTSUP') return undefined;
      throw error;
    },
  );
  return { release: async () => handle?.close() };
}

/** Rejects if another process holds LevelDB's own lock. */
async function checkLevelLock(folder: string): Promise<void> {
  if ((await readFileSize(join(folder, 'LOCK'))) === undefined) return;
  // LevelDB takes its lock first. These options then make the open fail, whether or not a store
  // exists.
  const probe = new LevelDB(folder, { createIfMissing: false, errorIfExists: true });
  const error = toStoreError(
    await probe.open().catch((cause: unknown) => cause),
    `cannot open ${folder}`,
  );
  // The attempt renamed LevelDB's diagnostic file LOG to LOG.old, and started a new one. Undo that,
  // to keep the diagnostics of the last run.
  await rename(join(folder, 'LOG.old'), join(folder, 'LOG')).catch(() => {});
  if (error.reason === 'locked') throw error;
}

/**
 * Creates a folder and its parents, trying each at most twice. The recursive mkdir of Node.js,
 * which LevelDB's binding uses, never returns if the file system reports a folder as missing but
 * refuses to create it, as /proc does.
 */
async function createFolder(folder: string): Promise<void> {
  try {
    await createAndSync(folder);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    // Another node that starts at the same time may create the parent too.
    await createFolder(dirname(folder));
    await createAndSync(folder);
  }
}

/**
 * Creates one folder and syncs its parent, so that it survives a power failure. The sync is needed
 * even if someone else created the folder.
 */
async function createAndSync(folder: string): Promise<void> {
  try {
    await mkdir(folder);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  }
  // The sync may fail, because the parent may belong to another user or be on a read-only disk.
  await syncFolder(dirname(folder)).catch(() => {});
}
