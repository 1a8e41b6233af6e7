import { compareKeys, keyAfter } from '../../core/scans/key-range.js';
import { sleep, systemTimers } from '../ports/timers.js';
import { tablesIn, type Table } from './level-parts.js';

/** LevelDB merges a table down after this many reads in vain: one for each 16 KiB, and at least 100. */
const BYTES_FOR_A_MISS = 16_384;
const LEAST_MISSES = 100;
const LOOK_MS = 10;
/** A step returns after a second, so that a node can stop. */
const LOOKS_PER_STEP = 100;
/**
 * New tables may keep coming on top of a key, and after a failure LevelDB merges nothing. So a key
 * is left after this many steps. They are enough for all levels of a slow disk.
 */
const STEPS_PER_KEY = 64;

export interface MergedStore {
  /** LevelDB's property `leveldb.sstables`. Throws if the store is closed. */
  listing(): string;
  getMany(keys: readonly Uint8Array[]): Promise<unknown>;
}

/**
 * Has LevelDB merge the tables that overlap, which drops deleted and overwritten entries.
 *
 * `compactRange` would do that, but if a sync fails while it runs, LevelDB 1.20 follows a null
 * pointer (`manual_compaction_` in db_impl.cc). The compactions that LevelDB begins by itself have no
 * such defect. It begins one when reads have often searched a table in vain, and gone on to a deeper
 * one. So this makes such reads, of a key that lies in the range of both.
 */
export class TableMerger {
  #key: Uint8Array | undefined;
  #steps = 0;

  constructor(private readonly store: MergedStore) {}

  /** Merges one table, or waits for that. Returns where to go on; undefined if nothing overlaps. */
  async step(from: Uint8Array): Promise<Uint8Array | undefined> {
    const listing = this.store.listing();
    const overlap = firstOverlap(tablesIn(listing), from);
    if (overlap === undefined) return undefined;
    const { key, top, end } = overlap;
    this.#steps =
      this.#key !== undefined && compareKeys(key, this.#key) === 0 ? this.#steps + 1 : 1;
    this.#key = key;
    if (this.#steps > STEPS_PER_KEY) return end;
    const misses = Math.max(Math.ceil(top.bytes / BYTES_FOR_A_MISS), LEAST_MISSES);
    await this.store.getMany(Array.from({ length: misses }, () => key));
    for (let looks = 0; looks < LOOKS_PER_STEP && this.store.listing() === listing; looks++)
      await sleep(systemTimers, LOOK_MS);
    return key;
  }
}

interface Overlap {
  /** A key that is almost surely not stored. */
  readonly key: Uint8Array;
  /** The table that a read of the key searches first. */
  readonly top: Table;
  /** From here on, the deepest table of the key no longer matters. */
  readonly end: Uint8Array;
}

/** The first place from `from` on that lies in the range of two tables. */
function firstOverlap(tables: readonly Table[], from: Uint8Array): Overlap | undefined {
  const starts = tables.map(({ first }) => Buffer.concat([first, UNUSED_SUFFIX]));
  const keys = [from, ...starts.filter((key) => compareKeys(key, from) > 0).sort(compareKeys)];
  for (const key of keys) {
    const around = tables
      .filter(({ first, last }) => compareKeys(first, key) < 0 && compareKeys(key, last) < 0)
      .sort((a, b) => a.level - b.level || b.number - a.number);
    const [top, deepest] = [around[0], around.at(-1)];
    if (top && deepest && top !== deepest) return { key, top, end: keyAfter(deepest.last) };
  }
  return undefined;
}

/** Sorts before nearly all other suffixes, and few keys end so. */
const UNUSED_SUFFIX = Buffer.alloc(9);
