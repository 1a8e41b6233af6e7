// Implements `Store.compact` for LevelDB, which reclaims the space of deleted and overwritten
// entries while the node is serving.

import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import { sleep, systemTimers } from '../ports/timers.js';
import { parseTables, type LevelTable } from './files/table-listing.js';

/**
 * LevelDB compacts a table once enough reads have searched it without finding their key: one miss
 * per 16 KiB of the table, and at least 100.
 */
const BYTES_PER_MISS = 16_384;
const MIN_MISSES = 100;
const POLL_INTERVAL_MS = 10;
/** A step waits for at most about a second, so that it does not delay a node's shutdown. */
const MAX_POLLS_PER_STEP = 100;
/**
 * A key is skipped after this many steps, because new tables may keep overlapping at it, and
 * because LevelDB stops compacting after a failure. The limit is enough for all levels on a slow
 * disk.
 */
const MAX_STEPS_PER_KEY = 64;

export interface TableMergerDeps {
  /** Returns LevelDB's property `leveldb.sstables`. Throws if the store is closed. */
  listing(): string;
  getMany(keys: readonly Uint8Array[]): Promise<unknown>;
}

/**
 * Makes LevelDB merge overlapping tables, which drops deleted and overwritten entries.
 *
 * `compactRange` would do this too, but if a sync fails while it runs, LevelDB 1.20 dereferences a
 * null pointer (`manual_compaction_` in db_impl.cc). Automatic compactions do not have this bug.
 * LevelDB starts one when many reads have missed in a table and continued to a deeper one. This
 * class triggers that by repeatedly reading an absent key that lies within the ranges of both
 * tables.
 */
export class TableMerger {
  /** The key of the previous step, and how many consecutive steps have used it. */
  #previousKey: Uint8Array | undefined;
  #stepsOnKey = 0;

  constructor(private readonly store: TableMergerDeps) {}

  /**
   * Triggers the merge of one table, at the first overlap from the key `from` on, and waits briefly
   * for it. Returns the `from` for the next step, or undefined if no more tables overlap.
   */
  async step(from: Uint8Array): Promise<Uint8Array | undefined> {
    const listing = this.store.listing();
    const overlap = findFirstOverlap(parseTables(listing), from);
    if (overlap === undefined) return undefined;
    const { key, top, end } = overlap;
    const isSameKey = this.#previousKey !== undefined && compareKeys(key, this.#previousKey) === 0;
    this.#stepsOnKey = isSameKey ? this.#stepsOnKey + 1 : 1;
    this.#previousKey = key;
    if (this.#stepsOnKey > MAX_STEPS_PER_KEY) return end;
    // Read the absent key often enough to make LevelDB compact the top table. Then wait for the
    // listing to change, which shows that a compaction has finished.
    const misses = Math.max(Math.ceil(top.bytes / BYTES_PER_MISS), MIN_MISSES);
    await this.store.getMany(Array.from({ length: misses }, () => key));
    for (let polls = 0; polls < MAX_POLLS_PER_STEP && this.store.listing() === listing; polls++)
      await sleep(systemTimers, POLL_INTERVAL_MS);
    return key;
  }
}

interface Overlap {
  /** A key within the overlap that is almost certainly not stored. */
  readonly key: Uint8Array;
  /** The table that a read of the key searches first. */
  readonly top: LevelTable;
  /**
   * The key just past the deepest overlapping table, where merging resumes if this key is skipped.
   */
  readonly end: Uint8Array;
}

/** Finds the first key at or after `from` that lies within the ranges of at least two tables. */
function findFirstOverlap(tables: readonly LevelTable[], from: Uint8Array): Overlap | undefined {
  // An overlap can begin only at `from` or just after the first key of a table.
  const starts = tables.map(({ first }) => Buffer.concat([first, UNUSED_SUFFIX]));
  const keys = [from, ...starts.filter((key) => compareKeys(key, from) > 0).sort(compareKeys)];
  for (const key of keys) {
    // Sort the tables as a read searches them: by level, and newest first within a level.
    const covering = tables
      .filter(({ first, last }) => compareKeys(first, key) < 0 && compareKeys(key, last) < 0)
      .sort((a, b) => a.level - b.level || b.number - a.number);
    const [top, deepest] = [covering[0], covering.at(-1)];
    if (top && deepest && top !== deepest) return { key, top, end: keyAfter(deepest.last) };
  }
  return undefined;
}

/** Appended to a table's first key, this gives a slightly higher key that is unlikely to exist. */
const UNUSED_SUFFIX = Buffer.alloc(9);
