import { once } from 'node:events';
import { constants } from 'node:fs';
import { mkdir, open, rename, stat, type FileHandle } from 'node:fs/promises';
import { createServer } from 'node:net';
import { dirname, join, resolve } from 'node:path';
import { StoreError } from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { sizeOf } from './level-files.js';
import { LevelDB } from './level-database.js';
import { attempt, storeErrorOf } from './level-error.js';

/** The flag of `open` that locks a file against all other openers: on Windows, and on the BSDs. */
const O_EXLOCK = process.platform === 'win32' ? 0x1000_0000 : 0x20 | constants.O_NONBLOCK;
const IS_TAKEN = new Set(['EADDRINUSE', 'EAGAIN', 'EBUSY']);
/** Releases of Node.js differ in how they pad a shorter name. */
const SOCKET_NAME_LENGTH = 107;

export interface FolderLock {
  /**
   * Earlier releases, and nodes in other containers, hold only LevelDB's lock. Rejects if one of them
   * has the store open. Call this before its files are changed, and only while it is closed here.
   */
  check(): Promise<void>;
  release(): Promise<void>;
}

/**
 * Creates a data folder if it is missing, and takes it for one node. Rejects with a StoreError,
 * whose reason is `locked` if another node has the folder.
 *
 * LevelDB's own lock is not enough. It belongs to the process, so it does not keep out a second
 * opener there who spells the path otherwise. It is even given up when such an opener fails. And it
 * comes too late for what is done to the files before LevelDB opens them.
 */
export async function lockFolder(folder: string): Promise<FolderLock> {
  await attempt(`cannot create ${folder}`, () => createFolder(resolve(folder)));
  const lock = await attempt(`cannot lock ${folder}`, () =>
    (process.platform === 'linux' ? lockByInode : lockByFile)(folder).catch((cause: unknown) => {
      if (!IS_TAKEN.has((cause as NodeJS.ErrnoException).code ?? '')) throw cause;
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

/** The error that opening would give, if a node has the folder. Changes no data. */
export async function lockedError(folder: string): Promise<StoreError | undefined> {
  if ((await sizeOf(join(folder, 'LOCK'))) === undefined) return undefined;
  try {
    await (await lockFolder(folder)).release();
    return undefined;
  } catch (error) {
    return error instanceof StoreError && error.reason === 'locked' ? error : undefined;
  }
}

/**
 * Node.js cannot lock a file on Linux. But an abstract socket has one owner too, and ends with its
 * process or thread. The folder stays open, so that no other can get its inode.
 */
async function lockByInode(folder: string): Promise<Pick<FolderLock, 'release'>> {
  const handle = await open(folder, 'r');
  const server = createServer((socket) => socket.destroy()).unref();
  try {
    const { dev, ino } = await stat(folder, { bigint: true });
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

async function lockByFile(folder: string): Promise<Pick<FolderLock, 'release'>> {
  const flags = constants.O_RDONLY | constants.O_CREAT | O_EXLOCK;
  // Some network file systems have no such lock. LevelDB's own is left there.
  const handle: FileHandle | undefined = await open(join(folder, 'in-use'), flags).catch(
    (error: NodeJS.ErrnoException) => {
      if (error.code === 'ENOTSUP') return undefined;
      throw error;
    },
  );
  return { release: async () => handle?.close() };
}

async function checkLevelLock(folder: string): Promise<void> {
  if ((await sizeOf(join(folder, 'LOCK'))) === undefined) return;
  // LevelDB takes its lock first. Then these options make it fail, with or without a store.
  const probe = new LevelDB(folder, { createIfMissing: false, errorIfExists: true });
  const error = storeErrorOf(
    await probe.open().catch((cause: unknown) => cause),
    `cannot open ${folder}`,
  );
  // The attempt has begun a new text file LOG. Keep that of the last run.
  await rename(join(folder, 'LOG.old'), join(folder, 'LOG')).catch(() => {});
  if (error.reason === 'locked') throw error;
}

/**
 * Creates a folder and its parents, and tries each at most twice. The recursive mkdir of Node.js,
 * which LevelDB's binding uses, never returns if the file system reports a folder as missing but
 * refuses to create it. /proc does that.
 */
async function createFolder(folder: string): Promise<void> {
  try {
    await createOne(folder);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ENOENT') throw error;
    // Another node that starts at the same time may create the parent too.
    await createFolder(dirname(folder));
    await createOne(folder);
  }
}

/** Whoever has made the folder, its name survives a power failure only if its parent is synced. */
async function createOne(folder: string): Promise<void> {
  try {
    await mkdir(folder);
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'EEXIST') throw error;
  }
  // The parent may belong to another user, or lie on a disk that is read-only.
  await syncFolder(dirname(folder)).catch(() => {});
}
