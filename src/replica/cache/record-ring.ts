// The replica's cache of whole records, which lets reads and Paxos prepares skip the disk.
// `KnownRecords` gets a key's current header from the key index, and looks the record up here by
// that header.

import { HEADER_BYTES } from '../../core/records/record.js';
import { compareBytesAt, readI32, readU16, writeU16 } from '../../core/records/version.js';

/** Larger records are not cached, because a few of them would evict thousands of small ones. */
export const MAX_RECORD_BYTES = 4_096;
/** The length of each record is stored before it. */
const LENGTH_BYTES = 2;
const FIRST_BYTES = 8 * 1024 * 1024;

/** The lookup table is 4-way set-associative, with one set per `RING_BYTES_PER_SET` of the ring. */
const WAYS = 4;
const BYTES_A_SET = 256;
const SET_BYTES = WAYS * Float64Array.BYTES_PER_ELEMENT;

/** The position that stands for a record that is not cached. */
export const NOWHERE = 0;
const NO_WAY = -1;

/**
 * A ring buffer of records. A record stays at its position until newer ones overwrite it, so
 * nothing has to be removed or garbage-collected. Records are looked up by their header, which is
 * unique. A caller that knows a key's current header therefore cannot get an outdated record.
 */
export class RecordRing {
  readonly #maxBytes: number;
  #buffer = new ArrayBuffer(0);
  #slab = new Uint8Array(this.#buffer);
  /** The lookup table. It holds record positions, in the set that each record's digest selects. */
  #places = new Float64Array(0);
  /**
   * The position of the next record. Positions keep growing from one lap of the ring to the next.
   * Those below `#end - #slab.length` have been overwritten.
   */
  #end = NOWHERE + 1;
  #addedInRound = 0;

  /** `bytes` is the memory limit for the ring and its lookup table together. */
  constructor(bytes: number) {
    this.#maxBytes = Math.floor((bytes * BYTES_A_SET) / (BYTES_A_SET + SET_BYTES));
    this.#resize(FIRST_BYTES);
  }

  /**
   * Copies the record into the cache. `keyCount` is the number of indexed keys. The ring grows only
   * if one lap cannot hold a record for each key, so a small store uses little memory however often
   * its records change.
   */
  add(record: Uint8Array, keys: number): void {
    const bytes = LENGTH_BYTES + record.length;
    if (record.length > MAX_RECORD_BYTES || bytes > this.#slab.length) return;
    const left = this.#slab.length - this.#offsetOf(this.#end);
    // A record does not wrap around the end.
    if (bytes >= left) this.#endRound(left, keys);
    this.#put(this.#end, record);
    this.#end += bytes;
    this.#addedInRound += 1;
  }

  /**
   * If the record with this header is cached, replaces it with `record` and returns true. The new
   * record reuses the position if it fits, so that writes do not evict the records of other keys.
   */
  replace(header: Uint8Array, record: Uint8Array, keys: number): boolean {
    const way = this.#wayOf(header);
    if (way === NO_WAY) return false;
    const place = this.#places[way] as number;
    this.#places[way] = NOWHERE;
    if (record.length > readU16(this.#slab, this.#offsetOf(place))) this.add(record, keys);
    else this.#put(place, record);
    return true;
  }

  /** Returns the position of the record with this header, or {@link NOT_CACHED}. */
  find(header: Uint8Array): number {
    const way = this.#wayOf(header);
    return way === NO_WAY ? NOWHERE : (this.#places[way] as number);
  }

  /**
   * Returns the record at `position`, or undefined if it has been overwritten. The result is a view
   * that is valid until the next record is added or replaced.
   */
  get(place: number): Uint8Array | undefined {
    const slab = this.#slab;
    if (place < this.#end - slab.length) return undefined;
    const at = this.#offsetOf(place);
    return new Uint8Array(this.#buffer, at + LENGTH_BYTES, readU16(slab, at));
  }

  #put(place: number, record: Uint8Array): void {
    const at = this.#offsetOf(place);
    writeU16(this.#slab, at, record.length);
    this.#slab.set(record, at + LENGTH_BYTES);
    const places = this.#places;
    const first = this.#setOf(record);
    let oldest = first;
    for (let way = first + 1; way < first + WAYS; way++) {
      if ((places[way] as number) < (places[oldest] as number)) oldest = way;
    }
    places[oldest] = place;
  }

  /** Returns the lookup table index of the record with this header, or NO_WAY. */
  #wayOf(header: Uint8Array): number {
    const slab = this.#slab;
    const first = this.#setOf(header);
    for (let way = first; way < first + WAYS; way++) {
      const place = this.#places[way] as number;
      if (place < this.#end - slab.length) continue;
      const at = this.#offsetOf(place) + LENGTH_BYTES;
      if (compareBytesAt(slab, at, header, 0, HEADER_BYTES) === 0) return way;
    }
    return NO_WAY;
  }

  /**
   * Equivalent to `position % length`, which is much slower for numbers that may exceed 32 bits.
   */
  #offsetOf(place: number): number {
    const { length } = this.#slab;
    return (place - Math.floor(place / length) * length) >>> 0;
  }

  /** Returns the lookup table index at which the header's set starts. */
  #setOf(header: Uint8Array): number {
    return ((readI32(header, 0) >>> 2) % (this.#places.length / WAYS)) * WAYS;
  }

  /**
   * Wraps around, or grows the ring if the finished lap added fewer records than there are keys.
   */
  #endRound(left: number, keys: number): void {
    const { length } = this.#slab;
    const rounds = keys / Math.max(this.#addedInRound, 1);
    if (rounds > 1 && length < this.#maxBytes) this.#resize(length * Math.ceil(rounds));
    else this.#end += left;
    this.#addedInRound = 0;
  }

  /**
   * Reallocates the ring and drops all records. Skipping a whole lap invalidates all old positions.
   */
  #resize(wanted: number): void {
    const bytes = Math.min(wanted, this.#maxBytes);
    this.#buffer = new ArrayBuffer(bytes);
    this.#slab = new Uint8Array(this.#buffer);
    this.#places = new Float64Array(Math.ceil(bytes / BYTES_A_SET) * WAYS);
    this.#end = (Math.ceil(this.#end / bytes) + 1) * bytes;
  }
}
