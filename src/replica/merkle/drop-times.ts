import { SEGMENTS } from '../../core/hash-tree.js';
import { hasExpiry, HEADER_BYTES, isTombstone, VERSION_OFFSET } from '../../core/records/record.js';
import { readWallMs } from '../../core/records/version.js';

/**
 * Tells tombstone garbage collection (GC) where to look in a partition. Without it, a single delete
 * would make a node read all keys of the partition to find the tombstone.
 *
 * GC drops the tombstones and expired values that are older than its *horizon*, an advancing
 * timestamp. A record's *drop time* is the wall time, in ms, that the horizon must reach to drop
 * it. This class stores the earliest drop time of the partition, and of each segment (Merkle tree
 * leaf).
 *
 * 1. Each write calls `track`, which can only lower the times.
 * 2. GC calls `findDueSegments` for the segments whose time the horizon has reached.
 * 3. GC cleans those segments inside `recompute`, and then calls `raiseToEarliestSegment`.
 *
 * A time may be too low, which costs a needless read, but never too high. The exception is a
 * corrupt record, which may be missed until the partition is counted again after the repair.
 */
export class DropTimes {
  /** The time of each segment. Undefined as long as they all equal `earliestMs`. */
  #segmentTimes: Float64Array | undefined;
  /** See {@link getOrCreateExpiringValueTimes}. */
  #expiringValueTimes: DropTimes | undefined;

  /** `earliestMs` is the partition's drop time, or Infinity if no record can be dropped. */
  constructor(public earliestMs = Infinity) {}

  /**
   * Lowers the times to cover a record in this segment. For a record without an expiry, its header
   * (the leading bytes with version and flags) is enough.
   */
  track(segment: number, record: Uint8Array): void {
    if (!isTombstone(record) && !hasExpiry(record)) return;
    // The expiry time follows the header. The horizon must pass both it and the record's version.
    const expiresAtMs = hasExpiry(record) ? readWallMs(record, HEADER_BYTES) : 0;
    const wallMs = Math.max(readWallMs(record, VERSION_OFFSET), expiresAtMs);
    const times = this.#times;
    times[segment] = Math.min(times[segment] as number, wallMs);
    this.earliestMs = Math.min(this.earliestMs, wallMs);
    if (!isTombstone(record)) this.#expiringValueTimes?.track(segment, record);
  }

  /**
   * Returns a second set of drop times, for the search for expired values. While a replica is down,
   * the horizon cannot advance, so old tombstones keep their segments due. The search would read
   * those segments again and again.
   *
   * The second set starts as a copy of this set, but tracks no tombstones from then on. It is
   * discarded when the horizon has advanced.
   */
  getOrCreateExpiringValueTimes(): DropTimes {
    if (this.#expiringValueTimes === undefined) {
      this.#expiringValueTimes = new DropTimes(this.earliestMs);
      this.#expiringValueTimes.#segmentTimes = this.#segmentTimes?.slice();
    }
    return this.#expiringValueTimes;
  }

  /**
   * Returns the segments in which a horizon at this time could drop a record, in ascending order.
   */
  findDueSegments(wallMs: number): number[] {
    const times = this.#times;
    const due: number[] = [];
    for (let index = 0; index < SEGMENTS; index++)
      if ((times[index] as number) <= wallMs) due.push(index);
    return due;
  }

  /**
   * Recomputes the times of these segments. `read` must call {@link track} for each record that
   * remains in them. Records that are written in the meantime are tracked by their writer.
   */
  async recompute(segments: readonly number[], read: () => Promise<void>): Promise<void> {
    const times = this.#times;
    for (const segment of segments) times[segment] = Infinity;
    try {
      await read();
    } catch (error) {
      // The true times are unknown now, so fall back to the partition's, which is never too high.
      for (const segment of segments) times[segment] = this.earliestMs;
      this.#expiringValueTimes = undefined;
      throw error;
    }
  }

  /**
   * Raises the partition's time to the minimum of its segments. No {@link recompute} may be
   * running.
   */
  raiseToEarliestSegment(): void {
    const earliestMs = this.#times.reduce((min, wallMs) => Math.min(min, wallMs));
    this.earliestMs = Math.max(this.earliestMs, earliestMs);
    this.#expiringValueTimes = undefined;
  }

  /**
   * Records that nothing is left to drop. The segments keep times that are too low, which is safe.
   */
  clear(): void {
    this.earliestMs = Infinity;
    this.#expiringValueTimes = undefined;
  }

  get #times(): Float64Array {
    return (this.#segmentTimes ??= new Float64Array(SEGMENTS).fill(this.earliestMs));
  }
}
