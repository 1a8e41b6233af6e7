import { existsSync } from 'node:fs';
import { WRITE_BUFFERS } from '../../core/memory-plan.js';

/** Even if views pin the whole budget, a buffer takes this share of its usual size. */
const MIN_BUFFER_FRACTION = 1 / 16;

/** A memtable. It has its own write-ahead log, which LevelDB deletes after the flush. */
interface PendingWrites {
  /** Undefined until its first write. */
  logPath: string | undefined;
  bytes: number;
}

/**
 * Keeps LevelDB's write buffers within their budget. One is being filled, and the previous one may
 * still be flushing. A view *pins* those two until it is closed, so the later ones are flushed
 * early, at half of what is left. A flush that waits for a long compaction delays the next one, and
 * buffers can then reach their usual size.
 */
export class WriteBuffers {
  #current: PendingWrites = { logPath: undefined, bytes: 0 };
  #previous: PendingWrites | undefined;
  /** The buffers of each open view. */
  readonly #pins = new Set<readonly PendingWrites[]>();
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

  /** Call this when a view is opened, and the result when it is closed. */
  pin(): () => void {
    const buffers = [this.#current];
    if (this.#previous?.logPath && existsSync(this.#previous.logPath)) buffers.push(this.#previous);
    this.#pins.add(buffers);
    this.#updateLimit();
    return () => {
      this.#pins.delete(buffers);
      this.#updateLimit();
    };
  }

  #updateLimit(): void {
    let freeBytes = WRITE_BUFFERS * this.bufferBytes;
    for (const buffer of new Set([...this.#pins].flat()))
      if (buffer !== this.#current) freeBytes -= buffer.bytes;
    const bytes = Math.max(freeBytes / 2, MIN_BUFFER_FRACTION * this.bufferBytes);
    // LevelDB flushes a full buffer by itself.
    this.#limitBytes = bytes < this.bufferBytes ? bytes : Infinity;
  }
}
