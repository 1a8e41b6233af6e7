import { open, readdir, type FileHandle } from 'node:fs/promises';
import { join } from 'node:path';
import { filterLogs, filterTables } from './files/level-files.js';

/**
 * LevelDB keeps its tables open, with up to this fraction of the process's file handles. This class
 * uses only what LevelDB leaves of that fraction.
 */
const HANDLE_FRACTION = 1 / 5;

/**
 * Keeps a store's tables and logs open until LevelDB has deleted them. LevelDB deletes files under
 * the lock that every read and write needs, and freeing a large file takes tens of milliseconds.
 * Deleting an open file only removes its name. Its space is freed when this class closes it,
 * without that lock.
 */
export class FileHolder {
  readonly #files = new Map<string, FileHandle>();
  #updating: Promise<void> | undefined;

  constructor(private readonly folder: string) {}

  /**
   * Frees the deleted files, and holds as many of the newest ones as the process's `handleLimit`
   * allows. Never rejects.
   */
  update(handleLimit: number): Promise<void> {
    this.#updating ??= this.#update(handleLimit).finally(() => (this.#updating = undefined));
    return this.#updating;
  }

  async close(): Promise<void> {
    await this.#updating;
    await this.update(/* handleLimit */ 0);
  }

  async #update(handleLimit: number): Promise<void> {
    const names = handleLimit === 0 ? [] : await readdir(this.folder).catch(() => []);
    const newestFirst = [...filterTables(names), ...filterLogs(names)].toReversed();
    // Assume that LevelDB itself has one handle for each file.
    const spareHandles = Math.max(HANDLE_FRACTION * handleLimit - newestFirst.length, 0);
    const wanted = new Set(newestFirst.slice(0, spareHandles).map(({ name }) => name));
    // Close the files that are no longer wanted. Afterward, `wanted` has only those not yet held.
    for (const [name, file] of this.#files) {
      if (wanted.delete(name)) continue;
      this.#files.delete(name);
      await file.close().catch(() => {});
    }
    for (const name of wanted) {
      // A file that cannot be held is only slower to delete.
      const file = await open(join(this.folder, name)).catch(() => undefined);
      if (file) this.#files.set(name, file);
    }
  }
}
