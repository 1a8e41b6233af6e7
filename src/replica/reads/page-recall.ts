import { hash32 } from '../../core/records/hash.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import type { Store } from '../../io/ports/store.js';
import { MAX_RECORD_BYTES } from '../cache/record-ring.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordKey } from '../store/layout.js';
import type { PageFiller } from './page-filler.js';

/** How many records that memory lacks are read by key at once. This bounds their memory. */
const READS_AT_ONCE = 32;
/**
 * A read by key costs twice as much as a step of a walk. So the page is walked if more than these
 * are missing, and more than one key in four.
 */
const FEW_READS = 8;
const KEYS_FOR_A_READ = 4;

/** Records by their place among the keys. Undefined for a key that has none. */
type ReadRecords = ReadonlyMap<number, Uint8Array | undefined>;

/**
 * Fills pages whose keys are known with what memory has for them: a header from the index where that
 * is enough, or else a cached record. A few missing records are read by key.
 */
export class PageRecall {
  /** The header and the rounded size of the record that `#find` has found last. */
  readonly #header = new Uint8Array(HEADER_BYTES);
  #size: number | undefined;

  constructor(
    private readonly store: Store,
    private readonly known: KnownRecords,
  ) {}

  /**
   * Adds `keys`, which must be the next ones of the page, until it is `full` or they are `exhausted`.
   * After `missing`, a walk over the records of the store must continue the page. Records that are read
   * stay in memory only if the page `isRepeated`.
   */
  async fill(
    page: PageFiller,
    keys: readonly Uint8Array[],
    isRepeated: boolean,
  ): Promise<'full' | 'exhausted' | 'missing'> {
    let read: ReadRecords | undefined;
    for (let place = 0; place < keys.length; place++) {
      if (page.isFull) return 'full';
      const key = keys[place] as Uint8Array;
      const keyHash = hash32(key);
      if (!page.covers(keyHash)) {
        page.pass(key);
        continue;
      }
      const known = this.#find(page, key, keyHash);
      const size = known && this.#size;
      if (known === undefined && read?.has(place) !== true) {
        // Reads by key trigger compactions, which is too high a price for values that are read once.
        if (!isRepeated && page.needsValue(keyHash)) return 'missing';
        read = await this.#readMissing(page, keys, place, isRepeated);
        if (read === undefined) return 'missing';
      }
      const record = known ?? read?.get(place);
      if (record === undefined) page.pass(key);
      else if (!page.add(key, keyHash, record, known !== undefined, size)) return 'full';
    }
    return page.looksLeft === 0 ? 'full' : 'exhausted';
  }

  /** The header if that is all the page needs, or else the cached record. Both are views. */
  #find(page: PageFiller, key: Uint8Array, keyHash: number): Uint8Array | undefined {
    const header = this.#header;
    this.#size = this.known.copyHeader(key, keyHash, header);
    if (this.#size === undefined) return undefined;
    const isEnough = !page.needsValue(keyHash) && page.acceptsHeader(keyHash, header);
    return isEnough ? header : this.known.recordWith(header);
  }

  /**
   * Reads the next records that memory lacks, beginning at `from`. Undefined if they are too many or
   * too large, or one is damaged or unexpectedly gone.
   */
  async #readMissing(
    page: PageFiller,
    keys: readonly Uint8Array[],
    from: number,
    isRepeated: boolean,
  ): Promise<ReadRecords | undefined> {
    const { known } = this;
    const places: number[] = [];
    const most = Math.min(READS_AT_ONCE, page.room);
    let place = from;
    for (; place < keys.length && places.length < most; place++) {
      const key = keys[place] as Uint8Array;
      const keyHash = hash32(key);
      if (!page.covers(keyHash) || this.#find(page, key, keyHash) !== undefined) continue;
      if (known.index.sizeOf(key) > MAX_RECORD_BYTES) return undefined;
      places.push(place);
    }
    if (places.length > FEW_READS && places.length * KEYS_FOR_A_READ > place - from)
      return undefined;
    const { moment } = known;
    const records = await this.store.getMany(places.map((at) => recordKey(keys[at] as Uint8Array)));
    const read = new Map<number, Uint8Array | undefined>();
    for (const [i, at] of places.entries()) {
      const key = keys[at] as Uint8Array;
      const [keyHash, record] = [hash32(key), records[i]];
      // The walk that takes over names the damaged key.
      if (!known.confirms(key, keyHash, record, moment)) return undefined;
      read.set(at, record);
      if (record === undefined) {
        // A key that is being added or removed may have no record. Any other should not be listed.
        if (!known.isUnchanged(keyHash, moment)) continue;
        known.sortedKeys.invalidate(key);
        return undefined;
      }
      if (record.length > MAX_RECORD_BYTES) return undefined;
      if (isRepeated) known.learn(key, keyHash, record, moment);
    }
    return read;
  }
}
