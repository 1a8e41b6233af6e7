import { getHeapStatistics, setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

const MIB = 1024 * 1024;
/** Buffers are measured after this many bytes were read or written, so an idle node pays nothing. */
const CHECK_EVERY_BYTES = MIB;
/** With less, more buffers would outlive two collections, and only a full one would free them. */
const MAX_GROWTH_BYTES = 8 * MIB;

let collect: ((options: { type: 'minor' }) => void) | undefined;
let uncheckedBytes = 0;
let leastBytes = Infinity;

/**
 * V8 collects the young generation when its objects fill it, or its buffers reach 32 MiB. Requests
 * with values of several KiB make few objects, and their dead buffers reach the limit of the heap
 * first. That starts a full collection, which costs many times as much. From this call on, the
 * young generation is collected before that. Only for a process that runs nothing but a node.
 */
export function collectYoungBuffers(): void {
  setFlagsFromString('--expose-gc');
  // The flag applies only to new contexts.
  collect = runInNewContext('globalThis.gc') as typeof collect;
}

/** Call this with the bytes of each write to the store, and each read by key. */
export function countStoreBytes(bytes: number): void {
  uncheckedBytes += bytes;
  if (uncheckedBytes < CHECK_EVERY_BYTES) return;
  uncheckedBytes = 0;
  if (collect === undefined) return;
  const bufferBytes = getHeapStatistics().external_memory;
  leastBytes = Math.min(leastBytes, bufferBytes);
  if (bufferBytes - leastBytes < MAX_GROWTH_BYTES) return;
  leastBytes = Infinity;
  collect({ type: 'minor' });
}
