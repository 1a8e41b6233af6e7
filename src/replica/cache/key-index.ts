import { SMALL_BYTES } from '../../core/byte-budget.js';
import { DIGEST_BYTES, HEADER_BYTES } from '../../core/records/record.js';
import { Fingerprint, MAX_KEY_BYTES } from './fingerprint.js';
import { KeyFilter } from './key-filter.js';

// Slot n has the start of bucket n, and one entry, which may be in any bucket.
const BUCKET_AT = 0;
const NEXT_AT = 4;
/** The three parts of the fingerprint. The last takes the upper 23 bits of its three bytes. */
const FIRST_AT = 8;
const SECOND_AT = 12;
const THIRD_AT = 16;
const THIRD_SHIFT = 9;
/** The lowest bit of this byte: the entry has been used since the clock hand passed it. */
const USED_AT = 18;
/** The size of the record, rounded up to a power of `SIZE_STEP`. */
const SIZE_AT = 19;
const SIZE_STEP = 1.07;
const SIZES = Uint32Array.from({ length: 256 }, (_, power) => Math.ceil(SIZE_STEP ** power));
const HEADER_AT = 20;
const SLOT_BYTES = HEADER_AT + HEADER_BYTES;

/** The share of the filter, for each slot: enough for five times as many keys as there are slots. */
const FILTER_BYTES = 5;
export const INDEX_BYTES_A_KEY = SLOT_BYTES + FILTER_BYTES;

const PAGE_BITS = 12;
const PAGE_SLOTS = 1 << PAGE_BITS;
const NONE = -1;

/**
 * The header of each key's record, for as many keys as there is room for. A key for which the index
 * has no header is *left out*, and is noted in a Bloom filter. So of a key that it was told of, the
 * index has the last header, or {@link mayHave} is true. It never has an earlier header.
 *
 * It is a hash table with chains, by {@link Fingerprint}. It grows by one slot and one bucket at a
 * time (linear hashing, Litwin 1980), in pages that never move. So it takes memory only as keys
 * come, never pauses to grow, and makes no garbage. When it is full, a new key replaces one that
 * was not used lately (the clock algorithm, Corbató 1968).
 */
export class KeyIndex {
  readonly capacity: number;
  /** The largest record that it was told of, with its key, in bytes. */
  largest = 0;
  readonly #fingerprint: Fingerprint;
  readonly #leftOut: KeyFilter;
  readonly #pages: DataView[] = [];
  /** How many slots, and so buckets, are in use or free. */
  #slots = 0;
  /** How many keys have a header here. */
  size = 0;
  /** The first of the slots whose entries were removed. They form a chain too. */
  #free = NONE;
  #hand = 0;

  /** `seed` must be random and secret. */
  constructor(bytes: number, seed: Uint8Array) {
    this.capacity = Math.max(1, Math.floor(bytes / INDEX_BYTES_A_KEY));
    this.#fingerprint = new Fingerprint(seed);
    this.#leftOut = new KeyFilter(this.capacity * FILTER_BYTES);
  }

  /** The part of its memory that the index has not taken yet. */
  get unusedBytes(): number {
    return Math.max(this.capacity - this.#pages.length * PAGE_SLOTS, 0) * SLOT_BYTES;
  }

  /** A copy of the header. */
  get(key: Uint8Array): Uint8Array | undefined {
    const slot = this.#find(key);
    if (slot === NONE) return undefined;
    this.#setUsed(slot, 1);
    const page = this.#pageOf(slot);
    const at = offsetOf(slot) + HEADER_AT;
    const header = new Uint8Array(HEADER_BYTES);
    for (let i = 0; i < HEADER_BYTES; i++) header[i] = page.getUint8(at + i);
    return header;
  }

  /**
   * Copies the header into `target`, and returns the {@link roundedSize} of the record; undefined if
   * the key is not here. This is for scans, so it does not count as a use of the key.
   */
  copyHeader(key: Uint8Array, target: Uint8Array): number | undefined {
    const slot = this.#find(key);
    if (slot === NONE) return undefined;
    const page = this.#pageOf(slot);
    const at = offsetOf(slot) + HEADER_AT;
    for (let i = 0; i < HEADER_BYTES; i++) target[i] = page.getUint8(at + i);
    return this.#sizeAt(slot);
  }

  /** At least the bytes of the record, or 0 if that is at most `SMALL_BYTES` or it is not here. */
  sizeOf(key: Uint8Array): number {
    const bytes = this.largest <= SMALL_BYTES ? 0 : (this.bytesOf(key) ?? 0);
    return bytes <= SMALL_BYTES ? 0 : bytes;
  }

  /** At least the bytes of the record. Undefined if it is not here. */
  bytesOf(key: Uint8Array): number | undefined {
    const slot = this.#find(key);
    return slot === NONE ? undefined : this.#sizeAt(slot);
  }

  /** Whether the index has a header for the key, and it is not that of `record`. */
  contradicts(key: Uint8Array, record: Uint8Array | undefined): boolean {
    const slot = this.#find(key);
    if (slot === NONE) return false;
    if (record === undefined) return true;
    const page = this.#pageOf(slot);
    const at = offsetOf(slot) + HEADER_AT;
    for (let i = 0; i < DIGEST_BYTES; i++) if (page.getUint8(at + i) !== record[i]) return true;
    return false;
  }

  /** False if the index was never told of the key, or has removed it. */
  mayHave(key: Uint8Array): boolean {
    return this.#find(key) !== NONE || this.#mayBeLeftOut();
  }

  /**
   * Keeps the header, which is the first 25 bytes of `record`, and the size of the record. Returns by
   * about how many bytes the earlier record was larger; undefined if the index had none.
   */
  set(key: Uint8Array, record: Uint8Array, bytes = record.length): number | undefined {
    this.largest = Math.max(this.largest, key.length + bytes);
    const slot = this.#find(key);
    const before = slot === NONE ? undefined : this.#sizeAt(slot);
    if (key.length > MAX_KEY_BYTES) this.#noteLeftOut();
    else this.#write(slot === NONE ? this.#insert() : slot, record, bytes);
    return before && before - this.#sizeAt(slot);
  }

  /**
   * As {@link set}, for a record that may be outdated: does nothing if the index may have been told
   * of the key. Displaces no other key.
   */
  offer(key: Uint8Array, record: Uint8Array): void {
    this.largest = Math.max(this.largest, key.length + record.length);
    if (this.mayHave(key)) return;
    if (this.size === this.capacity || key.length > MAX_KEY_BYTES) this.#noteLeftOut();
    else this.#write(this.#insert(), record, record.length);
  }

  /** The key may have any record, or none. */
  leaveOut(key: Uint8Array): void {
    this.remove(key);
    this.#noteLeftOut();
  }

  /** The key has no record. Returns about how large it was; undefined if the index had none. */
  remove(key: Uint8Array): number | undefined {
    const slot = this.#find(key);
    if (slot === NONE) return undefined;
    this.#release(slot);
    return this.#sizeAt(slot);
  }

  /** Keeps the pages, which will be filled again. */
  clear(): void {
    this.#slots = this.size = this.#hand = 0;
    this.#free = NONE;
    this.#leftOut.clear();
  }

  /** The slot of the key, or NONE. Methods that take no key go on with this one. */
  #find(key: Uint8Array): number {
    this.#fingerprint.take(key);
    if (this.size === 0) return NONE;
    const { parts } = this.#fingerprint;
    let slot = this.#read(this.#bucketOf(parts[0] as number), BUCKET_AT);
    while (
      slot !== NONE &&
      (this.#read(slot, FIRST_AT) !== parts[0] ||
        this.#read(slot, SECOND_AT) !== parts[1] ||
        this.#read(slot, THIRD_AT) >>> THIRD_SHIFT !== parts[2])
    ) {
      slot = this.#read(slot, NEXT_AT);
    }
    return slot;
  }

  #mayBeLeftOut(): boolean {
    const { parts } = this.#fingerprint;
    return this.#leftOut.mayHave(parts[0] as number, parts[1] as number);
  }

  #noteLeftOut(): void {
    const { parts } = this.#fingerprint;
    this.#leftOut.add(parts[0] as number, parts[1] as number);
  }

  /** A new entry counts as unused, so keys that come once displace each other. */
  #insert(): number {
    if (this.size === this.capacity) this.#evict();
    let slot = this.#free;
    if (slot === NONE) slot = this.#grow();
    else this.#free = this.#read(slot, NEXT_AT);
    const { parts } = this.#fingerprint;
    this.#store(slot, FIRST_AT, parts[0] as number);
    this.#store(slot, SECOND_AT, parts[1] as number);
    this.#store(slot, THIRD_AT, (parts[2] as number) << THIRD_SHIFT);
    this.#link(slot);
    this.size += 1;
    return slot;
  }

  #write(slot: number, record: Uint8Array, bytes: number): void {
    const page = this.#pageOf(slot);
    page.setUint8(offsetOf(slot) + SIZE_AT, powerOf(bytes));
    const at = offsetOf(slot) + HEADER_AT;
    for (let i = 0; i < HEADER_BYTES; i++) page.setUint8(at + i, record[i] as number);
  }

  #sizeAt(slot: number): number {
    return SIZES[this.#pageOf(slot).getUint8(offsetOf(slot) + SIZE_AT)] as number;
  }

  /** All slots must have entries. The hand passes few, so that no call takes long. */
  #evict(): void {
    let slot = this.#hand;
    for (let passed = 0; passed < PAGE_SLOTS && this.#setUsed(slot, 0) === 1; passed++) {
      slot = (slot + 1) % this.capacity;
    }
    this.#hand = (slot + 1) % this.capacity;
    this.#leftOut.add(this.#read(slot, FIRST_AT), this.#read(slot, SECOND_AT));
    this.#release(slot);
  }

  /** Returns what the bit was. */
  #setUsed(slot: number, bit: 0 | 1): number {
    const page = this.#pageOf(slot);
    const at = offsetOf(slot) + USED_AT;
    const byte = page.getUint8(at);
    page.setUint8(at, (byte & ~1) | bit);
    return byte & 1;
  }

  #release(slot: number): void {
    let before = this.#bucketOf(this.#read(slot, FIRST_AT));
    let field = BUCKET_AT;
    for (; this.#read(before, field) !== slot; field = NEXT_AT) before = this.#read(before, field);
    this.#store(before, field, this.#read(slot, NEXT_AT));
    this.#store(slot, NEXT_AT, this.#free);
    this.#free = slot;
    this.size -= 1;
  }

  /** Adds a slot. Its bucket takes its entries from the one whose number lacks the highest bit. */
  #grow(): number {
    const added = this.#slots++;
    if (added === this.#pages.length * PAGE_SLOTS) {
      this.#pages.push(new DataView(new ArrayBuffer(PAGE_SLOTS * SLOT_BYTES)));
    }
    this.#store(added, BUCKET_AT, NONE);
    if (added === 0) return added;
    const split = added & (maskOf(added) >>> 1);
    let slot = this.#read(split, BUCKET_AT);
    this.#store(split, BUCKET_AT, NONE);
    while (slot !== NONE) {
      const next = this.#read(slot, NEXT_AT);
      this.#link(slot);
      slot = next;
    }
    return added;
  }

  #link(slot: number): void {
    const bucket = this.#bucketOf(this.#read(slot, FIRST_AT));
    this.#store(slot, NEXT_AT, this.#read(bucket, BUCKET_AT));
    this.#store(bucket, BUCKET_AT, slot);
  }

  /** The lowest bits of the hash; one bit fewer if that bucket does not exist yet. */
  #bucketOf(hash: number): number {
    const mask = maskOf(this.#slots);
    const bucket = hash & mask;
    return bucket < this.#slots ? bucket : bucket & (mask >>> 1);
  }

  #read(slot: number, field: number): number {
    return this.#pageOf(slot).getInt32(offsetOf(slot) + field);
  }

  #store(slot: number, field: number, value: number): void {
    this.#pageOf(slot).setInt32(offsetOf(slot) + field, value);
  }

  #pageOf(slot: number): DataView {
    return this.#pages[slot >>> PAGE_BITS] as DataView;
  }
}

/** The size that the index keeps for a record of this many bytes: up to 7 % more. */
export function roundedSize(bytes: number): number {
  return SIZES[powerOf(bytes)] ?? bytes;
}

function powerOf(bytes: number): number {
  return Math.ceil(Math.log(bytes) / Math.log(SIZE_STEP));
}

function offsetOf(slot: number): number {
  return (slot & (PAGE_SLOTS - 1)) * SLOT_BYTES;
}

/** All bits up to the highest one of a positive number. */
function maskOf(number: number): number {
  return -1 >>> Math.clz32(number);
}
