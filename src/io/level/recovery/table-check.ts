import { rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { compareKeys } from '../../../core/scans/key-range.js';
import type { Log } from '../../ports/log.js';
import { StoreError } from '../../ports/store.js';
import { withStoreErrors } from '../level-error.js';
import {
  formatFileName,
  readFileSize,
  sumFileSizes,
  type NumberedFile,
} from '../files/level-files.js';
import { findBadBlocks } from '../files/level-table.js';
import { parseTables, parseTableSizes, type LevelTable } from '../files/table-listing.js';

// Verifies the checksums of LevelDB's tables at every start, because LevelDB would return damaged
// bytes as data, or crash on them.
//
// A small store is checked before it is opened. That would delay a large store too long, so it is
// checked while the node serves and loads its key index. If that check finds damage, or the process
// dies before it finishes, the next start checks the store before opening it.

/**
 * The largest store that is always checked before opening. Checking it takes about half a second.
 */
const SMALL_STORE_BYTES = 256 * 1024 * 1024;
/** A file with this name marks a store whose check has found damage or has not finished. */
const SUSPECT_MARKER_NAME = 'check-tables';
/** LevelDB's I/O errors name their file. */
const TABLE_IN_ERROR = /(\d+)\.ldb: /;

/**
 * Checks the tables of a closed store and returns true, or returns false if the check can be left
 * to run in the background. Rejects with a `corrupt` StoreError if a table is damaged.
 */
export async function checkBeforeOpening(
  folder: string,
  tables: readonly NumberedFile[],
  log: Log,
): Promise<boolean> {
  const bytes = await sumFileSizes(folder, tables);
  if (bytes > SMALL_STORE_BYTES) {
    if ((await readFileSize(join(folder, SUSPECT_MARKER_NAME))) === undefined) return false;
    log.info(
      { event: 'disk.checking', bytes },
      'checking all tables, because the last run found damage or may have crashed because of it; the node starts serving afterward',
    );
  }
  for (const { name } of tables) {
    const damage = await checkTable(folder, name);
    if (damage !== undefined) throw new StoreError('corrupt', damage);
  }
  await markSuspect(folder, false);
  return true;
}

export interface TableCheckerDeps {
  readonly folder: string;
  /** Returns LevelDB's listing of its tables. Throws if the store is closed. */
  readonly listing: () => string;
  /** A routine check awaits such a pause before each read, so that requests get the disk first. */
  readonly createPause: () => () => Promise<unknown>;
  readonly onDamage: (reason: string) => void;
}

/** Checks the tables of an open store. */
export class TableChecker {
  /** The tables that the check at startup has yet to read, with the lowest first key last. */
  #unchecked: LevelTable[] = [];
  /** The running checks by what they cover. Many reads may hit the same damage, and share one. */
  readonly #running = new Map<string, Promise<void>>();
  #isSuspect = false;
  #hasFoundDamage = false;
  #isStopped = false;

  constructor(private readonly deps: TableCheckerDeps) {}

  /** Leaves the check at startup to {@link checkNext}. */
  async deferStartupCheck(): Promise<void> {
    this.#unchecked = parseTables(this.deps.listing()).sort((a, b) =>
      compareKeys(b.first, a.first),
    );
    await markSuspect(this.deps.folder, true);
  }

  /** See `Store.checkNextFile`. */
  async checkNext(upTo?: Uint8Array): Promise<boolean> {
    const table = this.#unchecked.at(-1);
    if (table === undefined || (upTo && compareKeys(table.first, upTo) > 0)) return false;
    await this.#check(`table ${table.number}`, () => [table.number], this.deps.createPause());
    this.#unchecked = this.#unchecked.filter((other) => other !== table);
    if (this.#unchecked.length === 0) await markSuspect(this.deps.folder, this.#isSuspect);
    return true;
  }

  /** Checks the tables whose file number modulo `sliceCount` is `slice`. */
  checkSlice(slice: number, sliceCount: number): Promise<void> {
    const list = () => this.#listTables().filter((number) => number % sliceCount === slice);
    // A check of all tables follows a sign of damage or an operator's command, so it does not
    // pause.
    return this.#check(
      `${slice} of ${sliceCount}`,
      list,
      sliceCount > 1 ? this.deps.createPause() : undefined,
    );
  }

  /** Starts looking for the damage behind a failed read or compaction. */
  investigate({ reason, message }: StoreError): void {
    const named = Number(TABLE_IN_ERROR.exec(message)?.[1]);
    if (reason === 'corrupt') {
      // A failed compaction makes the replica reopen the store, which ends this check early.
      this.#isSuspect = true;
      this.checkSlice(0, 1).then(
        () => (this.#isSuspect = this.#hasFoundDamage),
        () => {},
      );
    } else if (reason === 'failed' && named > 0) {
      // The unfinished output of a compaction is not listed, and is no damage.
      const list = () => this.#listTables().filter((number) => number === named);
      this.#check(`table ${named}`, list).catch(() => {});
    }
  }

  /** Resolves when the running checks have finished their current tables. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#unchecked = [];
    await Promise.allSettled(this.#running.values());
    await markSuspect(this.deps.folder, this.#isSuspect);
  }

  #listTables(): number[] {
    return [...parseTableSizes(this.deps.listing()).keys()];
  }

  /** Rejects with a StoreError at the first damaged table. */
  #check(name: string, list: () => number[], pause?: () => Promise<unknown>): Promise<void> {
    const { folder, onDamage } = this.deps;
    const checking =
      this.#running.get(name) ??
      withStoreErrors('cannot check the tables', async () => {
        for (const number of list()) {
          if (this.#isStopped) throw new StoreError('failed', 'the store is closed');
          const damage = await checkTable(folder, formatFileName(number, 'ldb'), pause);
          if (damage === undefined) continue;
          this.#isSuspect = this.#hasFoundDamage = true;
          await markSuspect(folder, true);
          onDamage(damage);
          throw new StoreError('corrupt', damage);
        }
      }).finally(() => this.#running.delete(name));
    this.#running.set(name, checking);
    return checking;
  }
}

/**
 * Returns a description of the table's damage, or undefined if it is intact or no longer exists.
 */
async function checkTable(
  folder: string,
  name: string,
  pause?: () => Promise<unknown>,
): Promise<string | undefined> {
  try {
    const [bad] = await findBadBlocks(join(folder, name), pause);
    return bad && `table ${name}: ${bad.problem}`;
  } catch (error) {
    // A compaction has replaced the table.
    if ((error as NodeJS.ErrnoException).code === 'ENOENT') return undefined;
    throw error;
  }
}

/** Sets whether the next start must check all tables before opening. Write errors are ignored. */
async function markSuspect(folder: string, isSuspect: boolean): Promise<void> {
  const path = join(folder, SUSPECT_MARKER_NAME);
  await (isSuspect ? writeFile(path, '') : rm(path, { force: true })).catch(() => {});
}
