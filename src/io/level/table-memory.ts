import { readdir } from 'node:fs/promises';
import { join } from 'node:path';
import { filterTables } from './files/level-files.js';
import { measureOpenTable } from './files/level-table.js';
import type { ReadScheduler } from './reads/read-scheduler.js';

/** LevelDB's table cache has 16 shards of 62 tables. It closes those that do not fit. */
const MAX_OPEN_TABLES = 992;

/**
 * Measures the memory of LevelDB's open tables, each of which holds its block index and its Bloom
 * filter. A table stays open until its file is deleted, so this includes the tables that a
 * compaction has replaced, but that an open `StoreView` still reads.
 */
export class TableMemory {
  bytes = 0;
  /** By file name. A finished table never changes. */
  #bytesByTable = new Map<string, number>();
  #measuring: Promise<void> | undefined;

  constructor(
    private readonly folder: string,
    private readonly scheduler: ReadScheduler,
  ) {}

  /** Updates `bytes`, reading only new tables. Never rejects. */
  measure(): Promise<void> {
    this.#measuring ??= this.#measure()
      // If the disk is failing, the next write reports the error.
      .catch(() => {})
      .finally(() => (this.#measuring = undefined));
    return this.#measuring;
  }

  async stop(): Promise<void> {
    await this.#measuring;
  }

  async #measure(): Promise<void> {
    const bytesByTable = new Map<string, number>();
    const newNames: string[] = [];
    for (const { name } of filterTables(await readdir(this.folder))) {
      const bytes = this.#bytesByTable.get(name);
      if (bytes === undefined) newNames.push(name);
      else bytesByTable.set(name, bytes);
    }
    // The scheduler keeps these reads from taking the thread that a commit needs.
    await this.scheduler.runMany(newNames.length, async (index) => {
      const name = newNames[index] as string;
      // A table may be unfinished, or deleted by now.
      const bytes = await measureOpenTable(join(this.folder, name)).catch(() => undefined);
      if (bytes !== undefined) bytesByTable.set(name, bytes);
    });
    this.#bytesByTable = bytesByTable;
    // Which tables LevelDB keeps open is unknown, so assume the largest.
    const largest = [...bytesByTable.values()].sort((a, b) => b - a).slice(0, MAX_OPEN_TABLES);
    this.bytes = largest.reduce((sum, bytes) => sum + bytes, 0);
  }
}
