import type { ByteLimits } from './byte-budget.js';

const MIB = 1024 * 1024;

export const MIN_MEMORY_BYTES = 192 * MIB;
export const MAX_MEMORY_BYTES = 64 * 1024 * MIB;
const MAX_DEFAULT_BYTES = 1024 * MIB;

/**
 * What a busy node with ten million keys takes besides the parts of the plan: code, heap,
 * connections, hash trees, LevelDB's indexes of its files, and the smallest block cache.
 */
const BASE_BYTES = 136 * MIB;
/** With less, compactions take most of the time of a large store. */
const MIN_WRITE_BUFFER_BYTES = 16 * MIB;
/** A start after a crash replays up to two write buffers, so larger ones would delay it. */
const MAX_WRITE_BUFFER_BYTES = 64 * MIB;
const MIN_BLOCK_CACHE_BYTES = 8 * MIB;
/** LevelDB splits its cache into 16 shards. At this size, each holds a 1 MiB value beside small blocks. */
const MAX_BLOCK_CACHE_BYTES = 32 * MIB;
/** Well below the largest typed array. */
const MAX_RECORD_BYTES = 2048 * MIB;
/** Enough for the ranges that are polled. It is a part of `BASE_BYTES`. */
const MIN_SORTED_KEY_BYTES = 2 * MIB;
/** About ten million short keys. Their blocks are objects, which every full collection visits. */
const MAX_SORTED_KEY_BYTES = 256 * MIB;
/** More would not keep disk and network any busier. */
const MAX_CALL_BYTES = 32 * MIB;
/** Enough to keep a link busy: the system's buffers hold as much again. */
const CONNECTION_BYTES = 2 * MIB;
const TIGHT_BELOW_BYTES = 512 * MIB;

/** How a node divides its memory. Each part is a bound: the memory is taken as keys come. */
export interface MemoryPlan extends ByteLimits {
  readonly totalBytes: number;
  /** LevelDB's write buffer. There are two while a full one is written to a table. */
  readonly writeBufferBytes: number;
  /** LevelDB's cache of decompressed blocks. */
  readonly blockCacheBytes: number;
  /** Records that were read lately. */
  readonly recordBytes: number;
  /** The headers of records, by key. The sorted keys borrow what these do not need. */
  readonly indexBytes: number;
  /** The writes that may wait for one replica. Only a slow one gets there: budgets admit less. */
  readonly backlogBytes: number;
  /** Whether the node collects dead buffers early, which would otherwise fill its container. */
  readonly isTight: boolean;
}

export function planMemory(totalBytes: number): MemoryPlan {
  const spare = totalBytes - BASE_BYTES;
  const eighth = Math.floor(spare / 8);
  const writeBufferBytes = Math.max(
    MIN_WRITE_BUFFER_BYTES,
    Math.min(eighth, MAX_WRITE_BUFFER_BYTES),
  );
  const blockCacheBytes = Math.max(
    MIN_BLOCK_CACHE_BYTES,
    Math.min(Math.floor(totalBytes / 32), MAX_BLOCK_CACHE_BYTES),
  );
  // The two caches share one part, so that a larger block cache takes no keys from the index.
  const cacheBytes = Math.min(eighth, MAX_RECORD_BYTES);
  const recordBytes = cacheBytes - (blockCacheBytes - MIN_BLOCK_CACHE_BYTES);
  const indexBytes = spare - 2 * writeBufferBytes - cacheBytes;
  const callBytes = Math.min(Math.floor(totalBytes / 24), MAX_CALL_BYTES);
  return {
    totalBytes,
    writeBufferBytes,
    blockCacheBytes,
    recordBytes,
    indexBytes,
    callBytes,
    connectionBytes: CONNECTION_BYTES,
    // The plan leaves these out: they lie in the other half of a container.
    bufferBytes: Math.floor(totalBytes / 3),
    backlogBytes: 2 * callBytes,
    isTight: totalBytes < TIGHT_BELOW_BYTES,
  };
}

/** The memory for the sorted keys of scanned ranges, if the index leaves this much of its part. */
export function sortedKeyBytes(unusedIndexBytes: number): number {
  return Math.min(MIN_SORTED_KEY_BYTES + unusedIndexBytes, MAX_SORTED_KEY_BYTES);
}

/** The least memory, in steps of 128 MiB, whose plan has an index of this size. */
export function memoryForIndex(indexBytes: number): number {
  let bytes = 256 * MIB;
  while (bytes < MAX_MEMORY_BYTES && planMemory(bytes).indexBytes < indexBytes) bytes += 128 * MIB;
  return bytes;
}

/**
 * The memory of a node that was told nothing: half of the limit of its container or machine, and
 * at most 1 GiB. The system caches the files of the store in the rest.
 */
export function defaultMemoryBytes(limitBytes: number): number {
  const half = Math.floor(limitBytes / 2 / MIB) * MIB;
  return Math.max(MIN_MEMORY_BYTES, Math.min(half, MAX_DEFAULT_BYTES));
}

/** For a replica or a store that is made without a plan, as in tests. */
export const SMALL_MEMORY = planMemory(256 * MIB);
