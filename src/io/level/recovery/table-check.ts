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
// checked while the node serves and loads its key index. That is the *deferred check*.
//
// A *marker file* makes the next start check even a large store before opening it. The file is
// written when the deferred check begins, so that a crash leaves it behind, and when any check
// finds damage. It is removed when the deferred check finishes or the store closes, unless damage
// is known or suspected.

/**
 * The largest store that is always checked before opening. Checking it takes about half a second.
 */
const SMALL_STORE_BYTES = 256 * 1024 * 1024;
/** The name of the marker file. */
const MARKER_NAME = 'check-tables';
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
    if ((await readFileSize(join(folder, MARKER_NAME))) === undefined) return false;
    log.info(
      { event: 'disk.checking', bytes },
      'checking all tables, because the last run found damage or may have crashed because of it; the node starts serving afterward',
    );
  }
  for (const { name } of tables) {
    const damage = await checkTable(folder, name);
    if (damage !== undefined) throw new StoreError('corrupt', damage);
  }
  await setMarker(folder, /* isPresent */ false);
  return true;
}

export interface TableCheckerDeps {
  readonly folder: string;
  /** Returns LevelDB's listing of its tables. Throws if the store is closed. */
  readonly listing: () => string;
  /** Returns a function that a check awaits before each disk read, so that requests go first. */
  readonly createPause: () => () => Promise<unknown>;
  /** Called when a check finds a damaged table. */
  readonly onDamage: (reason: string) => void;
}

/** Checks the tables of an open store. */
export class TableChecker {
  /**
   * The tables that the deferred check has yet to read, by descending first key. The last is next.
   */
  #unchecked: LevelTable[] = [];
  /**
   * The running checks, by a name for their tables. Reads that hit the same damage share a check.
   */
  readonly #running = new Map<string, Promise<void>>();
  /**
   * Whether the marker file must stay. True once a check has found damage, and also from the time
   * that LevelDB reports corruption until a check of all tables has found none.
   */
  #mustKeepMarker = false;
  /** Whether a check has found a damaged table. It is never reset. */
  #hasFoundDamage = false;
  #isStopped = false;

  constructor(private readonly deps: TableCheckerDeps) {}

  /** Begins the deferred check. The caller must then advance it with {@link checkNext}. */
  async deferStartupCheck(): Promise<void> {
    this.#unchecked = parseTables(this.deps.listing()).sort((a, b) =>
      compareKeys(b.first, a.first),
    );
    await setMarker(this.deps.folder, /* isPresent */ true);
  }

  /**
   * Checks the next table of the deferred check, in key order, and returns true. Returns false if
   * no table is left, or if the next table begins after the key `upTo`. Rejects if the table is
   * damaged.
   *
   * A scan of the store passes its position as `upTo`, so that the scan and the check read the same
   * tables at about the same time, and share the page cache.
   */
  async checkNext(upTo?: Uint8Array): Promise<boolean> {
    const table = this.#unchecked.at(-1);
    if (table === undefined || (upTo && compareKeys(table.first, upTo) > 0)) return false;
    await this.#check(`table ${table.number}`, () => [table.number], this.deps.createPause());
    this.#unchecked = this.#unchecked.filter((other) => other !== table);
    if (this.#unchecked.length === 0) await setMarker(this.deps.folder, this.#mustKeepMarker);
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
    const tableNumber = Number(TABLE_IN_ERROR.exec(message)?.[1]);
    if (reason === 'corrupt') {
      // Check all tables. If a compaction has failed, the replica reopens the store, which ends the
      // check early. The marker file then stays, so that the next open checks them.
      this.#mustKeepMarker = true;
      this.checkSlice(/* slice */ 0, /* sliceCount */ 1).then(
        () => (this.#mustKeepMarker = this.#hasFoundDamage),
        () => {},
      );
    } else if (reason === 'failed' && tableNumber > 0) {
      // Check the table that the error names, but only if it is part of the store. The unfinished
      // output of a compaction is not, and must not count as damage.
      const list = () => this.#listTables().filter((number) => number === tableNumber);
      this.#check(`table ${tableNumber}`, list).catch(() => {});
    }
  }

  /** Resolves when the running checks have finished their current tables. */
  async stop(): Promise<void> {
    this.#isStopped = true;
    this.#unchecked = [];
    await Promise.allSettled(this.#running.values());
    await setMarker(this.deps.folder, this.#mustKeepMarker);
  }

  #listTables(): number[] {
    return [...parseTableSizes(this.deps.listing()).keys()];
  }

  /**
   * Checks the tables whose file numbers `list` returns, or joins the running check with this
   * `name`. Rejects with a StoreError at the first damaged table.
   */
  #check(name: string, list: () => number[], pause?: () => Promise<unknown>): Promise<void> {
    const { folder, onDamage } = this.deps;
    const checking =
      this.#running.get(name) ??
      withStoreErrors('cannot check the tables', async () => {
        for (const number of list()) {
          if (this.#isStopped) throw new StoreError('failed', 'the store is closed');
          const damage = await checkTable(folder, formatFileName(number, 'ldb'), pause);
          if (damage === undefined) continue;
          this.#mustKeepMarker = this.#hasFoundDamage = true;
          await setMarker(folder, /* isPresent */ true);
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

/** Writes or removes the marker file. Write errors are ignored. */
async function setMarker(folder: string, isPresent: boolean): Promise<void> {
  const path = join(folder, MARKER_NAME);
  await (isPresent ? writeFile(path, '') : rm(path, { force: true })).catch(() => {});
}
