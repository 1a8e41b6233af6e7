import { randomInt } from 'node:crypto';
import {
  closeSync,
  fsyncSync,
  lstatSync,
  openSync,
  readlinkSync,
  realpathSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
  type Stats,
} from 'node:fs';
import { open, rename, rm, type FileHandle } from 'node:fs/promises';
import { dirname, isAbsolute } from 'node:path';
import { syncFile } from '../../src/io/sync-folder.js';
import { refusalError, usageError } from './failure.js';
import { copyAcl, hasAcl } from './file-acl.js';
import { copyPermissions, losesReaders, type Permissions } from './file-permissions.js';
import { note } from './output.js';

/**
 * The permissions of new files. Only the owner may read them, because they contain stored values.
 */
export const PRIVATE_FILE_MODE = 0o600;

const TEMP_NAME_CHOICES = 2 ** 40;
const GROUP_BITS = 0o070;

/** Returns a name that no other writer uses. A process id would repeat in containers. */
function createTempPath(path: string): string {
  return `${path}.${randomInt(TEMP_NAME_CHOICES)}.part`;
}

interface ReplaceOptions {
  /** Called instead of failing if a reader of the old file may lose access. */
  readonly onLostReaders?: () => void;
  /**
   * Marks a file that is saved often, and that only kvctl reads. Its ACL is not copied, and it is
   * replaced even if other users may lose access.
   */
  readonly isCheckpoint?: boolean;
  /**
   * The permissions for a file that does not exist yet. They apply as far as this user may set
   * them.
   */
  readonly initialPermissions?: Permissions | undefined;
}

/**
 * A file that kvctl writes atomically, such as an export. It is written under a temporary name,
 * synced, and then renamed, so it appears either complete or not at all. It keeps the owner,
 * group, mode and ACL of the file that it replaces, because they decide which services can read it.
 * By default, a new file gets {@link PRIVATE_FILE_MODE}.
 *
 * Pipes and devices are written directly, because renaming would replace them with a regular file.
 */
export class OutputFile {
  private constructor(
    private readonly path: string,
    /** The file's path until it is committed. Undefined for pipes and devices. */
    private readonly tempPath: string | undefined,
    private readonly handle: FileHandle,
    /** Whether the file to replace has other hard links. */
    private readonly hasOtherLinks: boolean,
  ) {}

  /**
   * Throws if the file cannot be created, or if a reader of the one that it replaces may lose
   * access because this user cannot keep its owner, group or ACL.
   */
  static async open(path: string, options: ReplaceOptions = {}): Promise<OutputFile> {
    const { targetPath, tempPath, replaced } = planReplacement(path);
    const handle = await open(tempPath ?? targetPath, 'w', PRIVATE_FILE_MODE);
    const file = new OutputFile(targetPath, tempPath, handle, (replaced?.nlink ?? 1) > 1);
    try {
      if (replaced === undefined || options.isCheckpoint) {
        const wanted = replaced ?? options.initialPermissions;
        if (tempPath !== undefined && wanted !== undefined) copyPermissions(wanted, handle.fd);
        return file;
      }
      const lost = copyAccess(targetPath, replaced, handle.fd);
      if (lost === undefined) return file;
      if (options.onLostReaders === undefined)
        throw refusalError(
          'EPERM',
          `cannot replace ${path}, because this user cannot give the new file its ${lost}, so a reader may lose access`,
          `Nothing was changed. Run the command as root, or as that owner with that group.${lost === 'ACL' ? ' Copying an ACL also needs GNU cp.' : ''}`,
        );
      options.onLostReaders();
      return file;
    } catch (error) {
      await file.abandon();
      throw error;
    }
  }

  /** Throws what `open` would, so that a command can check all its files before it changes one. */
  static async check(path: string): Promise<void> {
    await (await OutputFile.open(path)).abandon();
  }

  /** Atomically creates or replaces the file at `path` with `text`. */
  static async replace(path: string, text: string, options?: ReplaceOptions): Promise<void> {
    const file = await OutputFile.open(path, options);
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
    if (this.tempPath !== undefined) await syncFile(this.handle);
    await this.handle.close();
    if (this.tempPath !== undefined) await rename(this.tempPath, this.path);
    // This is only a warning. Some backup tools create hard links, and an error would then stop
    // every renewal of certificates.
    if (this.hasOtherLinks)
      note(
        `warning: ${this.path} had other hard links, which keep the old contents. If a program reads one of them, replace it with a copy or a symbolic link.`,
      );
  }

  /** Closes and deletes the temporary file, leaving any existing file unchanged. */
  async abandon(): Promise<void> {
    await this.handle.close().catch(() => undefined);
    if (this.tempPath !== undefined) await rm(this.tempPath, { force: true });
  }
}

/**
 * A synchronous {@link OutputFile.replace} with `isCheckpoint`. It syncs the file to disk only if
 * `flush` is set.
 */
export function replaceCheckpointSync(path: string, text: string, { flush = false } = {}): void {
  const { targetPath, tempPath, replaced } = planReplacement(path);
  if (tempPath === undefined) return writeFileSync(targetPath, text);
  const descriptor = openSync(tempPath, 'w');
  try {
    try {
      if (replaced) copyPermissions(replaced, descriptor);
      writeFileSync(descriptor, text);
      if (flush) fsyncSync(descriptor);
    } finally {
      closeSync(descriptor);
    }
    renameSync(tempPath, targetPath);
  } finally {
    rmSync(tempPath, { force: true });
  }
}

/** Deletes a regular file, if there is one. A symbolic link to it stays. */
export function removeCheckpointSync(path: string): void {
  if (statSync(path, { throwIfNoEntry: false })?.isFile()) rmSync(followLinks(path));
}

/** Returns the file that a write to `path` would change or create. */
export function followLinks(path: string): string {
  // This throws for a loop of links, and for a link that the system forbids to follow.
  if (statSync(path, { throwIfNoEntry: false })) return realpathSync.native(path);
  if (lstatSync(path, { throwIfNoEntry: false })?.isSymbolicLink() !== true) return path;
  const target = readlinkSync(path);
  // `join` would drop a `..` together with the link before it.
  return followLinks(isAbsolute(target) ? target : `${dirname(path)}/${target}`);
}

/**
 * Gives the open file the owner, group, mode and ACL of the file at `path`. If a reader may lose
 * access, returns the name of what could not be copied, for an error message.
 */
function copyAccess(path: string, original: Stats, descriptor: number): string | undefined {
  const { uid, gid, mode } = original;
  // In a file with an ACL, the group bits are a mask: the most that any entry of the ACL grants.
  // Without the ACL, the whole group would get those rights. So the file stays private until the
  // ACL is copied.
  const needsAcl = (mode & GROUP_BITS) !== 0 && hasAcl(path, descriptor);
  const copied = copyPermissions(
    needsAcl ? { uid, gid, mode: PRIVATE_FILE_MODE } : original,
    descriptor,
  );
  if (needsAcl && !(copied.gid === gid && copyAcl(path, descriptor))) return 'ACL';
  return losesReaders(original, needsAcl ? { ...copied, mode } : copied)
    ? `owner and group (${uid}:${gid})`
    : undefined;
}

/**
 * Returns the file that `path` leads to, the temporary file to write first, and the status of the
 * file to replace, if it exists. Pipes and devices get no temporary file.
 */
function planReplacement(path: string): {
  targetPath: string;
  tempPath?: string;
  replaced?: Stats | undefined;
} {
  const existing = statSync(path, { throwIfNoEntry: false });
  if (existing?.isDirectory()) throw usageError(`${path} is a directory, not a file`);
  if (existing && !existing.isFile()) return { targetPath: path };
  const targetPath = followLinks(path);
  return { targetPath, tempPath: createTempPath(targetPath), replaced: existing };
}
