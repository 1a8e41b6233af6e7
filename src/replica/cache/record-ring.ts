import { HEADER_BYTES } from '../../core/records/record.js';
import { compareBytesAt, readI32, readU16, writeU16 } from '../../core/records/version.js';

/** Longer records are not kept, because a few of them would displace thousands. */
export const MAX_RECORD_BYTES = 4_096;
/** The length of each record is stored before it. */
const LENGTH_BYTES = 2;
const FIRST_BYTES = 8 * 1024 * 1024;

/** The table of places has a set of four for this many bytes of the ring. */
const WAYS = 4;
const BYTES_A_SET = 256;
const SET_BYTES = WAYS * Float64Array.BYTES_PER_ELEMENT;

/** The place of a record that was not kept. */
export const NOWHERE = 0;
const NO_WAY = -1;

/**
 * A ring buffer of records. A record stays at its place until newer ones have overwritten it, so
 * nothing has to be removed or garbage-collected. It is found by its header, which no other record
 * has. So whoever knows the current header of a key cannot get an outdated record.
 */
export class RecordRing {
  readonly #maxBytes: number;
  #buffer = new ArrayBuffer(0);
  #slab = new Uint8Array(this.#buffer);
  /** By the digest of the record. */
  #places = new Float64Array(0);
  /** Places keep growing from round to round. Those below `#end - #slab.length` are gone. */
  #end = NOWHERE + 1;
  #addedInRound = 0;

  /** `bytes`: the most that the ring and its table take. */
  constructor(bytes: number) {
    this.#maxBytes = Math.floor((bytes * BYTES_A_SET) / (BYTES_A_SET + SET_BYTES));
    this.#resize(FIRST_BYTES);
  }

  /**
   * Copies the record. `keys` is how many there are: the ring grows only if a round has no room for
   * a record of each. So a small store takes little memory, however often its records change.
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
   * If the record with this header is kept, keeps `record` instead, and returns true. It takes the
   * same place if it fits, so that writes do not push the records of other keys out.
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

  /** The place of the record with this header, or {@link NOWHERE}. */
  find(header: Uint8Array): number {
    const way = this.#wayOf(header);
    return way === NO_WAY ? NOWHERE : (this.#places[way] as number);
  }

  /**
   * The record at `place`, unless it has been overwritten. A view, valid until the next record is
   * added or replaced.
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

  /** The same as `place % length`, which is much slower for numbers that may exceed 32 bits. */
  #offsetOf(place: number): number {
    const { length } = this.#slab;
    return (place - Math.floor(place / length) * length) >>> 0;
  }

  #setOf(header: Uint8Array): number {
    return ((readI32(header, 0) >>> 2) % (this.#places.length / WAYS)) * WAYS;
  }

  #endRound(left: number, keys: number): void {
    const { length } = this.#slab;
    const rounds = keys / Math.max(this.#addedInRound, 1);
    if (rounds > 1 && length < this.#maxBytes) this.#resize(length * Math.ceil(rounds));
    else this.#end += left;
    this.#addedInRound = 0;
  }

  /** Drops all records: it skips a whole round, so that no earlier place is valid. */
  #resize(wanted: number): void {
    const bytes = Math.min(wanted, this.#maxBytes);
    this.#buffer = new ArrayBuffer(bytes);
    this.#slab = new Uint8Array(this.#buffer);
    this.#places = new Float64Array(Math.ceil(bytes / BYTES_A_SET) * WAYS);
    this.#end = (Math.ceil(this.#end / bytes) + 1) * bytes;
  }
}
