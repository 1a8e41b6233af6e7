const MIB = 1024 * 1024;
/** About how much native memory may wait. With less, collections would slow scans down more. */
const MAX_GARBAGE_BYTES = 12 * MIB;
/** V8 begins a full collection when array buffers have grown by more than 64 MiB. */
const TRIGGER_BYTES = 65 * MIB;

let garbageBytes = 0;

/**
 * The binding frees what an iterator has read only in a full garbage collection. V8 does not know of
 * that memory, so it may wait until there are hundreds of megabytes. Call this with the `bytes`
 * that a closed iterator keeps.
 *
 * A large array buffer makes V8 begin such a collection, which runs beside the program. The buffer
 * is never touched, so it takes no memory.
 */
export function leaveToCollector(bytes: number): void {
  garbageBytes += bytes;
  if (garbageBytes < MAX_GARBAGE_BYTES) return;
  garbageBytes = 0;
  try {
    // Bundlers drop a `new ArrayBuffer` that nothing uses. They keep this call.
    Buffer.allocUnsafeSlow(TRIGGER_BYTES);
  } catch {
    // There is no address space for it. V8 has collected before it gave up.
  }
}
