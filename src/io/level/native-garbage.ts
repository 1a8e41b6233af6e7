import { getHeapStatistics } from 'node:v8';

const MIB = 1024 * 1024;
/** About how much native memory may wait. With less, collections would slow scans down more. */
const MAX_GARBAGE_BYTES = 12 * MIB;
/** V8 begins a full collection when array buffers have grown by more than 64 MiB. */
const TRIGGER_BYTES = 65 * MIB;
const WATCH_MS = 20;

let garbageBytes = 0;

/**
 * The binding frees what an iterator has read only in a full garbage collection. V8 does not know of
 * that memory, so it may wait until there are hundreds of megabytes. Call this with the `bytes`
 * that a closed iterator keeps.
 */
export function leaveToCollector(bytes: number): void {
  garbageBytes += bytes;
  if (garbageBytes < MAX_GARBAGE_BYTES) return;
  garbageBytes = 0;
  collect();
}

/**
 * V8 lets up to 64 MiB of dead buffers wait for a collection, and the allocator keeps what it once
 * had. From this call on, a collection begins much sooner. Only for a process that runs nothing but
 * a node: it would slow a program with a large heap down.
 */
export function collectBuffersEarly(): void {
  let leastBytes = Infinity;
  setInterval(() => {
    const bytes = getHeapStatistics().external_memory;
    leastBytes = Math.min(leastBytes, bytes);
    if (bytes - leastBytes < MAX_GARBAGE_BYTES) return;
    leastBytes = Infinity;
    collect();
  }, WATCH_MS).unref();
}

/**
 * A large array buffer makes V8 begin a full collection, which runs beside the program. The buffer
 * is never touched, so it takes no memory.
 */
function collect(): void {
  try {
    // Bundlers drop a `new ArrayBuffer` that nothing uses. They keep this call.
    Buffer.allocUnsafeSlow(TRIGGER_BYTES);
  } catch {
    // There is no address space for it. V8 has collected before it gave up.
  }
}
