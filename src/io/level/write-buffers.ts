import { existsSync } from 'node:fs';
import { WRITE_BUFFERS } from '../../core/memory-plan.js';

/** A buffer may grow to this fraction of its usual size, even if views pin the whole budget. */
const MIN_BUFFER_FRACTION = 1 / 16;

/**
 * A write buffer (memtable). It has its own write-ahead log, which LevelDB deletes after the flush.
 */
interface WriteBuffer {
  /** Undefined until its first write. */
  logPath: string | undefined;
  bytes: number;
}

/**
 * Keeps LevelDB's write buffers within their memory budget. Normally there are at most two: the
 * current buffer, and the previous one while it is being flushed. An open `StoreView` *pins* the
 * buffers that it began with, so they stay in memory even after their flush.
 *
 * Later buffers are therefore flushed early, when they reach half of the budget that is not pinned.
 * The limit is not strict: a flush that waits for a long compaction delays the next flush, and a
 * buffer can then reach its usual size.
 */
export class WriteBuffers {
  #current: WriteBuffer = { logPath: undefined, bytes: 0 };
  #previous: WriteBuffer | undefined;
  /** The buffers of each open view. */
  readonly #pins = new Set<readonly WriteBuffer[]>();
  /** The size at which the current buffer must be flushed. */
  #limitBytes = Infinity;

  constructor(private readonly bufferBytes: number) {}

  /** Counts a batch that went to this log. Returns whether its buffer must be flushed. */
  recordWritten(logPath: string, bytes: number): boolean {
    if (logPath !== this.#current.logPath) {
      this.recordSwitch();
      this.#current.logPath = logPath;
    }
    this.#current.bytes += bytes;
    return this.#current.bytes >= this.#limitBytes;
  }

  /** Call this when LevelDB has begun a new buffer. */
  recordSwitch(): void {
    if (this.#current.logPath === undefined) return;
    this.#previous = this.#current;
    this.#current = { logPath: undefined, bytes: 0 };
    this.#updateLimit();
  }

  /** Call this when a view is opened. Call the returned function when the view is closed. */
  pin(): () => void {
    const buffers = [this.#current];
    // If the previous buffer's log still exists, its flush has not ended, so the view reads it too.
    if (this.#previous?.logPath && existsSync(this.#previous.logPath)) buffers.push(this.#previous);
    this.#pins.add(buffers);
    this.#updateLimit();
    return () => {
      this.#pins.delete(buffers);
      this.#updateLimit();
    };
  }

  #updateLimit(): void {
    // `WRITE_BUFFERS` is the memory budget, in buffers of the usual size.
    let freeBytes = WRITE_BUFFERS * this.bufferBytes;
    for (const buffer of new Set([...this.#pins].flat()))
      if (buffer !== this.#current) freeBytes -= buffer.bytes;
    // Two buffers share the free budget: one that is filling, and one that is being flushed.
    const bytes = Math.max(freeBytes / 2, MIN_BUFFER_FRACTION * this.bufferBytes);
    // LevelDB flushes a full buffer by itself.
    this.#limitBytes = bytes < this.bufferBytes ? bytes : Infinity;
  }
}
