import { existsSync, readdirSync, readFileSync, statSync, type Stats } from 'node:fs';
import { join } from 'node:path';
import { StoreError, type StoreBatch, type StoreOpener } from '../io/ports/store.js';

/**
 * Notices that the data folder of a running node was deleted, moved, replaced, or opened by a program
 * that got past its locks. LevelDB does not: it goes on syncing to its open files, which the next
 * start will not find.
 *
 * All of these leave another file under the name CURRENT, or none. Each commit looks at it after the
 * sync, which costs one system call for a group of writes.
 */
export class FolderGuard {
  readonly #lockFile: string;
  readonly #currentFile: string;
  /** The files as this node's last opening has left them. */
  #lock: Stats | undefined;
  #current: Stats | undefined;
  #manifestFile = '';
  #logFile = '';

  constructor(private readonly folder: string) {
    this.#lockFile = join(folder, 'LOCK');
    this.#currentFile = join(folder, 'CURRENT');
  }

  /** Call this once the store is open. Until then, a damaged one may be set aside. */
  pin(): void {
    this.#lock = statSync(this.#lockFile);
    this.#pinCurrent();
  }

  /** Undefined while the folder is in its place. */
  get problem(): string | undefined {
    if (this.#lock === undefined) return undefined;
    if (!isSameFile(this.#lock, statOf(this.#lockFile)))
      return `the data folder ${this.folder} was deleted, moved or replaced while the node ran`;
    if (!this.#isCurrent)
      return `the data folder ${this.folder} was opened by another program while the node ran`;
    if (this.#hasLog()) return undefined;
    return `the .log file in ${this.folder}, which held the latest writes, was deleted while the node ran`;
  }

  /** While the folder is gone, commits fail, and no other store is opened in its place. */
  guard(opener: StoreOpener): StoreOpener {
    const check = (): void => {
      const { problem } = this;
      if (problem !== undefined) throw new StoreError('failed', problem);
    };
    const checkCurrent = (): void => (this.#isCurrent ? undefined : check());
    const checked = (batch: StoreBatch): StoreBatch => {
      const commit = batch.commit.bind(batch);
      batch.commit = (options) => commit(options).then(checkCurrent);
      return batch;
    };
    return {
      ...opener,
      hasRoom: async () => this.problem === undefined && opener.hasRoom(),
      open: async () => {
        check();
        this.#current = undefined;
        const store = await opener.open().finally(() => {
          if (this.#lock !== undefined) this.#pinCurrent();
        });
        const batch = store.batch.bind(store);
        store.batch = () => checked(batch());
        return store;
      },
    };
  }

  #pinCurrent(): void {
    this.#current = statOf(this.#currentFile);
    try {
      this.#manifestFile = join(this.folder, readFileSync(this.#currentFile, 'latin1').trim());
    } catch {
      // The opening has failed too. The next one comes here again.
    }
  }

  /**
   * A new file may get the inode of one that was removed, so another time is suspect. But `touch` and
   * backup tools set times too. Only an opening also deletes the manifest.
   */
  get #isCurrent(): boolean {
    if (this.#current === undefined) return true;
    const now = statOf(this.#currentFile);
    if (!isSameFile(this.#current, now)) return false;
    return now?.mtimeMs === this.#current.mtimeMs || existsSync(this.#manifestFile);
  }

  /** LevelDB begins a new log before it deletes the old one. */
  #hasLog(): boolean {
    if (existsSync(this.#logFile)) return true;
    try {
      const name = readdirSync(this.folder).find((each) => /^\d+\.log$/.test(each));
      if (name !== undefined) this.#logFile = join(this.folder, name);
      return name !== undefined;
    } catch {
      // Listing needs a file handle, and a node that has none left has lost nothing.
      return true;
    }
  }
}

function isSameFile(file: Stats, other: Stats | undefined): boolean {
  return file.ino === other?.ino && file.dev === other.dev;
}

function statOf(path: string): Stats | undefined {
  try {
    return statSync(path);
  } catch {
    return undefined;
  }
}
