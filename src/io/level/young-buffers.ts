// Triggers minor (young generation) garbage collections while the store reads and writes large
// values, to avoid V8's much more expensive full collections.

import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

const MIB = 1024 * 1024;
/**
 * Buffers are measured after this many bytes were read or written, so an idle node pays nothing.
 */
const CHECK_EVERY_BYTES = MIB;
/**
 * Buffer growth that triggers a collection. With a lower value, more buffers would survive two
 * minor collections, and only a full one could then free them.
 */
const MAX_GROWTH_BYTES = 8 * MIB;

/** V8's `gc` function, or undefined unless `collectYoungBuffers` has been called. */
let collect: ((options: { type: 'minor' }) => void) | undefined;
let uncheckedBytes = 0;
/** The lowest buffer memory measured since the last collection. */
let minBytes = Infinity;

/**
 * Enables the minor collections. Call this only in a process that runs nothing but a node.
 *
 * V8 collects the young generation when objects fill it, or when its buffers reach 32 MiB. Requests
 * with values of several KiB create few objects, so their dead buffers make the heap reach its
 * limit before either happens. That starts a full collection, which costs many times as much.
 */
export function collectYoungBuffers(): void {
  setFlagsFromString('--expose-gc');
  // The flag applies only to new contexts.
  collect = runInNewContext('globalThis.gc') as typeof collect;
}

/** Counts the bytes of a store write or point read, and runs a minor collection if one is due. */
export function countStoreBytes(bytes: number): void {
  uncheckedBytes += bytes;
  if (uncheckedBytes < CHECK_EVERY_BYTES) return;
  uncheckedBytes = 0;
  if (collect === undefined) return;
  const bufferBytes = getHeapStatistics().external_memory;
  minBytes = Math.min(minBytes, bufferBytes);
  if (bufferBytes - minBytes < MAX_GROWTH_BYTES) return;
  minBytes = Infinity;
  collect({ type: 'minor' });
}
