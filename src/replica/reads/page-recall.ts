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

/** The next keys of a page, in order and without a gap. */
export interface PageKeys {
  readonly length: number;
  /** Whether the keys are cached. If so, records that are read for them are cached too. */
  readonly isCached: boolean;
  keyAt(place: number): Uint8Array;
  hashAt(place: number): number;
  /** The record from memory, as a view. */
  recordAt(place: number, known: KnownRecords): Uint8Array | undefined;
}

/** Records by their place among the keys. */
type ReadRecords = ReadonlyMap<number, Uint8Array>;

/**
 * Fills pages whose keys are known with what memory has for them: a header from the index where that
 * is enough, or else a cached record. A few missing records are read by key.
 */
export class PageRecall {
  /** The header that `#findHeader` has found last. */
  readonly #header = new Uint8Array(HEADER_BYTES);

  constructor(
    private readonly store: Store,
    private readonly known: KnownRecords,
  ) {}

  /**
   * Adds the keys until the page is `full`, or they are `exhausted`. After `missing`, a walk over
   * the records of the store must continue the page.
   */
  async fill(page: PageFiller, keys: PageKeys): Promise<'full' | 'exhausted' | 'missing'> {
    let read: ReadRecords | undefined;
    for (let place = 0; place < keys.length; place++) {
      if (page.isFull) return 'full';
      const key = keys.keyAt(place);
      const keyHash = keys.hashAt(place);
      if (!page.covers(keyHash)) {
        page.pass(key);
        continue;
      }
      const size = this.#findHeader(page, key, keyHash);
      const known = size === undefined ? keys.recordAt(place, this.known) : this.#header;
      if (known === undefined && read?.has(place) !== true)
        read = await this.#readMissing(page, keys, place);
      const record = known ?? read?.get(place);
      if (record === undefined) return 'missing';
      if (!page.add(key, keyHash, record, known !== undefined, size)) return 'full';
    }
    return page.looksLeft === 0 ? 'full' : 'exhausted';
  }

  /** If the index has all that the page needs, sets `#header` and returns the size of the record. */
  #findHeader(page: PageFiller, key: Uint8Array, keyHash: number): number | undefined {
    if (page.needsValue(keyHash)) return undefined;
    const size = this.known.copyHeader(key, keyHash, this.#header);
    return size !== undefined && page.acceptsHeader(keyHash, this.#header) ? size : undefined;
  }

  /**
   * Reads the next records that memory lacks, beginning at `from`. Undefined if they are too many or
   * too large, or one is damaged or gone.
   */
  async #readMissing(
    page: PageFiller,
    keys: PageKeys,
    from: number,
  ): Promise<ReadRecords | undefined> {
    const { known } = this;
    const places: number[] = [];
    const most = Math.min(READS_AT_ONCE, page.room);
    let place = from;
    for (; place < keys.length && places.length < most; place++) {
      const key = keys.keyAt(place);
      const keyHash = keys.hashAt(place);
      if (!page.covers(keyHash) || this.#findHeader(page, key, keyHash) !== undefined) continue;
      if (keys.recordAt(place, known) !== undefined) continue;
      if (known.index.sizeOf(key) > MAX_RECORD_BYTES) return undefined;
      places.push(place);
    }
    if (places.length > FEW_READS && places.length * KEYS_FOR_A_READ > place - from)
      return undefined;
    const { moment } = known;
    const records = await this.store.getMany(places.map((at) => recordKey(keys.keyAt(at))));
    const read = new Map<number, Uint8Array>();
    for (const [i, at] of places.entries()) {
      const [key, keyHash, record] = [keys.keyAt(at), keys.hashAt(at), records[i]];
      // The walk that takes over names the damaged key.
      if (!known.confirms(key, keyHash, record, moment)) return undefined;
      if (record === undefined || record.length > MAX_RECORD_BYTES) return undefined;
      read.set(at, record);
      if (keys.isCached) known.learn(key, keyHash, record, moment);
    }
    return read;
  }
}
