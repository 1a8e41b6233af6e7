import { copyBytes } from '../../core/bytes.js';
import { readU16, writeU16 } from '../../core/records/version.js';
import { compareKeys, LONG_KEY_BYTES } from '../../core/scans/key-range.js';

/** The length of each key is stored before it. Keys have at most 4,096 bytes. */
const LENGTH_BYTES = 2;
/** A block reserves space for 50% more keys, and at least for this many short ones. */
const MIN_SPARE_KEYS = 32;
const SHORT_KEY_BYTES = 32;
/** The estimated size of a block's objects on the JavaScript heap. */
const OVERHEAD_BYTES = 1_024;

/**
 * One block of the sorted key cache that speeds up scans (sorted-keys.ts). It holds the keys of the
 * range [gte, lt) in a fixed-size buffer.
 *
 * New keys are appended, and only their offsets are kept sorted. An insertion therefore moves no
 * key, and a view of a key stays valid forever.
 */
export class KeyBlock {
  /** The inclusive start of the range. */
  readonly gte: Uint8Array;
  /** The exclusive end of the range. Empty if the range is unbounded. */
  readonly lt: Uint8Array;
  /** The number of keys in the block. */
  length = 0;
  /** The stored size of those keys. */
  keyBytes = 0;
  /** Whether a scan has read the block since it was created or last considered for eviction. */
  wasRead = false;
  /** The block's memory footprint, which never changes. */
  readonly bytes: number;
  readonly #buffer: ArrayBuffer;
  readonly #data: Uint8Array;
  /** The offset in `#data` of each key, in key order. */
  readonly #offsets: Uint32Array;
  /** The offset of the first free byte in `#data`. */
  #end = 0;

  /** `keys` must be sorted and distinct. */
  constructor(gte: Uint8Array, lt: Uint8Array, keys: readonly Uint8Array[]) {
    this.gte = copyBytes(gte);
    this.lt = copyBytes(lt);
    const keyBytes = keys.reduce((sum, key) => sum + LENGTH_BYTES + key.length, 0);
    const maxKeys = keys.length + Math.max(keys.length >> 1, MIN_SPARE_KEYS);
    const dataBytes = keyBytes + Math.max(keyBytes >> 1, MIN_SPARE_KEYS * SHORT_KEY_BYTES);
    this.#buffer = new ArrayBuffer(dataBytes);
    this.#data = new Uint8Array(this.#buffer);
    this.#offsets = new Uint32Array(maxKeys);
    this.bytes = OVERHEAD_BYTES + gte.length + lt.length + dataBytes + this.#offsets.byteLength;
    for (const key of keys) this.#offsets[this.length++] = this.#append(key);
  }

  keyAt(index: number): Uint8Array {
    const offset = this.#offsets[index] as number;
    return new Uint8Array(this.#buffer, offset + LENGTH_BYTES, readU16(this.#data, offset));
  }

  keys(): Uint8Array[] {
    return Array.from({ length: this.length }, (_, index) => this.keyAt(index));
  }

  /** Returns the index of the first key that is at or above `key`, by binary search. */
  lowerBound(key: Uint8Array): number {
    let low = 0;
    for (let high = this.length; low < high;) {
      const middle = (low + high) >>> 1;
      if (this.#compare(middle, key) < 0) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  /** Adds the key unless it is present. Returns false if the key is new and the block is full. */
  add(key: Uint8Array): boolean {
    const index = this.lowerBound(key);
    if (this.#hasKeyAt(index, key)) return true;
    const fits = this.#end + LENGTH_BYTES + key.length <= this.#data.length;
    if (!fits || this.length === this.#offsets.length) return false;
    this.#offsets.copyWithin(index + 1, index, this.length);
    this.length += 1;
    this.#offsets[index] = this.#append(key);
    return true;
  }

  /** Removes the key if it is present. Its bytes are not reclaimed. */
  remove(key: Uint8Array): void {
    const index = this.lowerBound(key);
    if (!this.#hasKeyAt(index, key)) return;
    this.#offsets.copyWithin(index, index + 1, this.length);
    this.length -= 1;
    this.keyBytes -= LENGTH_BYTES + key.length;
  }

  /** Writes the key's length and bytes at the end of `#data`, and returns their offset. */
  #append(key: Uint8Array): number {
    const offset = this.#end;
    writeU16(this.#data, offset, key.length);
    this.#data.set(key, offset + LENGTH_BYTES);
    this.#end += LENGTH_BYTES + key.length;
    this.keyBytes += LENGTH_BYTES + key.length;
    return offset;
  }

  #hasKeyAt(index: number, key: Uint8Array): boolean {
    return index < this.length && this.#compare(index, key) === 0;
  }

  /** Equivalent to `compareKeys(this.keyAt(index), key)`, but allocates no view for short keys. */
  #compare(index: number, key: Uint8Array): number {
    const data = this.#data;
    const offset = this.#offsets[index] as number;
    const length = readU16(data, offset);
    const commonLength = Math.min(length, key.length);
    if (commonLength > LONG_KEY_BYTES) return compareKeys(this.keyAt(index), key);
    for (let i = 0, position = offset + LENGTH_BYTES; i < commonLength; i++, position++) {
      const difference = (data[position] as number) - (key[i] as number);
      if (difference !== 0) return difference;
    }
    return length - key.length;
  }
}
