import { SEGMENTS } from '../../core/hash-tree.js';
import { hasExpiry, HEADER_BYTES, isTombstone, VERSION_AT } from '../../core/records/record.js';
import { readWallMs } from '../../core/records/version.js';

/**
 * For a partition and each of its segments: the earliest horizon, in wall ms, that could drop a
 * record. Without these times, a single delete would make a node read all keys of the partition to
 * find its tombstone.
 *
 * A time may be too low, but never too high. Only a damaged record may be missed, until the recount
 * that follows its repair.
 */
export class DropTimes {
  /** Undefined as long as all segments have the time of the partition. */
  #segments: Float64Array | undefined;
  /** See {@link trackValues}. */
  #values: DropTimes | undefined;

  /** `earliestMs` is Infinity if no record can be dropped. */
  constructor(public earliestMs = Infinity) {}

  /** The segment has this record. A header is enough, unless the record expires. */
  note(segment: number, record: Uint8Array): void {
    if (!isTombstone(record) && !hasExpiry(record)) return;
    const expiresAtMs = hasExpiry(record) ? readWallMs(record, HEADER_BYTES) : 0;
    const wallMs = Math.max(readWallMs(record, VERSION_AT), expiresAtMs);
    const times = this.#times;
    times[segment] = Math.min(times[segment] as number, wallMs);
    this.earliestMs = Math.min(this.earliestMs, wallMs);
    if (!isTombstone(record)) this.#values?.note(segment, record);
  }

  /**
   * The times of expiring values alone. While the horizon stands still, tombstones keep their
   * segments due, so the search for expired values needs times of its own. They begin as a copy of
   * these, and are discarded when the horizon has moved.
   */
  trackValues(): DropTimes {
    if (this.#values === undefined) {
      this.#values = new DropTimes(this.earliestMs);
      this.#values.#segments = this.#segments?.slice();
    }
    return this.#values;
  }

  /** The segments in which a horizon at this time could drop a record, in order. */
  dueAt(wallMs: number): number[] {
    const times = this.#times;
    const due: number[] = [];
    for (let at = 0; at < SEGMENTS; at++) if ((times[at] as number) <= wallMs) due.push(at);
    return due;
  }

  /**
   * Finds the times of these segments anew. `read` must {@link note} each record that stays in
   * them. Records that are written meanwhile are noted by their writer.
   */
  async renew(segments: readonly number[], read: () => Promise<void>): Promise<void> {
    const times = this.#times;
    for (const segment of segments) times[segment] = Infinity;
    try {
      await read();
    } catch (error) {
      for (const segment of segments) times[segment] = this.earliestMs;
      this.#values = undefined;
      throw error;
    }
  }

  /** Raises the time of the partition to that of its segments. No {@link renew} may be in progress. */
  raise(): void {
    const earliestMs = this.#times.reduce((least, wallMs) => Math.min(least, wallMs));
    this.earliestMs = Math.max(this.earliestMs, earliestMs);
    this.#values = undefined;
  }

  /** No record is left that could be dropped. Segments keep times that are too low, which is safe. */
  clear(): void {
    this.earliestMs = Infinity;
    this.#values = undefined;
  }

  get #times(): Float64Array {
    return (this.#segments ??= new Float64Array(SEGMENTS).fill(this.earliestMs));
  }
}
