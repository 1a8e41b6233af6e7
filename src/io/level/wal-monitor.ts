import { statSync } from 'node:fs';
import { join } from 'node:path';
import { StoreError } from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { formatFileName, findNewestLog } from './files/level-files.js';

/**
 * Makes each new write-ahead log (WAL) of LevelDB durable. LevelDB creates a log without syncing
 * the folder, so a power failure could lose the file, along with all writes that were synced to it.
 * The store therefore calls this after each write, and the first write to a new log also syncs the
 * folder.
 *
 * If the known log has not grown, the write went to a new log. The same check detects a deleted
 * log, which happens when someone mistakes the `.log` file for diagnostic output.
 */
export class WalMonitor {
  /**
   * The file number, path and last seen size of the known log. Before the first write, no log is
   * known, and the size of the empty path reads as 0.
   */
  #logNumber = 0;
  #logPath = '';
  #logBytes = 0;

  constructor(private readonly folder: string) {}

  /** The path of the log that took the last write. */
  get logPath(): string {
    return this.#logPath;
  }

  /**
   * Call this after each nonempty write. If it returns a promise, the write is durable only once
   * that resolves.
   */
  afterWrite(): Promise<void> | undefined {
    const before = this.#logBytes;
    this.#logBytes = this.#readSize();
    return this.#logBytes > before ? undefined : this.#switchToNewestLog();
  }

  async #switchToNewestLog(): Promise<void> {
    const number = await findNewestLog(this.folder);
    // Log numbers only increase, and 0 means that the folder has no log.
    if (number === 0 || number < this.#logNumber)
      throw new StoreError('failed', `the .log file in ${this.folder} has been deleted`);
    await syncFolder(this.folder);
    this.#logNumber = number;
    this.#logPath = join(this.folder, formatFileName(number, 'log'));
    this.#logBytes = this.#readSize();
  }

  #readSize(): number {
    return statSync(this.#logPath, { throwIfNoEntry: false })?.size ?? 0;
  }
}
