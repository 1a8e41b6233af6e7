// An in-memory cache of the keys in recently scanned ranges. It lets a scan
// (../reads/range-scan.ts) list keys in order without opening a LevelDB iterator. `KnownRecords`
// reports new and removed keys to it.

import { copyBytes, NO_BYTES } from '../../core/bytes.js';
import { compareKeys, isBelow, keyAfter, rangeAfter } from '../../core/scans/key-range.js';
import type { ReplicaScan } from '../../io/messages/peer.js';
import { MAX_KEY_BYTES } from './fingerprint.js';
import { KeyBlock } from './key-block.js';

/** An overflowing block is split if its keys exceed this size. Otherwise it is only reallocated. */
const SPLIT_BYTES = 16 * 1024;
/** Adjacent blocks are merged if their keys fit in this, the footprint of two empty blocks. */
const MERGE_BYTES = 4 * 1024;
/** The cache counts as full when it has less free memory than this. Few blocks are larger. */
const MIN_FREE_BYTES = 256 * 1024;

/**
 * The keys from `gte` (inclusive) to `lt` (exclusive; empty means unbounded). A range *starts*
 * where its scan does: at `gte`, or at `lt` if it is reversed.
 */
export type KeyRange = Pick<ReplicaScan, 'gte' | 'lt' | 'reverse'>;

/** The first consecutive keys of a range, in scan direction. */
export interface KeyRun {
  readonly keys: readonly Uint8Array[];
  /** The remainder of the range, or undefined if the range ends with these keys. */
  readonly rest: KeyRange | undefined;
}

/** The keys that a load has read from the start of its range, in scan direction. */
export interface LoadedKeys {
  readonly keys: readonly Uint8Array[];
  /** Whether the range has no further keys. If this is false, `keys` must not be empty. */
  readonly isComplete: boolean;
}

/**
 * Holds keys in sorted, non-overlapping blocks. A block lists every key of its range that is on
 * disk or is being written. It may also list keys that no longer exist.
 *
 * 1. A scan calls `read`. On a miss, it can call `load`, which fills a *gap* (a range between
 *    blocks) from the store.
 * 2. `add` and `remove` keep the blocks current. Keys in gaps are ignored, so writes to ranges that
 *    nobody scans cost almost nothing.
 * 3. A block that overflows is reallocated or split if a scan has read it recently, and is dropped
 *    otherwise.
 * 4. Small adjacent blocks are merged, so the number of blocks in a range depends on its keys, and
 *    not on the loads and removals that led to them.
 * 5. `#evict` drops unread blocks when the cache exceeds its memory limit.
 */
export class SortedKeys {
  /** The total memory used by the blocks. */
  bytes = 0;
  readonly #blocks: KeyBlock[] = [];
  /** The index of the block that is the next candidate for eviction. */
  #clockHand = 0;
  /** For each load in flight, the keys added in the meantime, which its cursor may miss. */
  readonly #addedKeysByLoad = new Set<Uint8Array[]>();
  /** The new keys of the batch that is being written. */
  #keysBeingWritten: readonly Uint8Array[] = [];

  /** `maxBytes` returns the memory limit, which shrinks as the replica's key index grows. */
  constructor(private readonly maxBytes: () => number) {}

  /** Whether another block can be loaded without evicting one. */
  get hasCapacity(): boolean {
    return this.bytes + MIN_FREE_BYTES <= this.maxBytes();
  }

  /** Whether the key is in the range of a block. */
  hasBlockFor(key: Uint8Array): boolean {
    return this.#indexOf(key) >= 0;
  }

  /** Whether the range starts in a block. */
  startsInBlock(range: KeyRange): boolean {
    return this.#findGap(range) === undefined;
  }

  /**
   * Returns up to `count` keys from the block in which the range starts, if that block is cached.
   */
  read(range: KeyRange, count: number): KeyRun | undefined {
    const { gte, lt, reverse } = range;
    const block = this.#blocks[this.#indexOfStart(range)];
    if (block === undefined || !containsStart(block, range)) return undefined;
    block.wasRead = true;

    const from = block.lowerBound(gte);
    const to = lt.length === 0 ? block.length : block.lowerBound(lt);
    const keys: Uint8Array[] = [];
    const length = Math.min(to - from, count);
    for (let i = 0; i < length; i++) keys.push(block.keyAt(reverse ? to - 1 - i : from + i));
    // If `count` was reached, the range continues within this block. Otherwise it continues beyond
    // the block, unless the block covers the range up to its end.
    if (length < to - from) return { keys, rest: rangeAfter(range, keys.at(-1) as Uint8Array) };
    const rest = reverse ? { gte, lt: block.gte, reverse } : { gte: block.lt, lt, reverse };
    const isLastBlock = reverse ? compareKeys(block.gte, gte) <= 0 : extendsTo(block, lt);
    return { keys, rest: isLastBlock ? undefined : rest };
  }

  /**
   * Loads the block in which `range` starts. `readStore` receives the uncached range from there to
   * the next block. It may read any prefix of that range, or return undefined to give up.
   */
  async load(
    range: KeyRange,
    readStore: (gap: KeyRange) => Promise<LoadedKeys | undefined>,
  ): Promise<void> {
    const gap = this.#findGap(range);
    if (gap === undefined) return;
    // The store's cursor may miss keys that are written while it is open, including the batch that
    // is being written now. Collect those keys, to add them to the new block.
    const keysAddedDuringLoad = this.#keysBeingWritten.map(copyBytes);
    this.#addedKeysByLoad.add(keysAddedDuringLoad);
    try {
      const loaded = await readStore(gap);
      // If the load is no longer registered, `clear` has discarded it.
      if (loaded !== undefined && this.#addedKeysByLoad.has(keysAddedDuringLoad))
        this.#insertLoadedBlock(gap, loaded, keysAddedDuringLoad);
    } finally {
      this.#addedKeysByLoad.delete(keysAddedDuringLoad);
    }
  }

  /** Call this with a batch's new keys before it is written, and {@link afterWrite} afterwards. */
  beforeWrite(keys: readonly Uint8Array[]): void {
    this.#keysBeingWritten = keys;
    for (const key of keys) this.add(key);
  }

  afterWrite(): void {
    this.#keysBeingWritten = [];
    // The write may have enlarged the key index, which shares its memory budget with this cache.
    this.#evict();
  }

  /** Records that the key may be on disk. */
  add(key: Uint8Array): void {
    // Only corruption produces an overlong key. No block can hold it, so drop the block for its
    // range, which scans then read from the store.
    if (key.length > MAX_KEY_BYTES) return this.invalidate(key);
    for (const keysAddedDuringLoad of this.#addedKeysByLoad)
      keysAddedDuringLoad.push(copyBytes(key));
    const index = this.#indexOf(key);
    if (index < 0) return;
    const didFit = (this.#blocks[index] as KeyBlock).add(key);
    if (!didFit) this.#handleOverflow(index, key);
  }

  /** Records that the key is no longer on disk. */
  remove(key: Uint8Array): void {
    const index = this.#indexOf(key);
    if (index < 0) return;
    (this.#blocks[index] as KeyBlock).remove(key);
    this.#mergeWithNeighbors(index);
    this.#evict();
  }

  /** Drops the block whose range contains this key. */
  invalidate(key: Uint8Array): void {
    const index = this.#indexOf(key);
    if (index >= 0) this.#drop(index);
  }

  /** Drops all blocks, and discards the results of the loads in flight. */
  clear(): void {
    this.bytes = 0;
    this.#blocks.length = 0;
    this.#addedKeysByLoad.clear();
    this.#keysBeingWritten = [];
  }

  /** Creates a block from a finished load, plus the keys that were added while it ran. */
  #insertLoadedBlock(
    requested: KeyRange,
    { keys, isComplete }: LoadedKeys,
    keysAddedDuringLoad: readonly Uint8Array[],
  ): void {
    // Another load may have filled a part of the gap meanwhile.
    const gap = this.#findGap(requested);
    if (gap === undefined) return;
    // The new block's range [gte, lt) is the intersection of what was read and what is still
    // uncached.
    const read = isComplete ? requested : rangeThrough(requested, keys.at(-1) as Uint8Array);
    const gte = compareKeys(gap.gte, read.gte) > 0 ? gap.gte : read.gte;
    const lt = gap.lt.length > 0 && isBelow(gap.lt, read.lt) ? gap.lt : read.lt;
    const isWithin = (key: Uint8Array) => compareKeys(key, gte) >= 0 && isBelow(key, lt);
    const keysInBlock = keys.filter(isWithin);
    if (requested.reverse) keysInBlock.reverse();
    const block = new KeyBlock(gte, lt, keysInBlock);
    for (const key of keysAddedDuringLoad.filter(isWithin)) {
      const didFit = block.add(key);
      // A block must list every key of its range, so discard it if a key does not fit.
      if (!didFit) return;
    }

    const index = this.#countBlocksUpTo(gte);
    this.#addBlock(index, block);
    this.#mergeWithNeighbors(index);
    this.#evict();
  }

  /** Reallocates, splits or drops the block at `index`, which is too full for the new `key`. */
  #handleOverflow(index: number, key: Uint8Array): void {
    const block = this.#blocks[index] as KeyBlock;
    this.#drop(index);
    if (!block.wasRead) return;
    const keys = block.keys();
    keys.splice(block.lowerBound(key), 0, key);
    // A large block is split in the middle. Otherwise `upperHalf` is empty, and one new block with
    // spare capacity takes all keys.
    const isLarge =
      keys.length > 1 && keys.reduce((sum, blockKey) => sum + blockKey.length, 0) > SPLIT_BYTES;
    const upperHalf = isLarge ? keys.splice(keys.length >> 1) : [];
    const [middle] = upperHalf;
    this.#addBlock(index, new KeyBlock(block.gte, middle ?? block.lt, keys));
    if (middle !== undefined) this.#addBlock(index + 1, new KeyBlock(middle, block.lt, upperHalf));
    this.#evict();
  }

  #addBlock(index: number, block: KeyBlock): void {
    this.#blocks.splice(index, 0, block);
    this.bytes += block.bytes;
  }

  #mergeWithNeighbors(index: number): void {
    if (index + 1 < this.#blocks.length) this.#mergeWithNext(index);
    if (index > 0) this.#mergeWithNext(index - 1);
  }

  /** Merges two blocks if they are small, and there is no gap between them. */
  #mergeWithNext(index: number): void {
    const lower = this.#blocks[index] as KeyBlock;
    const upper = this.#blocks[index + 1] as KeyBlock;
    if (lower.keyBytes + upper.keyBytes > MERGE_BYTES) return;
    if (compareKeys(lower.lt, upper.gte) !== 0) return;
    const merged = new KeyBlock(lower.gte, upper.lt, [...lower.keys(), ...upper.keys()]);
    merged.wasRead = lower.wasRead || upper.wasRead;
    this.#blocks.splice(index, 2, merged);
    this.bytes += merged.bytes - lower.bytes - upper.bytes;
  }

  /**
   * Enforces the memory limit with the clock algorithm: `#clockHand` cycles through the blocks, and
   * drops each block that no scan has read since its last visit.
   */
  #evict(): void {
    while (this.bytes > this.maxBytes()) {
      this.#clockHand %= this.#blocks.length;
      const block = this.#blocks[this.#clockHand] as KeyBlock;
      if (block.wasRead) this.#clockHand++;
      else this.#drop(this.#clockHand);
      block.wasRead = false;
    }
  }

  #drop(index: number): void {
    const [block] = this.#blocks.splice(index, 1) as [KeyBlock];
    this.bytes -= block.bytes;
  }

  /**
   * Returns the range from the start of `range` to the next block, or undefined if `range` starts
   * in a block.
   */
  #findGap(range: KeyRange): KeyRange | undefined {
    const { gte, lt, reverse } = range;
    const index = this.#indexOfStart(range);
    const previousBlock = this.#blocks[index];
    if (previousBlock !== undefined && containsStart(previousBlock, range)) return undefined;
    return reverse
      ? { gte: previousBlock?.lt ?? NO_BYTES, lt, reverse }
      : { gte, lt: this.#blocks[index + 1]?.gte ?? NO_BYTES, reverse };
  }

  /** Returns the index of the only block in which the range can start, or -1. */
  #indexOfStart({ gte, lt, reverse }: KeyRange): number {
    if (!reverse) return this.#countBlocksUpTo(gte) - 1;
    if (lt.length === 0) return this.#blocks.length - 1;
    // A reverse range starts just below `lt`, so a block that begins at `lt` has none of its keys.
    const index = this.#countBlocksUpTo(lt) - 1;
    const block = this.#blocks[index];
    return block !== undefined && compareKeys(block.gte, lt) === 0 ? index - 1 : index;
  }

  /** Returns the index of the block whose range contains this key, or -1. */
  #indexOf(key: Uint8Array): number {
    const index = this.#countBlocksUpTo(key) - 1;
    return index >= 0 && isBelow(key, (this.#blocks[index] as KeyBlock).lt) ? index : -1;
  }

  /** Counts the blocks that begin at or before `key`. */
  #countBlocksUpTo(key: Uint8Array): number {
    let low = 0;
    for (let high = this.#blocks.length; low < high;) {
      const middle = (low + high) >>> 1;
      if (compareKeys((this.#blocks[middle] as KeyBlock).gte, key) <= 0) low = middle + 1;
      else high = middle;
    }
    return low;
  }
}

/**
 * Given a block that begins before the start of the range, returns whether it reaches that start.
 */
function containsStart(block: KeyBlock, { gte, lt, reverse }: KeyRange): boolean {
  if (!reverse) return isBelow(gte, block.lt);
  return extendsTo(block, lt);
}

/** Whether the block's upper bound is at or above `lt`. An empty bound is above all keys. */
function extendsTo(block: KeyBlock, lt: Uint8Array): boolean {
  return block.lt.length === 0 || !isBelow(block.lt, lt);
}

/** Returns the part of the range from its start up to and including `key`. */
function rangeThrough({ gte, lt, reverse }: KeyRange, key: Uint8Array): KeyRange {
  return reverse ? { gte: key, lt, reverse } : { gte, lt: keyAfter(key), reverse };
}
