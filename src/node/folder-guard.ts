import { existsSync, readdirSync, readFileSync, statSync, type Stats } from 'node:fs';
import { join } from 'node:path';
import { StoreError, type StoreBatch, type StoreOpener } from '../io/ports/store.js';

/**
 * Detects that a running node's data folder was deleted, moved, replaced, or opened by a program
 * that bypassed its locks. LevelDB does not notice this. It keeps syncing to its open files, which
 * the next start will not find, so acknowledged writes would be lost.
 *
 * In all these cases, LevelDB's CURRENT file is replaced or missing. Each commit therefore checks
 * that file after its sync, which costs one system call per group of writes.
 */
export class FolderGuard {
  readonly #lockFile: string;
  readonly #currentFile: string;
  /**
   * The state of the LOCK and CURRENT files right after this node opened the store. All checks are
   * disabled while `#lockStats` is undefined, and the check of CURRENT while `#currentStats` is.
   */
  #lockStats: Stats | undefined;
  #currentStats: Stats | undefined;
  /** The path of the LevelDB manifest that CURRENT names. */
  #manifestFile = '';
  /** The path of the write-ahead log that was last found. */
  #logFile = '';

  constructor(private readonly folder: string) {
    this.#lockFile = join(folder, 'LOCK');
    this.#currentFile = join(folder, 'CURRENT');
  }

  /**
   * Records the files' state and enables the checks. Call it only once the store is open, because
   * until then a damaged store may legitimately be moved away.
   */
  recordFiles(): void {
    this.#lockStats = statSync(this.#lockFile);
    this.#recordCurrentFile();
  }

  /** Describes what happened to the folder. Undefined if it is intact. */
  get problem(): string | undefined {
    if (this.#lockStats === undefined) return undefined;
    if (!isSameFile(this.#lockStats, tryStat(this.#lockFile)))
      return `the data folder ${this.folder} was deleted, moved or replaced while the node ran`;
    if (!this.#isCurrentFileUnchanged)
      return `the data folder ${this.folder} was opened by another program while the node ran`;
    if (this.#hasLog()) return undefined;
    return `the .log file in ${this.folder}, which held the latest writes, was deleted while the node ran`;
  }

  /**
   * Wraps `opener` so that, while the folder has a {@link problem}, commits fail and no new store
   * is opened in its place.
   */
  guard(opener: StoreOpener): StoreOpener {
    const throwIfProblem = (): void => {
      const { problem } = this;
      if (problem !== undefined) throw new StoreError('failed', problem);
    };
    // The cheap check for each commit. It runs the full check only if CURRENT has changed.
    const throwIfCurrentChanged = (): void =>
      this.#isCurrentFileUnchanged ? undefined : throwIfProblem();
    return {
      ...opener,
      hasSpaceToOpen: async () => this.problem === undefined && opener.hasSpaceToOpen(),
      open: async () => {
        throwIfProblem();
        // Opening the store replaces CURRENT, so suspend its check, and record the new file
        // afterward.
        this.#currentStats = undefined;
        const store = await opener.open().finally(() => {
          if (this.#lockStats !== undefined) this.#recordCurrentFile();
        });
        const batch = store.batch.bind(store);
        store.batch = () => new CheckedBatch(batch(), throwIfCurrentChanged);
        return store;
      },
    };
  }

  #recordCurrentFile(): void {
    this.#currentStats = tryStat(this.#currentFile);
    try {
      this.#manifestFile = join(this.folder, readFileSync(this.#currentFile, 'latin1').trim());
    } catch {
      // Opening the store has failed too. The next attempt calls this again.
    }
  }

  /**
   * Whether CURRENT is still the recorded file. A new file can reuse a deleted file's inode, so a
   * changed modification time is suspicious. But `touch` and backup tools also change that time, so
   * it counts only if the manifest is gone too, which happens when the store is opened again.
   */
  get #isCurrentFileUnchanged(): boolean {
    if (this.#currentStats === undefined) return true;
    const now = tryStat(this.#currentFile);
    if (!isSameFile(this.#currentStats, now)) return false;
    return now?.mtimeMs === this.#currentStats.mtimeMs || existsSync(this.#manifestFile);
  }

  /**
   * Returns whether a write-ahead log exists. One always should, because LevelDB creates a new log
   * before it deletes the old one.
   */
  #hasLog(): boolean {
    if (existsSync(this.#logFile)) return true;
    try {
      const name = readdirSync(this.folder).find((each) => /^\d+\.log$/.test(each));
      if (name !== undefined) this.#logFile = join(this.folder, name);
      return name !== undefined;
    } catch {
      // Listing needs a file handle, and running out of handles does not mean that the log is lost.
      return true;
    }
  }
}

/** A batch whose commit fails if `check` throws after the write. */
class CheckedBatch implements StoreBatch {
  constructor(
    private readonly batch: StoreBatch,
    private readonly check: () => void,
  ) {}

  get length(): number {
    return this.batch.length;
  }

  put(key: Uint8Array, value: Uint8Array): this {
    this.batch.put(key, value);
    return this;
  }

  del(key: Uint8Array): this {
    this.batch.del(key);
    return this;
  }

  commit(options: { readonly sync: boolean }): Promise<void> {
    return this.batch.commit(options).then(this.check);
  }

  discard(): Promise<void> {
    return this.batch.discard();
  }
}

function isSameFile(file: Stats, other: Stats | undefined): boolean {
  return file.ino === other?.ino && file.dev === other.dev;
}

function tryStat(path: string): Stats | undefined {
  try {
    return statSync(path);
  } catch {
    return undefined;
  }
}
