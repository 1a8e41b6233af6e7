// Fills a scan page from memory, given the keys that come next. range-scan.ts tries this before it
// falls back to iterating over the records in LevelDB.

import { hash32 } from '../../core/records/hash.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import type { Store } from '../../io/ports/store.js';
import { MAX_RECORD_BYTES } from '../cache/record-ring.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordKey } from '../store/layout.js';
import type { PageFiller } from './page-filler.js';

/** The maximum number of uncached records in one batch of point reads. This bounds their memory. */
const READS_AT_ONCE = 32;
/**
 * A point read costs twice as much as an iterator step. The scan therefore falls back to an
 * iterator if more than this many records are missing, and they are more than one key in four.
 */
const FEW_READS = 8;
const KEYS_FOR_A_READ = 4;

/** Records by the position of their key in the list. Undefined for a key that has no record. */
type ReadRecords = ReadonlyMap<number, Uint8Array | undefined>;

/**
 * Supplies each key's record header from the key index where that is enough, and otherwise its
 * cached record. A few missing records are fetched with point reads.
 */
export class PageRecall {
  /** The header and the rounded size of the record that `#find` found last. */
  readonly #header = new Uint8Array(HEADER_BYTES);
  #size: number | undefined;

  constructor(
    private readonly store: Store,
    private readonly known: KnownRecords,
  ) {}

  /**
   * Adds `keys`, which must be the page's next keys, until the page is `full` or the keys are
   * `exhausted`. After `missing`, the caller must continue the page with an iterator over the
   * store. Records that are read are cached only if `isRepeated`, meaning that the same page was
   * requested recently.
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
        // Point reads trigger compactions, which is too high a price for values that are read only
        // once.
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

  /**
   * Returns the header if that is all the page needs, or else the cached record. Both are views.
   */
  #find(page: PageFiller, key: Uint8Array, keyHash: number): Uint8Array | undefined {
    const header = this.#header;
    this.#size = this.known.copyHeader(key, keyHash, header);
    if (this.#size === undefined) return undefined;
    const isEnough = !page.needsValue(keyHash) && page.acceptsHeader(keyHash, header);
    return isEnough ? header : this.known.recordWith(header);
  }

  /**
   * Reads the next uncached records, beginning at position `from`. Returns undefined if they are
   * too many or too large, or if one is corrupt or unexpectedly absent.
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
      // The iterator that takes over will report the corrupt key.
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
