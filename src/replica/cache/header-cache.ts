import { HEADER_BYTES } from '../../core/records/record.js';
import { compareBytesAt } from '../../core/records/version.js';
import { NOWHERE, RecordRing } from './record-ring.js';

/** Longer keys are not cached. */
const MAX_KEY_BYTES = 70;

/** A slot: the length of the key (0: the slot is empty), the key, the header. */
const KEY_AT = 1;
const HEADER_AT = KEY_AT + MAX_KEY_BYTES;
const SLOT_BYTES = HEADER_AT + HEADER_BYTES;

/** The number of slots in which a key may be. */
const WAYS = 8;

/**
 * A cache of record headers, which always match the disk. So a key that is written often need not
 * be read first.
 *
 * Each key belongs to a set of eight slots. If a ninth key comes, it replaces one that was not
 * used lately (the clock algorithm of Corbató, 1968). With smaller sets, some of ten thousand hot
 * keys would keep displacing each other, and nearly every group commit would wait for a read.
 *
 * The hashes have an array of their own, so that one cache line of the processor tells which slot
 * a key has. Everything else lies in one slab of 96 bytes for each slot, so that entries cost no
 * allocation and no garbage collection.
 *
 * Whole records lie in a ring, as many as there is room for. A slot has the place of its record
 * there, and loses it with the header. So a record that is found is the one on disk.
 */
export class HeaderCache {
  readonly #slab: Uint8Array;
  /** The hash of the key in each slot. */
  readonly #hashes: Uint32Array;
  /** Whether each slot has been used since the clock hand passed it. */
  readonly #used: Uint8Array;
  /** The position of the clock hand in each set. */
  readonly #hands: Uint8Array;
  readonly #mask: number;
  readonly #ring: RecordRing;
  /** The place of each slot's record in the ring. */
  readonly #places: Float64Array;

  /** `slots` is a power of two, at least 8. With `ringBytes` 0, no whole records are kept. */
  constructor(slots: number, ringBytes = 0) {
    const sets = slots / WAYS;
    this.#slab = new Uint8Array(slots * SLOT_BYTES);
    this.#hashes = new Uint32Array(slots);
    this.#used = new Uint8Array(slots);
    this.#hands = new Uint8Array(sets);
    this.#mask = sets - 1;
    this.#ring = new RecordRing(ringBytes);
    this.#places = new Float64Array(slots);
  }

  /** A copy. */
  get(key: Uint8Array, keyHash: number): Uint8Array | undefined {
    const slot = this.#find(key, keyHash);
    if (slot === -1) return undefined;
    const at = slot * SLOT_BYTES;
    return this.#slab.slice(at + HEADER_AT, at + SLOT_BYTES);
  }

  /** The place of the whole record for {@link recordAt}; {@link NOWHERE} if it is not known. */
  placeOf(key: Uint8Array, keyHash: number): number {
    const slot = this.#find(key, keyHash);
    return slot === -1 ? NOWHERE : (this.#places[slot] as number);
  }

  /**
   * The record at that place; undefined if it has been overwritten. A view, valid until the next
   * {@link setRecord}.
   */
  recordAt(place: number): Uint8Array | undefined {
    return this.#ring.get(place);
  }

  /** Caches the header, which is the first 25 bytes of `record`. */
  set(key: Uint8Array, keyHash: number, record: Uint8Array): void {
    this.#put(key, keyHash, record, NOWHERE, true);
  }

  /**
   * As {@link set}, and keeps the whole record while there is room. A new key counts as unused
   * until it is read again, so it is evicted first.
   */
  setRecord(key: Uint8Array, keyHash: number, record: Uint8Array): void {
    if (key.length <= MAX_KEY_BYTES) this.#put(key, keyHash, record, this.#ring.add(record), false);
  }

  #put(key: Uint8Array, keyHash: number, record: Uint8Array, place: number, isUsed: boolean): void {
    if (key.length > MAX_KEY_BYTES) return;
    const slab = this.#slab;
    let slot = this.#find(key, keyHash);
    if (slot === -1) {
      slot = this.#spare(keyHash, isUsed);
      this.#used[slot] = isUsed ? 1 : 0;
      const at = slot * SLOT_BYTES;
      slab[at] = key.length;
      for (let i = 0; i < key.length; i++) slab[at + KEY_AT + i] = key[i] as number;
    }
    const headerAt = slot * SLOT_BYTES + HEADER_AT;
    for (let i = 0; i < HEADER_BYTES; i++) slab[headerAt + i] = record[i] as number;
    this.#places[slot] = place;
  }

  forget(key: Uint8Array, keyHash: number): void {
    const slot = this.#find(key, keyHash);
    if (slot !== -1) this.#slab[slot * SLOT_BYTES] = 0;
  }

  clear(): void {
    this.#slab.fill(0);
  }

  /** The slot of the key; -1 if it has none. */
  #find(key: Uint8Array, keyHash: number): number {
    const first = (keyHash & this.#mask) * WAYS;
    for (let slot = first; slot < first + WAYS; slot++) {
      if (this.#hashes[slot] !== keyHash) continue;
      const at = slot * SLOT_BYTES;
      if (this.#slab[at] !== key.length) continue;
      if (compareBytesAt(this.#slab, at + KEY_AT, key, 0, key.length) !== 0) continue;
      this.#used[slot] = 1;
      return slot;
    }
    return -1;
  }

  /**
   * The slot for a new key: an empty one, else the next one that has not been used since the
   * clock hand passed it.
   */
  #spare(keyHash: number, isUsed: boolean): number {
    const set = keyHash & this.#mask;
    const first = set * WAYS;
    let slot = first;
    while (slot < first + WAYS && this.#slab[slot * SLOT_BYTES] !== 0) slot++;
    if (slot === first + WAYS) {
      let way = this.#hands[set] as number;
      for (; this.#used[first + way] === 1; way = (way + 1) % WAYS) this.#used[first + way] = 0;
      slot = first + way;
      // The hand stays at a key that was only read, so that it is replaced next.
      this.#hands[set] = isUsed ? (way + 1) % WAYS : way;
    }
    this.#hashes[slot] = keyHash;
    return slot;
  }
}
