// The replica's in-memory index from each key to the header of its record (digest, flags and
// version). It lets writes and header reads skip the disk. `KnownRecords`, which owns the replica's
// caches, updates the index whenever the store changes.

import { SMALL_BYTES } from '../../core/byte-budget.js';
import type { KeyHash } from '../../core/cluster/key-groups.js';
import { invariant } from '../../core/invariant.js';
import { INDEX_BYTES_PER_KEY } from '../../core/memory-plan.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import { readI32, writeU32 } from '../../core/records/version.js';
import { Fingerprint, MAX_KEY_BYTES } from './fingerprint.js';
import { KeyFilter } from './key-filter.js';

// The index is an array of fixed-size *slots*. Slot n serves two independent purposes: it holds the
// head pointer of hash bucket n, and one *entry* (the data of one key), which may belong to any
// bucket's chain. These are the byte offsets of a slot's fields:
//
//   head of bucket (4) | next in chain (4) | fingerprint, used bit (11) | size (1) | header (25)
const BUCKET_AT = 0;
const NEXT_AT = 4;
/** The three parts of the fingerprint. The third takes the upper 23 bits of its three bytes. */
const FINGERPRINT_0_AT = 8;
const FINGERPRINT_1_AT = 12;
const FINGERPRINT_2_AT = 16;
const FINGERPRINT_2_SHIFT = 9;
/**
 * The lowest bit of this byte is the *used bit*, which protects a recently used entry from
 * eviction.
 */
const USED_AT = 18;
/** The record's size, rounded up to a power of `SIZE_STEP` and stored as the exponent. */
const SIZE_AT = 19;
const SIZE_STEP = 1.07;
/** The size in bytes that each stored exponent stands for. */
const SIZES = Uint32Array.from({ length: 256 }, (_, power) => Math.ceil(SIZE_STEP ** power));
const HEADER_AT = 20;
/** A header is copied as six words of four bytes, and this last byte. */
const LAST_HEADER_BYTE = HEADER_BYTES - 1;
const SLOT_BYTES = HEADER_AT + HEADER_BYTES;

/**
 * Bloom filter bytes per slot: a key's 50 bytes of memory, minus the slot's 45. At one byte per
 * key, the filter holds five times as many keys as the index.
 */
const FILTER_BYTES = INDEX_BYTES_PER_KEY - SLOT_BYTES;

/** Slots are allocated in pages of 2^12. */
const PAGE_BITS = 12;
const PAGE_SLOTS = 1 << PAGE_BITS;
/** The null slot number: the end of a chain, or a key that was not found. */
const NONE = -1;

/** How many keys are looked up together, and the most that {@link KeyIndex.copyHeaders} takes. */
export const MAX_BATCH_KEYS = 64;

/** One key for {@link KeyIndex.copyHeaders}. */
export interface HeaderLookup {
  readonly key: Uint8Array;
  readonly keyHash: KeyHash;
  /** A key that is not wanted is skipped, and counts as not indexed. */
  readonly isWanted: boolean;
  /** Receives the record's {@link roundedSize}, or undefined if the key is not indexed. */
  size: number | undefined;
}

/**
 * Stores the record header of as many keys as fit in its memory. A key whose header is not stored
 * is *unindexed*, and is recorded in a Bloom filter instead. For every key that was added, the
 * index therefore has the latest header, or at least {@link mayHave} is true. It never has an
 * outdated header.
 *
 * The index is a chained hash table, keyed by {@link Fingerprint}. It grows by one slot and one
 * bucket at a time (linear hashing, Litwin 1980), in pages that never move. It thus allocates
 * memory only as keys arrive, never pauses to rehash, and creates no garbage. When it is full, a
 * new key evicts one that was not used recently (the clock algorithm, Corbató 1968).
 */
export class KeyIndex {
  /** The maximum number of entries. */
  capacity: number;
  /** The size of the largest record seen so far, including its key. */
  maxEntryBytes = 0;
  readonly #fingerprint: Fingerprint;
  /** The results of `#findSlots`: each key's fingerprint (three numbers per key), and its slot. */
  readonly #batchParts = new Int32Array(3 * MAX_BATCH_KEYS);
  readonly #batchSlots = new Int32Array(MAX_BATCH_KEYS);
  readonly #unindexedFilter: KeyFilter;
  readonly #filterBytes: number;
  readonly #pages: DataView[] = [];
  /** The number of allocated slots, which is also the number of buckets. */
  #slotCount = 0;
  /** The number of keys whose header is stored. Their entries are in the first slots. */
  size = 0;
  /** The slot that the clock algorithm considers next for eviction. */
  #clockHand = 0;

  /** `seed` must be random and secret. */
  constructor(bytes: number, seed: Uint8Array) {
    this.capacity = Math.max(1, Math.floor(bytes / INDEX_BYTES_PER_KEY));
    this.#fingerprint = new Fingerprint(seed);
    this.#filterBytes = this.capacity * FILTER_BYTES;
    this.#unindexedFilter = new KeyFilter(this.#filterBytes);
  }

  /**
   * Lowers the memory limit, evicts the keys that no longer fit, and frees their pages. The filter
   * keeps its size, and one page always stays.
   */
  shrink(bytes: number): void {
    const slotBytes = Math.max(bytes - this.#filterBytes, PAGE_SLOTS * SLOT_BYTES);
    this.capacity = Math.min(this.capacity, Math.floor(slotBytes / SLOT_BYTES));
    this.#clockHand %= this.capacity;
    while (this.size > this.capacity) this.#evict(--this.size);
    while (this.#slotCount > this.capacity) this.#removeLastBucket();
    this.#pages.splice(Math.ceil(this.capacity / PAGE_SLOTS));
  }

  /** The part of its memory budget that the index has not allocated yet. */
  get unusedBytes(): number {
    return Math.max(this.capacity - this.#pages.length * PAGE_SLOTS, 0) * SLOT_BYTES;
  }

  /** Returns a copy of the key's header, if it is indexed, and marks the entry as recently used. */
  get(key: Uint8Array): Uint8Array | undefined {
    const slot = this.#findSlot(key);
    return slot === NONE ? undefined : this.#useHeader(slot);
  }

  /**
   * Like {@link get} for each key, but faster in a large index. A key without a header is
   * 'unindexed' if {@link mayHave} is true for it, and otherwise 'absent'.
   */
  getMany(keys: readonly Uint8Array[]): (Uint8Array | 'unindexed' | 'absent')[] {
    const parts = this.#batchParts;
    return keys.map((_, i) => {
      const slot = this.#findSlotInBatch(keys, i);
      if (slot !== NONE) return this.#useHeader(slot);
      const at = 3 * (i % MAX_BATCH_KEYS);
      const mayHave = this.#unindexedFilter.mayHave(parts[at] as number, parts[at + 1] as number);
      return mayHave ? 'unindexed' : 'absent';
    });
  }

  /** Marks the key's entry as recently used. Returns false if the key is not indexed. */
  markUsed(key: Uint8Array): boolean {
    const slot = this.#findSlot(key);
    if (slot !== NONE) this.#swapUsedBit(slot, 1);
    return slot !== NONE;
  }

  /**
   * Copies the header into `target`, and returns the record's {@link roundedSize}, or undefined if
   * the key is not indexed. This is meant for scans, so it does not mark the entry as used.
   */
  copyHeader(key: Uint8Array, target: Uint8Array): number | undefined {
    const slot = this.#findSlot(key);
    if (slot === NONE) return undefined;
    this.#readHeader(slot, target);
    return this.#sizeAt(slot);
  }

  /**
   * Like {@link copyHeader}, for up to {@link MAX_BATCH_KEYS} keys. The header of `lookups[i]` goes
   * to `target` at `i * HEADER_BYTES`.
   */
  copyHeaders(lookups: readonly HeaderLookup[], target: DataView): void {
    invariant(lookups.length <= MAX_BATCH_KEYS, 'too many keys were looked up in one batch');
    const keys = lookups.map(({ key, isWanted }) => (isWanted ? key : undefined));
    for (let i = 0; i < lookups.length; i++) {
      const slot = this.#findSlotInBatch(keys, i);
      (lookups[i] as HeaderLookup).size = slot === NONE ? undefined : this.#sizeAt(slot);
      if (slot === NONE) continue;
      const page = this.#pageOf(slot);
      const from = offsetOf(slot) + HEADER_AT;
      const to = i * HEADER_BYTES;
      for (let at = 0; at < LAST_HEADER_BYTE; at += 4)
        target.setInt32(to + at, page.getInt32(from + at));
      target.setUint8(to + LAST_HEADER_BYTE, page.getUint8(from + LAST_HEADER_BYTE));
    }
  }

  /**
   * Returns the size that memory budgets charge for the key's record. That is the rounded size if
   * it is known to exceed `SMALL_BYTES` (1 KiB), and otherwise 0.
   */
  sizeOf(key: Uint8Array): number {
    // Skip the lookup if every record is small.
    const bytes = this.maxEntryBytes <= SMALL_BYTES ? 0 : (this.recordSize(key) ?? 0);
    return bytes <= SMALL_BYTES ? 0 : bytes;
  }

  /** Returns the record's size in bytes, rounded up, or undefined if the key is not indexed. */
  recordSize(key: Uint8Array): number | undefined {
    const slot = this.#findSlot(key);
    return slot === NONE ? undefined : this.#sizeAt(slot);
  }

  /** Returns whether the index has a header for the key that does not match `record`. */
  contradicts(key: Uint8Array, record: Uint8Array | undefined): boolean {
    const slot = this.#findSlot(key);
    if (slot === NONE) return false;
    if (record === undefined) return true;
    const page = this.#pageOf(slot);
    const offset = offsetOf(slot) + HEADER_AT;
    // A header begins with the record's digest of two words.
    return (
      page.getInt32(offset) !== readI32(record, 0) ||
      page.getInt32(offset + 4) !== readI32(record, 4)
    );
  }

  /** Returns false only if the key was never added, or has been removed. */
  mayHave(key: Uint8Array): boolean {
    return this.#findSlot(key) !== NONE || this.#mayLastKeyBeUnindexed();
  }

  /**
   * Stores the header (the first 25 bytes of `record`) and the record's size. Pass `recordBytes` if
   * `record` is only a header. Returns approximately how many bytes larger the previous record was,
   * or undefined if the key was not indexed.
   */
  set(key: Uint8Array, record: Uint8Array, recordBytes = record.length): number | undefined {
    this.maxEntryBytes = Math.max(this.maxEntryBytes, key.length + recordBytes);
    const slot = this.#findSlot(key);
    // A key that is too long has no fingerprint of its own, so it cannot be indexed.
    if (key.length > MAX_KEY_BYTES) this.#addLastKeyToFilter();
    else if (slot === NONE) this.#writeHeader(this.#insertLastKey(), record, recordBytes);
    else return this.#replaceHeader(slot, record, recordBytes);
    return undefined;
  }

  /** Like {@link set} for each key and its whole record, but faster in a large index. */
  setMany(keys: readonly Uint8Array[], records: readonly Uint8Array[]): (number | undefined)[] {
    const shrinkBytes = keys.map((key, i) => {
      const slot = this.#findSlotInBatch(keys, i);
      if (slot === NONE || key.length > MAX_KEY_BYTES) return undefined;
      const record = records[i] as Uint8Array;
      this.maxEntryBytes = Math.max(this.maxEntryBytes, key.length + record.length);
      return this.#replaceHeader(slot, record, record.length);
    });
    // Now insert the keys that were not indexed. That must come last, because an insertion may
    // evict an entry whose slot the batch lookup has already returned.
    for (let i = 0; i < keys.length; i++)
      shrinkBytes[i] ??= this.set(keys[i] as Uint8Array, records[i] as Uint8Array);
    return shrinkBytes;
  }

  /**
   * Like {@link set}, for a record that may be outdated. Does nothing if the key may have been
   * added already, because the index may then have seen a newer record. Never evicts another key.
   */
  setIfUnknown(key: Uint8Array, record: Uint8Array): void {
    this.maxEntryBytes = Math.max(this.maxEntryBytes, key.length + record.length);
    if (this.mayHave(key)) return;
    if (this.size === this.capacity || key.length > MAX_KEY_BYTES) this.#addLastKeyToFilter();
    else this.#writeHeader(this.#insertLastKey(), record, record.length);
  }

  /** Drops the key's entry and adds the key to the filter: it may now have any record, or none. */
  markUnindexed(key: Uint8Array): void {
    // `remove` also computes the key's fingerprint, which `#addLastKeyToFilter` needs.
    this.remove(key);
    this.#addLastKeyToFilter();
  }

  /** Removes a key whose record is gone. Returns the record's rounded size, if it was indexed. */
  remove(key: Uint8Array): number | undefined {
    const slot = this.#findSlot(key);
    if (slot === NONE) return undefined;
    const bytes = this.#sizeAt(slot);
    this.#unlink(slot);
    // Move the last entry into the hole, so that the entries stay in the first slots.
    if (slot < --this.size) this.#moveEntry(this.size, slot);
    return bytes;
  }

  /** Removes all entries, but keeps the pages for reuse. */
  clear(): void {
    this.#slotCount = this.size = this.#clockHand = 0;
    this.#unindexedFilter.clear();
  }

  /**
   * Returns the key's slot, or NONE. As a side effect, it leaves the key's fingerprint in
   * `#fingerprint`, for the methods that have `LastKey` in their names.
   */
  #findSlot(key: Uint8Array): number {
    this.#fingerprint.compute(key);
    const { parts } = this.#fingerprint;
    return this.#searchChain(this.#headOfChain(parts[0] as number), parts, 0);
  }

  /**
   * Returns the slot of `keys[i]`, or NONE. Call this for all keys in order, and neither add nor
   * remove entries in between.
   */
  #findSlotInBatch(keys: readonly (Uint8Array | undefined)[], i: number): number {
    if (i % MAX_BATCH_KEYS === 0) this.#findSlots(keys, i);
    return this.#batchSlots[i % MAX_BATCH_KEYS] as number;
  }

  /**
   * Looks up one batch of keys from `start` on. A lookup waits for memory two or three times in a
   * row. So each loop takes one step for all keys, which lets the CPU overlap the waits.
   */
  #findSlots(keys: readonly (Uint8Array | undefined)[], start: number): void {
    const { parts } = this.#fingerprint;
    const batchParts = this.#batchParts;
    const slots = this.#batchSlots;
    const count = Math.min(keys.length - start, MAX_BATCH_KEYS);
    for (let i = 0; i < count; i++) {
      const key = keys[start + i];
      if (key === undefined) continue;
      this.#fingerprint.compute(key);
      batchParts[3 * i] = parts[0] as number;
      batchParts[3 * i + 1] = parts[1] as number;
      batchParts[3 * i + 2] = parts[2] as number;
    }
    for (let i = 0; i < count; i++) {
      const isWanted = keys[start + i] !== undefined;
      slots[i] = isWanted ? this.#headOfChain(batchParts[3 * i] as number) : NONE;
    }
    for (let i = 0; i < count; i++)
      slots[i] = this.#searchChain(slots[i] as number, batchParts, 3 * i);
  }

  #headOfChain(hash: number): number {
    return this.size === 0 ? NONE : this.#readField(this.#bucketOf(hash), BUCKET_AT);
  }

  /**
   * Returns the slot of the entry with this fingerprint, or NONE. The fingerprint is the three
   * numbers that begin at `parts[at]`.
   */
  #searchChain(firstSlot: number, parts: Int32Array, at: number): number {
    for (let slot = firstSlot; slot !== NONE;) {
      const page = this.#pageOf(slot);
      const offset = offsetOf(slot);
      if (
        page.getInt32(offset + FINGERPRINT_0_AT) === parts[at] &&
        page.getInt32(offset + FINGERPRINT_1_AT) === parts[at + 1] &&
        // The shift drops the used bit and the size byte.
        page.getInt32(offset + FINGERPRINT_2_AT) >>> FINGERPRINT_2_SHIFT === parts[at + 2]
      )
        return slot;
      slot = page.getInt32(offset + NEXT_AT);
    }
    return NONE;
  }

  #mayLastKeyBeUnindexed(): boolean {
    const { parts } = this.#fingerprint;
    return this.#unindexedFilter.mayHave(parts[0] as number, parts[1] as number);
  }

  #addLastKeyToFilter(): void {
    const { parts } = this.#fingerprint;
    this.#unindexedFilter.add(parts[0] as number, parts[1] as number);
  }

  /**
   * Allocates an entry for the key that was last passed to `#findSlot`, and returns its slot. The
   * entry's used bit starts as 0, so that keys that are seen only once evict each other.
   */
  #insertLastKey(): number {
    const isFull = this.size === this.capacity;
    const slot = isFull ? this.#chooseVictim() : this.size++;
    if (isFull) this.#evict(slot);
    else if (slot === this.#slotCount) this.#grow();
    const { parts } = this.#fingerprint;
    this.#writeField(slot, FINGERPRINT_0_AT, parts[0] as number);
    this.#writeField(slot, FINGERPRINT_1_AT, parts[1] as number);
    this.#writeField(slot, FINGERPRINT_2_AT, (parts[2] as number) << FINGERPRINT_2_SHIFT);
    this.#link(slot);
    return slot;
  }

  /** Returns a copy of the entry's header, and marks the entry as recently used. */
  #useHeader(slot: number): Uint8Array {
    this.#swapUsedBit(slot, 1);
    const header = new Uint8Array(HEADER_BYTES);
    this.#readHeader(slot, header);
    return header;
  }

  /** Returns approximately how many bytes larger the previous record was. */
  #replaceHeader(slot: number, record: Uint8Array, bytes: number): number {
    const previousSize = this.#sizeAt(slot);
    this.#writeHeader(slot, record, bytes);
    return previousSize - this.#sizeAt(slot);
  }

  #readHeader(slot: number, target: Uint8Array): void {
    const page = this.#pageOf(slot);
    const offset = offsetOf(slot) + HEADER_AT;
    for (let i = 0; i < LAST_HEADER_BYTE; i += 4) writeU32(target, i, page.getInt32(offset + i));
    target[LAST_HEADER_BYTE] = page.getUint8(offset + LAST_HEADER_BYTE);
  }

  #writeHeader(slot: number, record: Uint8Array, bytes: number): void {
    const page = this.#pageOf(slot);
    page.setUint8(offsetOf(slot) + SIZE_AT, toSizeExponent(bytes));
    const offset = offsetOf(slot) + HEADER_AT;
    for (let i = 0; i < LAST_HEADER_BYTE; i += 4) page.setInt32(offset + i, readI32(record, i));
    page.setUint8(offset + LAST_HEADER_BYTE, record[LAST_HEADER_BYTE] as number);
  }

  #sizeAt(slot: number): number {
    return SIZES[this.#pageOf(slot).getUint8(offsetOf(slot) + SIZE_AT)] as number;
  }

  /**
   * Chooses an entry to evict; every slot must be occupied. The clock hand advances to the first
   * entry whose used bit is 0, and clears the bits that it passes. It passes at most `PAGE_SLOTS`
   * entries, to bound latency.
   */
  #chooseVictim(): number {
    let slot = this.#clockHand;
    for (let passed = 0; passed < PAGE_SLOTS && this.#swapUsedBit(slot, 0) === 1; passed++) {
      slot = (slot + 1) % this.capacity;
    }
    this.#clockHand = (slot + 1) % this.capacity;
    return slot;
  }

  /** Moves the entry's key to the filter. The caller reuses or drops the slot. */
  #evict(slot: number): void {
    this.#unindexedFilter.add(
      this.#readField(slot, FINGERPRINT_0_AT),
      this.#readField(slot, FINGERPRINT_1_AT),
    );
    this.#unlink(slot);
  }

  /** Sets the entry's used bit, and returns the previous value. */
  #swapUsedBit(slot: number, bit: 0 | 1): number {
    const page = this.#pageOf(slot);
    const offset = offsetOf(slot) + USED_AT;
    const byte = page.getUint8(offset);
    page.setUint8(offset, (byte & ~1) | bit);
    return byte & 1;
  }

  /** Unlinks the entry from its bucket's chain. */
  #unlink(slot: number): void {
    // Find the pointer to `slot`: the bucket's head, or the next pointer of the previous entry.
    let before = this.#bucketOf(this.#readField(slot, FINGERPRINT_0_AT));
    let field = BUCKET_AT;
    while (this.#readField(before, field) !== slot) {
      before = this.#readField(before, field);
      field = NEXT_AT;
    }
    this.#writeField(before, field, this.#readField(slot, NEXT_AT));
  }

  #moveEntry(from: number, to: number): void {
    this.#unlink(from);
    const source = this.#pageOf(from);
    const target = this.#pageOf(to);
    for (let at = FINGERPRINT_0_AT; at < SLOT_BYTES; at++)
      target.setUint8(offsetOf(to) + at, source.getUint8(offsetOf(from) + at));
    this.#link(to);
  }

  /**
   * Adds a slot, and thus a bucket. The new bucket takes its entries from
   * the bucket whose number is the same without the highest bit. For example, adding bucket 6
   * (binary 110) redistributes the chain of bucket 2 (binary 10) between the two.
   */
  #grow(): void {
    const newSlot = this.#slotCount++;
    if (newSlot === this.#pages.length * PAGE_SLOTS) {
      this.#pages.push(new DataView(new ArrayBuffer(PAGE_SLOTS * SLOT_BYTES)));
    }
    this.#writeField(newSlot, BUCKET_AT, NONE);
    if (newSlot === 0) return;
    const splitBucket = newSlot & (maskOf(newSlot) >>> 1);
    this.#relink(splitBucket);
  }

  /** Reverses `#grow`. The last slot must have no entry. */
  #removeLastBucket(): void {
    this.#relink(--this.#slotCount);
  }

  /**
   * Moves the entries of a bucket to where they belong, after the number of buckets has changed.
   */
  #relink(bucket: number): void {
    let slot = this.#readField(bucket, BUCKET_AT);
    this.#writeField(bucket, BUCKET_AT, NONE);
    while (slot !== NONE) {
      const next = this.#readField(slot, NEXT_AT);
      this.#link(slot);
      slot = next;
    }
  }

  /** Inserts the entry at the head of its bucket's chain. */
  #link(slot: number): void {
    const bucket = this.#bucketOf(this.#readField(slot, FINGERPRINT_0_AT));
    this.#writeField(slot, NEXT_AT, this.#readField(bucket, BUCKET_AT));
    this.#writeField(bucket, BUCKET_AT, slot);
  }

  /**
   * Maps a hash to a bucket by its low bits, using one bit fewer if that bucket does not exist yet.
   */
  #bucketOf(hash: number): number {
    const mask = maskOf(this.#slotCount);
    const bucket = hash & mask;
    return bucket < this.#slotCount ? bucket : bucket & (mask >>> 1);
  }

  #readField(slot: number, field: number): number {
    return this.#pageOf(slot).getInt32(offsetOf(slot) + field);
  }

  #writeField(slot: number, field: number, value: number): void {
    this.#pageOf(slot).setInt32(offsetOf(slot) + field, value);
  }

  #pageOf(slot: number): DataView {
    return this.#pages[slot >>> PAGE_BITS] as DataView;
  }
}

/** Returns the size that the index stores for a record of this many bytes: up to 7% more. */
export function roundedSize(bytes: number): number {
  return SIZES[toSizeExponent(bytes)] ?? bytes;
}

function toSizeExponent(bytes: number): number {
  return Math.ceil(Math.log(bytes) / Math.log(SIZE_STEP));
}

/** Returns the byte offset of the slot within its page. */
function offsetOf(slot: number): number {
  return (slot & (PAGE_SLOTS - 1)) * SLOT_BYTES;
}

/** Returns a mask of all bits up to the highest set bit of a positive number. */
function maskOf(number: number): number {
  return -1 >>> Math.clz32(number);
}
