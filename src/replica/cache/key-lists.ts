import { hash32 } from '../../core/records/hash.js';
import { compareKeys } from '../../core/scans/key-range.js';
import type { ReplicaScan } from '../../io/messages/peer.js';
import type { KnownRecords } from '../commit/known-records.js';
import type { NewKeys } from '../commit/new-keys.js';
import { NOWHERE } from './record-ring.js';

/** The most bytes that all lists take, and that one list takes. */
const MAX_BYTES = 2 * 1024 * 1024;
const MAX_LIST_BYTES = 128 * 1024;
/** Memory for a key besides its bytes. */
const BYTES_A_KEY = 24;
/** Memory for a list besides its keys. */
const BYTES_A_LIST = 1_536;

/** Before all moments. */
const NEVER = -1;

export type KeyRange = Pick<ReplicaScan, 'gte' | 'lt' | 'reverse'>;

/** The first keys of a range, in the order of its scan and without a gap. */
export class KeyList {
  readonly isCached = true;
  readonly range: KeyRange;
  readonly #keys: ArrayBuffer;
  /** The end of each key in `#keys`, and its hash. */
  readonly #ends: Uint32Array;
  readonly #hashes: Uint32Array;
  /** The place of each record in memory, and the moment at which it was there, or {@link NEVER}. */
  readonly #records: Float64Array;
  readonly #moments: Float64Array;

  /**
   * `moment` is that of {@link NewKeys} before the keys were read. `isComplete`: the range has no
   * other keys.
   */
  constructor(
    { gte, lt, reverse }: KeyRange,
    keys: readonly Uint8Array[],
    readonly isComplete: boolean,
    public moment: number,
  ) {
    // Copies, because a view would keep the whole message of the request in memory.
    this.range = { gte: Uint8Array.from(gte), lt: Uint8Array.from(lt), reverse };
    const bytes = new Uint8Array(keys.reduce((sum, key) => sum + key.length, 0));
    this.#keys = bytes.buffer;
    this.#ends = new Uint32Array(keys.length);
    this.#hashes = new Uint32Array(keys.length);
    for (let place = 0, end = 0; place < keys.length; place++) {
      const key = keys[place] as Uint8Array;
      bytes.set(key, end);
      this.#ends[place] = end += key.length;
      this.#hashes[place] = hash32(key);
    }
    this.#records = new Float64Array(keys.length);
    this.#moments = new Float64Array(keys.length).fill(NEVER);
  }

  get length(): number {
    return this.#ends.length;
  }

  get bytes(): number {
    const { gte, lt } = this.range;
    return (
      BYTES_A_LIST + gte.length + lt.length + this.#keys.byteLength + BYTES_A_KEY * this.length
    );
  }

  /** A view. Its bytes never change. */
  keyAt(place: number): Uint8Array {
    const start = place === 0 ? 0 : (this.#ends[place - 1] as number);
    return new Uint8Array(this.#keys, start, (this.#ends[place] as number) - start);
  }

  hashAt(place: number): number {
    return this.#hashes[place] as number;
  }

  /**
   * The record of the key at `place`, if memory has it. As {@link KnownRecords.record}, but it
   * remembers where the record was as long as the key does not change.
   */
  recordAt(place: number, known: KnownRecords): Uint8Array | undefined {
    const keyHash = this.hashAt(place);
    if (known.isUnchanged(keyHash, this.#moments[place] as number)) {
      const record = known.recordAt(this.#records[place] as number);
      if (record !== undefined) return record;
    }
    const found = known.placeOf(this.keyAt(place), keyHash);
    this.#records[place] = found;
    this.#moments[place] = found === NOWHERE ? NEVER : known.moment;
    return known.recordAt(found);
  }
}

/** The keys of ranges that are read repeatedly. The least recently used lists make room. */
export class KeyLists {
  /** By the hash of the key where a range begins, in the order of their last use. */
  readonly #lists = new Map<number, KeyList>();
  #bytes = 0;

  constructor(private readonly newKeys: NewKeys) {}

  /**
   * The list of this range; undefined if there is none, or a key may have been added to the
   * range. Keys of the list may have been deleted.
   */
  find(start: number, { gte, lt, reverse }: KeyRange): KeyList | undefined {
    const list = this.#lists.get(start);
    if (list === undefined || list.range.reverse !== reverse) return undefined;
    if (compareKeys(list.range.gte, gte) !== 0 || compareKeys(list.range.lt, lt) !== 0)
      return undefined;
    const { moment } = this.newKeys;
    if (this.newKeys.mayBeWithin(gte, lt, list.moment)) {
      this.#take(start);
      return undefined;
    }
    list.moment = moment;
    this.#lists.delete(start);
    this.#lists.set(start, list);
    return list;
  }

  keep(start: number, list: KeyList): void {
    this.#take(start);
    if (list.bytes > MAX_LIST_BYTES) return;
    this.#lists.set(start, list);
    this.#bytes += list.bytes;
    for (const oldest of this.#lists.keys()) {
      if (this.#bytes <= MAX_BYTES) return;
      this.#take(oldest);
    }
  }

  /** The list has become useless. The next page that is read makes a new one. */
  drop(start: number, list: KeyList): void {
    if (this.#lists.get(start) === list) this.#take(start);
  }

  #take(start: number): void {
    this.#bytes -= this.#lists.get(start)?.bytes ?? 0;
    this.#lists.delete(start);
  }
}
