// Fills a scan page from memory, given the keys that come next. range-scan.ts tries this before it
// falls back to iterating over the records in LevelDB. A page that returns no values often needs
// only each record's *header* (digest, flags and version), which the in-memory key index has.

import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { HEADER_BYTES } from '../../core/records/record.js';
import type { Store } from '../../io/ports/store.js';
import { MAX_BATCH_KEYS, type HeaderLookup } from '../cache/key-index.js';
import { MAX_RECORD_BYTES } from '../cache/record-ring.js';
import type { KnownRecords } from '../commit/known-records.js';
import { recordKey } from '../store/layout.js';
import type { PageFiller } from './page-filler.js';

/** The maximum number of uncached records in one batch of point reads. This bounds their memory. */
const MAX_POINT_READS = 32;
/**
 * A point read (a lookup of one key) costs twice as much as an iterator step. The scan therefore
 * falls back to an iterator if both limits are exceeded: more than 8 records are missing from
 * memory, and more than one key in 4 is missing.
 */
const POINT_READ_THRESHOLD = 8;
const KEYS_PER_POINT_READ = 4;

/** Records by the position of their key in the list. Undefined for a key that has no record. */
type ReadRecords = ReadonlyMap<number, Uint8Array | undefined>;

/**
 * Supplies each key's record header from the key index where that is enough, and otherwise its
 * cached record. A few missing records are fetched with point reads.
 */
export class CachedPageReader {
  /**
   * Receives the headers of a batch of keys. All pages share this buffer, so its contents are
   * invalid after an `await`.
   */
  readonly #batch = new DataView(new ArrayBuffer(MAX_BATCH_KEYS * HEADER_BYTES));
  /** A view of each header in `#batch`. */
  readonly #headers = Array.from(
    { length: MAX_BATCH_KEYS },
    (_, i) => new Uint8Array(this.#batch.buffer, i * HEADER_BYTES, HEADER_BYTES),
  );

  constructor(
    private readonly store: Store,
    /** What the replica has in memory: the key index, the record cache and sorted key lists. */
    private readonly knownRecords: KnownRecords,
  ) {}

  /**
   * Adds `keys`, which must be the page's next keys, to the page. Returns:
   *
   * - 'full' if the page is complete.
   * - 'exhausted' if all keys were added, and the page can take more.
   * - 'missing' if records are unavailable. The caller must continue with an iterator over the
   *   store.
   *
   * Records that are read are cached only if `isRepeated`, meaning that the same page was requested
   * recently.
   */
  async fill(
    page: PageFiller,
    keys: readonly Uint8Array[],
    isRepeated: boolean,
  ): Promise<'full' | 'exhausted' | 'missing'> {
    let pointReads: ReadRecords | undefined;
    for (let position = 0; position < keys.length;) {
      const end = Math.min(position + MAX_BATCH_KEYS, keys.length);
      const stop = this.#addBatch(page, keys, position, end, pointReads);
      if (stop === 'full') return stop;
      position = stop;
      if (position === end) continue;
      // The record at `position` is neither in memory nor among the last point reads. Many point
      // reads make LevelDB compact its files, which is too high a price for values that are read
      // only once. So such values are left to the iterator.
      const keyHash = hashKey(keys[position] as Uint8Array, this.knownRecords.keyGroups);
      if (!isRepeated && page.needsValue(keyHash)) return 'missing';
      pointReads = await this.#readMissing(page, keys, position, isRepeated);
      if (pointReads === undefined) return 'missing';
    }
    // A page may examine only a limited number of keys, even if it skips them.
    return page.examineBudget === 0 ? 'full' : 'exhausted';
  }

  /**
   * Adds the keys from position `from` to `end` (exclusive), until a record is missing. Returns the
   * position of the first key that was not added.
   */
  #addBatch(
    page: PageFiller,
    keys: readonly Uint8Array[],
    from: number,
    end: number,
    pointReads: ReadRecords | undefined,
  ): number | 'full' {
    const { knownRecords } = this;
    const lookups: HeaderLookup[] = [];
    for (let position = from; position < end; position++) {
      const key = keys[position] as Uint8Array;
      const keyHash = hashKey(key, knownRecords.keyGroups);
      // Skip keys of partitions that the scan did not request.
      lookups.push({ key, keyHash, isWanted: page.isRequested(keyHash), size: undefined });
    }
    knownRecords.copyHeaders(lookups, this.#batch);
    for (let i = 0; i < lookups.length; i++) {
      if (page.isFull) return 'full';
      const { key, keyHash, isWanted, size } = lookups[i] as HeaderLookup;
      if (!isWanted) {
        page.markExamined(key);
        continue;
      }
      const header = this.#headers[i] as Uint8Array;
      const cached = size === undefined ? undefined : this.#findInMemory(page, keyHash, header);
      if (cached !== undefined) {
        // `cached` is a view of memory that will be reused, so the page must copy it. `size` is
        // passed because `cached` may be only a header.
        const isView = true;
        if (!page.add(key, keyHash, cached, isView, size)) return 'full';
        continue;
      }
      if (pointReads?.has(from + i) !== true) return from + i;
      const record = pointReads.get(from + i);
      if (record === undefined) page.markExamined(key);
      else if (!page.add(key, keyHash, record)) return 'full';
    }
    return end;
  }

  /** Returns the header if the page needs nothing more, or else a view of any cached record. */
  #findInMemory(page: PageFiller, keyHash: KeyHash, header: Uint8Array): Uint8Array | undefined {
    // Even without the value, a page may need fields that the header lacks, such as the expiry. The
    // record cache is keyed by header.
    const isHeaderEnough = !page.needsValue(keyHash) && page.acceptsHeader(keyHash, header);
    return isHeaderEnough ? header : this.knownRecords.findRecord(header);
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
    const { knownRecords } = this;
    const header = new Uint8Array(HEADER_BYTES);
    const missingPositions: number[] = [];
    const limit = Math.min(MAX_POINT_READS, page.remainingEntries);
    let position = from;
    for (; position < keys.length && missingPositions.length < limit; position++) {
      const key = keys[position] as Uint8Array;
      const keyHash = hashKey(key, this.knownRecords.keyGroups);
      if (!page.isRequested(keyHash)) continue;
      const isIndexed = knownRecords.copyHeader(key, keyHash, header) !== undefined;
      if (isIndexed && this.#findInMemory(page, keyHash, header) !== undefined) continue;
      // Leave a record that is too large for the record cache to the iterator.
      if (knownRecords.index.sizeOf(key) > MAX_RECORD_BYTES) return undefined;
      missingPositions.push(position);
    }
    if (
      missingPositions.length > POINT_READ_THRESHOLD &&
      missingPositions.length * KEYS_PER_POINT_READ > position - from
    )
      return undefined;
    // The change counter lets the checks below detect writes that overlap this read.
    const { changeSeq } = knownRecords;
    const records = await this.store.getMany(
      missingPositions.map((keyIndex) => recordKey(keys[keyIndex] as Uint8Array)),
    );
    const pointReads = new Map<number, Uint8Array | undefined>();
    for (const [i, keyIndex] of missingPositions.entries()) {
      const key = keys[keyIndex] as Uint8Array;
      const [keyHash, record] = [hashKey(key, this.knownRecords.keyGroups), records[i]];
      // The record is corrupt. The iterator that takes over will report the key.
      if (!knownRecords.verifyRead(key, keyHash, record, changeSeq)) return undefined;
      pointReads.set(keyIndex, record);
      if (record === undefined) {
        // The key is listed but has no record. That is normal if a write is adding or removing the
        // key. Otherwise the cached key list is wrong, so the part of it with this key is dropped.
        if (!knownRecords.isUnchanged(keyHash, changeSeq)) continue;
        knownRecords.sortedKeys.invalidate(key);
        return undefined;
      }
      if (record.length > MAX_RECORD_BYTES) return undefined;
      if (isRepeated) knownRecords.cacheRead(key, keyHash, record, changeSeq);
    }
    return pointReads;
  }
}
