// File system helpers for code that must make its changes to a data folder durable.

import { fsync } from 'node:fs';
import { open, type FileHandle } from 'node:fs/promises';
import { promisify } from 'node:util';

/** The error codes with which Windows and some network file systems refuse to sync a folder. */
const SYNC_UNSUPPORTED_CODES = new Set(['EPERM', 'EISDIR', 'EINVAL', 'ENOTSUP']);

/**
 * Calls fsync on a folder, if the system supports that. Until then, files that were created or
 * renamed in the folder may not survive a power failure.
 */
export async function syncFolder(folder: string): Promise<void> {
  try {
    await withFile(folder, 'r', syncFile);
  } catch (error) {
    if (!SYNC_UNSUPPORTED_CODES.has((error as NodeJS.ErrnoException).code ?? '')) throw error;
  }
}

/** Use this instead of `file.sync()`, which Yarn's Plug'n'Play does not implement. */
export function syncFile(file: FileHandle): Promise<void> {
  return promisify(fsync)(file.fd);
}

/**
 * Opens a file, passes it to `use`, and closes it afterward. Under Yarn's Plug'n'Play, a file handle
 * does not work with `await using`.
 */
export async function withFile<T>(
  path: string,
  flags: string,
  use: (file: FileHandle) => Promise<T>,
): Promise<T> {
  const file = await open(path, flags);
  try {
    return await use(file);
  } finally {
    await file.close();
  }
}
