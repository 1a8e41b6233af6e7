import { SEGMENTS } from '../../core/hash-tree.js';
import { hasExpiry, HEADER_BYTES, isTombstone, VERSION_AT } from '../../core/records/record.js';
import { readWallMs } from '../../core/records/version.js';

/**
 * From which wall time on, in ms, a horizon could drop a record of a partition, and of each of its
 * segments. A time may be too low, but never too high. Without them, a single delete would make a
 * node read all keys of the partition to find its tombstone.
 */
export class DropTimes {
  #earliestMs: number;
  /** Undefined as long as all segments have the time of the partition. */
  #segments: Float64Array | undefined;

  constructor(earliestMs = Infinity) {
    this.#earliestMs = earliestMs;
  }

  /** Infinity if no record can be dropped. */
  get earliestMs(): number {
    return this.#earliestMs;
  }

  /** The segment has this record. A header is enough, unless the record expires. */
  note(segment: number, record: Uint8Array): void {
    if (isTombstone(record)) {
      this.lower(segment, readWallMs(record, VERSION_AT));
    } else if (hasExpiry(record)) {
      const expiresAtMs = readWallMs(record, HEADER_BYTES);
      this.lower(segment, Math.max(readWallMs(record, VERSION_AT), expiresAtMs));
    }
  }

  lower(segment: number, wallMs: number): void {
    const times = this.#times;
    times[segment] = Math.min(times[segment] as number, wallMs);
    this.#earliestMs = Math.min(this.#earliestMs, wallMs);
  }

  /** The segments in which a horizon at this time could drop a record, in order. */
  dueAt(wallMs: number): number[] {
    const times = this.#times;
    const due: number[] = [];
    for (let at = 0; at < SEGMENTS; at++) if ((times[at] as number) <= wallMs) due.push(at);
    return due;
  }

  /**
   * Call this before the segment is read, and then {@link note} each record that stays. Records
   * that are written meanwhile are noted by their writer.
   */
  forget(segment: number): void {
    this.#times[segment] = Infinity;
  }

  /** Raises the time of the partition to that of its segments. None may be half read. */
  raise(): void {
    const earliestMs = this.#times.reduce((least, wallMs) => Math.min(least, wallMs));
    this.#earliestMs = Math.max(this.#earliestMs, earliestMs);
  }

  /** The partition has no record that could be dropped. */
  clear(): void {
    this.#earliestMs = Infinity;
  }

  get #times(): Float64Array {
    return (this.#segments ??= new Float64Array(SEGMENTS).fill(this.#earliestMs));
  }
}
