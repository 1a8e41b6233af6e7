import { randomInt } from 'node:crypto';
import { open, realpath, rename, rm, stat, type FileHandle } from 'node:fs/promises';
import { usageError } from './failure.js';

/**
 * The permissions of new files. Only the owner may read them, because they contain stored values.
 */
export const PRIVATE_FILE_MODE = 0o600;

/** Returns a name that no other writer uses. A process id would repeat in containers. */
export function createTempPath(path: string): string {
  return `${path}.${randomInt(2 ** 40)}.part`;
}

/**
 * A file that kvctl writes atomically, such as an export. It is written under a temporary name,
 * synced, and then renamed, so it appears either complete or not at all. It keeps the owner and
 * mode of the file that it replaces. A new file gets {@link PRIVATE_FILE_MODE}.
 *
 * Pipes and devices are written directly, because renaming would replace them with a regular file.
 */
export class OutputFile {
  private constructor(
    private readonly path: string,
    /** The file's path until it is committed. Undefined for pipes and devices. */
    private readonly tempPath: string | undefined,
    private readonly handle: FileHandle,
  ) {}

  /** Throws the system's error if the file cannot be created. */
  static async open(path: string): Promise<OutputFile> {
    // For a symbolic link, the file that it points to is replaced, and not the link.
    const targetPath = await realpath(path).catch(() => path);
    const existing = await stat(targetPath).catch(() => undefined);
    if (existing?.isDirectory() === true) throw usageError(`${path} is a directory, not a file`);
    const isRegularFile = existing === undefined || existing.isFile();
    const tempPath = isRegularFile ? createTempPath(targetPath) : undefined;
    const handle = await open(tempPath ?? targetPath, 'w', PRIVATE_FILE_MODE);
    if (tempPath !== undefined && existing !== undefined) {
      // Only root may change the owner. For other users, the new file belongs to the current user.
      await handle.chown(existing.uid, existing.gid).catch(() => undefined);
      await handle.chmod(existing.mode & 0o777);
    }
    return new OutputFile(targetPath, tempPath, handle);
  }

  /** Atomically creates or replaces the file at `path` with `text`. */
  static async replace(path: string, text: string): Promise<void> {
    const file = await OutputFile.open(path);
    try {
      await file.write(text);
      await file.commit();
    } catch (error) {
      await file.abandon();
      throw error;
    }
  }

  async write(text: string): Promise<void> {
    await this.handle.appendFile(text);
  }

  async commit(): Promise<void> {
    if (this.tempPath !== undefined) await this.handle.sync();
    await this.handle.close();
    if (this.tempPath !== undefined) await rename(this.tempPath, this.path);
  }

  /** Closes and deletes the temporary file, leaving any existing file unchanged. */
  async abandon(): Promise<void> {
    await this.handle.close().catch(() => undefined);
    if (this.tempPath !== undefined) await rm(this.tempPath, { force: true });
  }
}
