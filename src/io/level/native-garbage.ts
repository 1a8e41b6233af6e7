// Triggers full garbage collections to bound memory outside the JavaScript heap: what LevelDB's
// native binding retains for closed iterators, and unreachable buffers.

import { getHeapStatistics } from 'node:v8';

const MIB = 1024 * 1024;
/**
 * Roughly how much native memory may await collection. A lower limit would slow scans down more.
 */
const MAX_GARBAGE_BYTES = 12 * MIB;
/** V8 begins a full collection when array buffers have grown by more than 64 MiB. */
const TRIGGER_BYTES = 65 * MIB;
const CHECK_INTERVAL_MS = 20;

/** Roughly what the binding retains for a closed iterator, besides its bounds and its last read. */
export const ITERATOR_BYTES = 512;

let garbageBytes = 0;

/**
 * Records the `bytes` that a closed iterator retains, and triggers a collection once enough have
 * accumulated. The binding frees this memory only in a full garbage collection. V8 is unaware of
 * it, and could otherwise let it grow to hundreds of megabytes.
 */
export function recordNativeGarbage(bytes: number): void {
  garbageBytes += bytes;
  if (garbageBytes < MAX_GARBAGE_BYTES) return;
  garbageBytes = 0;
  triggerFullGc();
}

/**
 * Starts a timer that triggers a collection whenever buffer memory has grown by
 * `MAX_GARBAGE_BYTES`. By default, V8 lets up to 64 MiB of dead buffers accumulate, and the
 * allocator does not return that memory. Call this only in a process that runs nothing but a node,
 * because it would slow down a program with a large heap.
 */
export function collectBuffersEarly(): void {
  // The lowest buffer memory seen since the last collection, from which growth is measured.
  let minBytes = Infinity;
  setInterval(() => {
    const bytes = getHeapStatistics().external_memory;
    minBytes = Math.min(minBytes, bytes);
    if (bytes - minBytes < MAX_GARBAGE_BYTES) return;
    minBytes = Infinity;
    triggerFullGc();
  }, CHECK_INTERVAL_MS).unref();
}

/**
 * Allocates a large array buffer, which makes V8 start a concurrent full collection. The buffer is
 * never touched, so it uses no physical memory.
 */
function triggerFullGc(): void {
  try {
    // Bundlers would remove an unused `new ArrayBuffer`, but they keep this call.
    Buffer.allocUnsafeSlow(TRIGGER_BYTES);
  } catch {
    // The allocation failed for lack of address space, but V8 ran a collection before giving up.
  }
}
