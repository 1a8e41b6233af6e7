// Divides a node's configured memory between LevelDB, its caches, its key index and calls in
// flight. The plan is computed at startup.

import type { ByteLimits } from './byte-budget.js';

const MIB = 1024 * 1024;

export const MIN_MEMORY_BYTES = 192 * MIB;
export const MAX_MEMORY_BYTES = 64 * 1024 * MIB;
/** The largest budget that a node takes by default. It can index about 15 million keys. */
const MAX_DEFAULT_BYTES = 1536 * MIB;

/**
 * The memory that a busy node uses outside the plan's budgets: code, heap, connections, hash trees,
 * the smallest block cache, and what the allocator keeps of freed memory.
 */
const BASE_BYTES = 156 * MIB;
/**
 * The upper limit of the memory that is left unplanned for garbage. Garbage grows with the budget:
 * V8's young generation is larger, and each of the allocator's arenas keeps parts of freed buffers
 * and tables.
 */
const MAX_GARBAGE_BYTES = 128 * MIB;
/**
 * The budget for LevelDB's write buffers, in buffers. Two are in use while a full one is written to
 * a table. The rest lets them keep a useful size while a backup pins older ones.
 */
export const WRITE_BUFFERS = 2.5;
/** With a smaller buffer, a large store spends much more of its time on compactions. */
const GOOD_WRITE_BUFFER_BYTES = 16 * MIB;
/** A restart after a crash replays up to two write buffers, so larger ones would delay it. */
const MAX_WRITE_BUFFER_BYTES = 64 * MIB;
const MIN_BLOCK_CACHE_BYTES = 8 * MIB;
export const BLOCK_CACHE_SHARDS = 16;
/** At this size, each shard of the block cache holds a 1 MiB value beside small blocks. */
const MAX_BLOCK_CACHE_BYTES = 32 * MIB;
/** The memory of one key in the key index. */
export const INDEX_BYTES_PER_KEY = 50;
/** The key index keeps this much, even if LevelDB's tables leave less. */
const MIN_INDEX_BYTES = 2 * MIB;
/** A recommended budget has room for a store of this many times the present size. */
const GROWTH_FACTOR = 1.25;
/** The limit for the record cache. It is well below the size of the largest typed array. */
const MAX_RECORD_CACHE_BYTES = 2048 * MIB;
/** The limit for the cache of the records that this node's Paxos rounds have chosen. */
const MAX_CHOSEN_BYTES = 16 * MIB;
/** The limit for the change buffer: half a million changes of short keys. */
const MAX_CHANGE_BYTES = 32 * MIB;
/**
 * The minimum memory for the sorted lists of keys that a node caches for ranges that were scanned.
 * It is enough for ranges that are polled, and is part of `BASE_BYTES`.
 */
const MIN_SORTED_KEY_BYTES = 2 * MIB;
/**
 * The maximum for those lists: about ten million short keys. They are stored in heap objects, which
 * every full garbage collection must visit.
 */
const MAX_SORTED_KEY_BYTES = 256 * MIB;
/**
 * The limit on the values that calls are processing. More would not keep disk and network busier.
 */
const MAX_CALL_BYTES = 32 * MIB;
/**
 * The bytes in flight on one connection. They keep it busy, because the operating system's buffers
 * hold as much again.
 */
const CONNECTION_BYTES = 2 * MIB;
/** A node with a smaller budget counts as having low memory. */
const LOW_MEMORY_BYTES = 512 * MIB;
/**
 * Node.js 24 would allow a semi-space of 64 MiB, and fill it with garbage. A node with low memory
 * gets a quarter of this size.
 */
const SEMI_SPACE_BYTES = 16 * MIB;
/**
 * The heap for requests, connections and watches, which are limited by number whatever the budget.
 * Unary calls are limited only per connection, so enough connections can exceed any heap.
 */
const OVERLOAD_HEAP_BYTES = 1024 * MIB;
/**
 * The size of the thread pool. Each thread keeps some freed memory for itself, so a node with low
 * memory has half as many.
 */
const THREADS = 32;
/**
 * The threads that reads may not use, so that a commit, a flush, a table check and other file
 * operations can always run. At most a quarter of the pool is reserved.
 */
const RESERVED_THREADS = 4;

/**
 * How a node divides its memory. Each field is an upper bound: memory is allocated as keys arrive.
 *
 * `ByteLimits` adds three limits: `callBytes` for all calls that are being processed,
 * `connectionBytes` for one connection, and `bufferBytes` for the buffers of all connections.
 */
export interface MemoryPlan extends ByteLimits {
  readonly totalBytes: number;
  /** The size of one of LevelDB's write buffers. See {@link WRITE_BUFFERS}. */
  readonly writeBufferBytes: number;
  /** LevelDB's cache of decompressed blocks. */
  readonly blockCacheBytes: number;
  /** The cache of recently read records. */
  readonly recordBytes: number;
  /** The coordinator's cache of the records that its Paxos rounds have chosen. */
  readonly chosenBytes: number;
  /** The change buffer, from which watches are served. */
  readonly changeBytes: number;
  /**
   * The memory for indexes. The block indexes and Bloom filters of LevelDB's tables come first, and
   * the key index gets the rest. The sorted keys of scanned ranges borrow what the key index does
   * not use.
   */
  readonly indexBytes: number;
  /**
   * The limit on writes that are queued for one replica. It is twice `callBytes`, so only a replica
   * that falls behind reaches it.
   */
  readonly backlogBytes: number;
  /** The most that the records of one batch of store reads are expected to take. */
  readonly storeReadBytes: number;
  /**
   * The limit for all snapshots together on the records that they keep in memory: writes from
   * before the snapshot time that arrived late.
   */
  readonly lateBytes: number;
  /**
   * Whether the node spends CPU time to free garbage early, because the garbage would otherwise
   * exceed its budget.
   */
  readonly isLowMemory: boolean;
  /** One semi-space of V8's young generation, which takes up to three times as much. */
  readonly semiSpaceBytes: number;
  /** The size of V8's old generation at which the process ends. It is not part of the total. */
  readonly oldSpaceBytes: number;
  /** The size of the thread pool, which runs all disk operations. */
  readonly threads: number;
}

/**
 * Divides what is left after `BASE_BYTES`. Within the bounds above, a write buffer, the three
 * caches together and garbage get an eighth each, and the change buffer gets a sixteenth. The
 * indexes get the rest.
 */
export function planMemory(totalBytes: number): MemoryPlan {
  const spareBytes = totalBytes - BASE_BYTES;
  const eighthOfSpare = Math.floor(spareBytes / 8);
  const writeBufferBytes = Math.max(
    // The smallest budgets cannot afford the good size, and give a buffer a sixth of the spare
    // memory.
    Math.min(GOOD_WRITE_BUFFER_BYTES, Math.floor(spareBytes / 6)),
    Math.min(eighthOfSpare, MAX_WRITE_BUFFER_BYTES),
  );
  const blockCacheBytes = Math.max(
    MIN_BLOCK_CACHE_BYTES,
    Math.min(Math.floor(totalBytes / 32), MAX_BLOCK_CACHE_BYTES),
  );
  // The block cache grows at the expense of the record cache, so that it takes nothing from the
  // index. Its minimum size is already counted in `BASE_BYTES`.
  const cacheBytes = Math.min(eighthOfSpare, MAX_RECORD_CACHE_BYTES);
  const chosenBytes = Math.min(Math.floor(cacheBytes / 4), MAX_CHOSEN_BYTES);
  const recordBytes = cacheBytes - chosenBytes - (blockCacheBytes - MIN_BLOCK_CACHE_BYTES);
  const changeBytes = Math.min(Math.floor(spareBytes / 16), MAX_CHANGE_BYTES);
  const allBufferBytes = Math.ceil(WRITE_BUFFERS * writeBufferBytes);
  const garbageBytes = Math.min(eighthOfSpare, MAX_GARBAGE_BYTES);
  const callBytes = Math.min(Math.floor(totalBytes / 24), MAX_CALL_BYTES);
  const isLowMemory = totalBytes < LOW_MEMORY_BYTES;
  return {
    totalBytes,
    writeBufferBytes,
    blockCacheBytes,
    recordBytes,
    chosenBytes,
    changeBytes,
    indexBytes: spareBytes - allBufferBytes - cacheBytes - changeBytes - garbageBytes,
    callBytes,
    connectionBytes: CONNECTION_BYTES,
    // Only bursts fill these two, so they are not subtracted from the total. By default, the total
    // is at most half of the container's memory, and they use the other half.
    bufferBytes: Math.floor(totalBytes / 3),
    lateBytes: Math.floor(totalBytes / 3),
    backlogBytes: 2 * callBytes,
    storeReadBytes: totalBytes / 16,
    isLowMemory,
    semiSpaceBytes: isLowMemory ? SEMI_SPACE_BYTES / 4 : SEMI_SPACE_BYTES,
    oldSpaceBytes: totalBytes + OVERLOAD_HEAP_BYTES,
    threads: isLowMemory ? THREADS / 2 : THREADS,
  };
}

/**
 * Returns the memory for the sorted keys of scanned ranges, given how much of its budget the index
 * leaves unused.
 */
export function sortedKeyBytes(unusedIndexBytes: number): number {
  return Math.min(MIN_SORTED_KEY_BYTES + unusedIndexBytes, MAX_SORTED_KEY_BYTES);
}

/**
 * Returns how many disk reads may run at once. There are two limits:
 *
 * - Each read takes a thread.
 * - Each read may hold one block of every LevelDB level, and a block can be as large as the largest
 *   record. One such block for each read must fit in half of `callBytes`.
 */
export function maxReads({ threads, callBytes }: MemoryPlan, maxRecordBytes: number): number {
  const reserved = Math.min(RESERVED_THREADS, Math.ceil(threads / 4));
  return Math.min(Math.max(threads - reserved, 1), Math.ceil(callBytes / 2 / maxRecordBytes));
}

/** Returns the memory of the key index, if LevelDB's tables take `tableBytes`. */
export function keyIndexBytes({ indexBytes }: MemoryPlan, tableBytes: number): number {
  return Math.max(indexBytes - tableBytes, Math.min(indexBytes, MIN_INDEX_BYTES));
}

/** Whether LevelDB's tables need so much that the node may exceed its budget. */
export function isTooSmall(plan: MemoryPlan, tableBytes: number): boolean {
  return tableBytes + keyIndexBytes(plan, tableBytes) > plan.indexBytes;
}

/** Returns the smallest budget, in steps of 128 MiB, that indexes a store and lets it grow. */
export function memoryForStore(records: number, tableBytes: number): number {
  const keyBytes = Math.max(records * INDEX_BYTES_PER_KEY, MIN_INDEX_BYTES);
  const indexBytes = GROWTH_FACTOR * (keyBytes + tableBytes);
  let bytes = 256 * MIB;
  while (bytes < MAX_MEMORY_BYTES && planMemory(bytes).indexBytes < indexBytes) bytes += 128 * MIB;
  return bytes;
}

/**
 * Plans the memory of a node that has no setting: half of its container's or machine's limit, and
 * at most 1.5 GiB. The operating system uses the rest to cache the store's files.
 */
export function planDefaultMemory(limitBytes: number): MemoryPlan {
  const half = Math.floor(limitBytes / 2 / MIB) * MIB;
  const totalBytes = Math.max(MIN_MEMORY_BYTES, Math.min(half, MAX_DEFAULT_BYTES));
  // Even a small store would fill larger caches and buffers. They therefore keep the sizes that
  // they have with 1 GiB, and only the indexes grow beyond that.
  const { indexBytes, oldSpaceBytes } = planMemory(totalBytes);
  return { ...planMemory(Math.min(totalBytes, 1024 * MIB)), totalBytes, indexBytes, oldSpaceBytes };
}

/** The plan for a replica or store that is created without one, as in tests. */
export const SMALL_MEMORY = planMemory(256 * MIB);
