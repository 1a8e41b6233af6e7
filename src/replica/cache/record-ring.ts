// The replica's cache of whole records, which lets reads and Paxos prepares skip the disk. Records
// are looked up not by key, but by their *header*: their first 25 bytes, with digest, flags and
// version. The caller (`KnownRecords`) gets a key's current header from the in-memory key index.

import { HEADER_BYTES } from '../../core/records/record.js';
import { compareBytesAt, readI32, readU16, writeU16 } from '../../core/records/version.js';

/** Larger records are not cached, because a few of them would evict thousands of small ones. */
export const MAX_RECORD_BYTES = 4_096;
/** The length of each record is stored before it. */
const LENGTH_BYTES = 2;
const INITIAL_RING_BYTES = 8 * 1024 * 1024;

/**
 * The lookup table is 4-way set-associative, like a CPU cache: a record's digest selects one *set*
 * of four cells (*ways*), and any of them may hold the record's position. There is one set per
 * `RING_BYTES_PER_SET` of the ring.
 */
const WAYS = 4;
const RING_BYTES_PER_SET = 256;
const SET_BYTES = WAYS * Float64Array.BYTES_PER_ELEMENT;

/**
 * The position that stands for a record that is not cached. It lies below all valid positions, so
 * it needs no special case: it counts as overwritten.
 */
export const NOT_CACHED = 0;
const NO_WAY = -1;

/**
 * A ring buffer of records. A record stays at its position until newer ones overwrite it, so
 * nothing has to be removed or garbage-collected. Records are looked up by their header, which is
 * unique. A caller that knows a key's current header therefore cannot get an outdated record.
 */
export class RecordRing {
  readonly #maxBytes: number;
  #buffer = new ArrayBuffer(0);
  #ring = new Uint8Array(this.#buffer);
  /** The lookup table. It holds record positions, in the set that each record's digest selects. */
  #positions = new Float64Array(0);
  /**
   * The position of the next record. A position is a byte offset that does not wrap: it keeps
   * growing from one *lap* (pass through the ring) to the next. A record has been overwritten once
   * its position is more than the ring's length below this one.
   */
  #end = NOT_CACHED + 1;
  /** The number of records added during the current lap. */
  #addedInLap = 0;

  /** `bytes` is the memory limit for the ring and its lookup table together. */
  constructor(bytes: number) {
    this.#maxBytes = Math.floor((bytes * RING_BYTES_PER_SET) / (RING_BYTES_PER_SET + SET_BYTES));
    this.#resize(INITIAL_RING_BYTES);
  }

  /**
   * Copies the record into the cache. `keyCount` is the number of indexed keys. The ring grows only
   * if one lap cannot hold a record for each key, so a small store uses little memory however often
   * its records change.
   */
  add(record: Uint8Array, keyCount: number): void {
    const bytes = LENGTH_BYTES + record.length;
    if (record.length > MAX_RECORD_BYTES || bytes > this.#ring.length) return;
    const remainingBytes = this.#ring.length - this.#offsetOf(this.#end);
    // A record never wraps around the end of the ring. If it does not fit, it starts the next lap.
    if (bytes >= remainingBytes) this.#endLap(remainingBytes, keyCount);
    this.#put(this.#end, record);
    this.#end += bytes;
    this.#addedInLap += 1;
  }

  /**
   * If the record with this header is cached, replaces it with `record` and returns true. The new
   * record reuses the position if it fits, so that writes do not evict the records of other keys.
   */
  replace(header: Uint8Array, record: Uint8Array, keyCount: number): boolean {
    const way = this.#findWay(header);
    if (way === NO_WAY) return false;
    const position = this.#positions[way] as number;
    this.#positions[way] = NOT_CACHED;
    if (record.length > readU16(this.#ring, this.#offsetOf(position))) this.add(record, keyCount);
    else this.#put(position, record);
    return true;
  }

  /** Returns the position of the record with this header, or {@link NOT_CACHED}. */
  find(header: Uint8Array): number {
    const way = this.#findWay(header);
    return way === NO_WAY ? NOT_CACHED : (this.#positions[way] as number);
  }

  /**
   * Returns the record at `position`, or undefined if it has been overwritten. The result is a view
   * that is valid until the next record is added or replaced.
   */
  get(position: number): Uint8Array | undefined {
    const ringBytes = this.#ring;
    if (position < this.#end - ringBytes.length) return undefined;
    const offset = this.#offsetOf(position);
    return new Uint8Array(this.#buffer, offset + LENGTH_BYTES, readU16(ringBytes, offset));
  }

  /**
   * Writes the record at `position`. In the record's set, it takes the way with the oldest
   * position.
   */
  #put(position: number, record: Uint8Array): void {
    const offset = this.#offsetOf(position);
    writeU16(this.#ring, offset, record.length);
    this.#ring.set(record, offset + LENGTH_BYTES);
    const positions = this.#positions;
    const setStart = this.#setStart(record);
    let oldestWay = setStart;
    for (let way = setStart + 1; way < setStart + WAYS; way++) {
      if ((positions[way] as number) < (positions[oldestWay] as number)) oldestWay = way;
    }
    positions[oldestWay] = position;
  }

  /** Returns the lookup table index of the record with this header, or NO_WAY. */
  #findWay(header: Uint8Array): number {
    const ringBytes = this.#ring;
    const setStart = this.#setStart(header);
    for (let way = setStart; way < setStart + WAYS; way++) {
      const position = this.#positions[way] as number;
      if (position < this.#end - ringBytes.length) continue;
      const offset = this.#offsetOf(position) + LENGTH_BYTES;
      if (compareBytesAt(ringBytes, offset, header, 0, HEADER_BYTES) === 0) return way;
    }
    return NO_WAY;
  }

  /**
   * Equivalent to `position % length`, which is much slower for numbers that may exceed 32 bits.
   */
  #offsetOf(position: number): number {
    const { length } = this.#ring;
    return (position - Math.floor(position / length) * length) >>> 0;
  }

  /** Returns the lookup table index at which the header's set starts. */
  #setStart(header: Uint8Array): number {
    // A header begins with the record's digest, which serves as the hash. The shift makes it a
    // small non-negative integer.
    return ((readI32(header, 0) >>> 2) % (this.#positions.length / WAYS)) * WAYS;
  }

  /**
   * Starts the next lap, or grows the ring if the finished lap held fewer records than there are
   * keys. For example, if a lap held 1,000 records and there are 2,500 keys, the ring triples.
   */
  #endLap(remainingBytes: number, keyCount: number): void {
    const { length } = this.#ring;
    const lapsNeeded = keyCount / Math.max(this.#addedInLap, 1);
    if (lapsNeeded > 1 && length < this.#maxBytes) this.#resize(length * Math.ceil(lapsNeeded));
    else this.#end += remainingBytes;
    this.#addedInLap = 0;
  }

  /** Reallocates the ring and drops all records. */
  #resize(wantedBytes: number): void {
    const bytes = Math.min(wantedBytes, this.#maxBytes);
    this.#buffer = new ArrayBuffer(bytes);
    this.#ring = new Uint8Array(this.#buffer);
    this.#positions = new Float64Array(Math.ceil(bytes / RING_BYTES_PER_SET) * WAYS);
    // Callers may still hold old positions. Round up to the start of a lap, and skip one more lap,
    // so that those positions count as overwritten.
    this.#end = (Math.ceil(this.#end / bytes) + 1) * bytes;
  }
}
