import { statSync } from 'node:fs';
import { join } from 'node:path';
import { StoreError } from '../ports/store.js';
import { syncFolder } from '../sync-folder.js';
import { fileName, newestLog } from './level-files.js';

/**
 * LevelDB begins a new log without syncing the folder. After a power failure the log may then be
 * missing, with all that was synced to it. So the first write to a log also syncs the folder.
 *
 * A write has gone to a new log if the known one has not grown. The same look shows a log that was
 * deleted: people take it for a log file.
 */
export class LogWatch {
  #number = 0;
  #path = '';
  #bytes = 0;

  constructor(private readonly folder: string) {}

  /** Call this after each write that is not empty. The write is safe once the promise, if any, resolves. */
  afterWrite(): Promise<void> | undefined {
    const before = this.#bytes;
    this.#bytes = this.#size();
    return this.#bytes > before ? undefined : this.#follow();
  }

  async #follow(): Promise<void> {
    const number = await newestLog(this.folder);
    if (number < Math.max(this.#number, 1))
      throw new StoreError('failed', `the .log file in ${this.folder} has been deleted`);
    await syncFolder(this.folder);
    this.#number = number;
    this.#path = join(this.folder, fileName(number, 'log'));
    this.#bytes = this.#size();
  }

  #size(): number {
    return statSync(this.#path, { throwIfNoEntry: false })?.size ?? 0;
  }
}
