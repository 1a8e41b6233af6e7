// Builds one page of a replica's response to a range scan. range-scan.ts passes each key to `add`,
// `markExamined` or `addCorrupt`, and then calls `buildFinalPage` or `buildPartialPage`.
//
// The coordinator needs a key's value from only one replica, and just compares versions with the
// others. So for each record, a page has one of these:
//
// - The whole record, if its partition is in the bitmap `request.whole`.
// - Otherwise its extended header: the header, plus the expiry time and the version that users see,
//   if the record has those two optional fields.
// - Nothing, with `request.asDigest`. The page then holds one digest of all its records.
//
// The page omits the records that their partition's horizon *hides*: tombstones and expired values
// that the horizon has passed.
//
// A page ends at the first of four limits:
//
//   limit             applies to                                         tracked in
//   request.limit     the records in the page (its *entries*)            #entryCount
//   request.maxBytes  the keys of the entries, plus their records or     #pageBytes
//                     extended headers
//   examined keys     all keys, even hidden, corrupt or unrequested      examineBudget
//   MAX_READ_BYTES    the full size of all records, even hidden ones     #readBytes
//
// The first two bound the response, and the last two bound the work for it.
//
// A page without values can often be built without the disk, from the *key index*: the replica's
// in-memory table of each record's header and rounded size. Both byte limits always count a whole
// record with that rounded size. A page thus ends at the same key whether it is built from the
// index or from the disk, which is necessary for comparing digests.

import { Buffer } from 'node:buffer';
import type { KeyHash } from '../../core/cluster/key-groups.js';
import { NO_BYTES } from '../../core/bytes.js';
import { invariant } from '../../core/invariant.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { isAtOrBelow } from '../../core/records/horizon.js';
import {
  hasExpiry,
  extendedHeaderBytes,
  extendedHeaderOf,
  isExtendedHeader,
} from '../../core/records/record.js';
import { rangeAfter } from '../../core/scans/key-range.js';
import { PageDigest } from '../../core/scans/scan-digest.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import type { HorizonTable } from '../store/horizon-table.js';
import { roundedSize } from '../cache/key-index.js';
import type { KeyRange } from '../cache/sorted-keys.js';

/** A page examines at most `EXAMINED_PER_ENTRY * limit + MIN_EXAMINED` keys. */
const EXAMINED_PER_ENTRY = 4;
const MIN_EXAMINED = 1_024;

/** A page also ends after reading this many bytes of records, even if it returns no values. */
export const MAX_READ_BYTES = 4 * 1024 * 1024;

/** The buffers for copied records double in size between these bounds. */
const MIN_COPIES_BYTES = 4_000;
const MAX_COPIES_BYTES = 64 * 1024;

/**
 * Receives the keys of the range in scan order, and decides what each adds to the page and when the
 * page is full.
 */
export class PageFiller {
  readonly #entries: KeyRecord[] = [];
  /** Set only if the request asks for a digest instead of entries. */
  readonly #digest: PageDigest | undefined;
  readonly #corruptKeys: Uint8Array[] = [];
  /** The key that was examined last. The next page resumes after it. */
  #lastKey: Uint8Array | undefined;
  /** Set by range-scan.ts to collect the examined keys, by which it detects a repeated scan. */
  examinedKeys: Uint8Array[] | undefined;
  /** Whether the page returns values. If not, the key index can supply most entries. */
  readonly hasValues: boolean;

  // The progress toward the four limits.
  #entryCount = 0;
  #pageBytes = 0;
  #readBytes = 0;
  #examinedCount = 0;
  /** How many more keys the page may examine. Reaching `MAX_READ_BYTES` also sets it to 0. */
  examineBudget: number;

  // `#copyOf` puts many records into one buffer, because an allocation costs more than the copy.
  #copyBuffer: Uint8Array = NO_BYTES;
  /** Caches `#copyBuffer.buffer`, because reading that property calls into V8. */
  #copyArrayBuffer: ArrayBufferLike | undefined;
  /** The number of bytes of `#copyBuffer` that are in use. */
  #copiedBytes = 0;

  constructor(
    readonly request: ReplicaScan,
    private readonly horizons: HorizonTable,
  ) {
    this.#digest = request.asDigest ? new PageDigest() : undefined;
    this.hasValues = !request.asDigest && request.whole.some((bits) => bits !== 0);
    this.examineBudget = EXAMINED_PER_ENTRY * request.limit + MIN_EXAMINED;
  }

  /** How many more records fit into the page. */
  get remainingEntries(): number {
    return this.request.limit - this.#entryCount;
  }

  /**
   * How many keys to read next: enough to fill the page if the same fraction is skipped as so far,
   * plus one, which shows whether the range continues.
   */
  get keysWanted(): number {
    // Adding 1 to both counts makes the ratio 1 for an empty page.
    const examinedPerEntry = (this.#examinedCount + 1) / (this.#entryCount + 1);
    return Math.min(Math.ceil((this.remainingEntries + 1) * examinedPerEntry), this.examineBudget);
  }

  /** The part of the range that has not been examined yet, in user keys. */
  get rest(): KeyRange {
    return this.#lastKey === undefined ? this.request : rangeAfter(this.request, this.#lastKey);
  }

  /** Whether the page has reached a limit other than `request.maxBytes`, which `add` reports. */
  get isFull(): boolean {
    return this.#entryCount >= this.request.limit || this.examineBudget === 0;
  }

  /** Returns whether the key belongs to one of the requested partitions. */
  isRequested(keyHash: KeyHash): boolean {
    return hasPartition(this.request.partitions, partitionOf(keyHash));
  }

  /** Moves past the key: counts it as examined, and resumes after it. */
  markExamined(key: Uint8Array): void {
    this.#lastKey = key;
    this.examinedKeys?.push(key);
    this.#examinedCount += 1;
    this.examineBudget -= 1;
  }

  addCorrupt(key: Uint8Array): void {
    this.#corruptKeys.push(key);
    this.markExamined(key);
  }

  /** Whether the page returns the value of this key. */
  needsValue(keyHash: KeyHash): boolean {
    return this.#digest === undefined && hasPartition(this.request.whole, partitionOf(keyHash));
  }

  /**
   * Whether the caller may pass this header from the key index to {@link add}, instead of reading
   * the record. Call this only if {@link needsValue} is false.
   */
  acceptsHeader(keyHash: KeyHash, header: Uint8Array): boolean {
    // An entry needs the extended header. If the record has neither of the two optional fields,
    // that is just the header.
    if (this.#digest === undefined) return isExtendedHeader(header);
    // A digest needs only the header, unless the record has an expiry and is at or below the
    // horizon. Whether it is hidden then depends on the expiry time, which the header lacks.
    return (
      !hasExpiry(header) || !isAtOrBelow(header, this.horizons.of(partitionOf(keyHash)).committed)
    );
  }

  /**
   * Adds an intact record of a requested partition, or a header for which {@link acceptsHeader} is
   * true. Returns false, without counting the key as examined, if the record does not fit.
   *
   * Pass `isView` if `record` points into memory that will be reused, so that it must be copied. An
   * extended header is always copied, since it would keep its whole record in memory.
   *
   * `recordBytes` is the rounded size of the whole record, even if `record` is only its header.
   */
  add(
    key: Uint8Array,
    keyHash: KeyHash,
    record: Uint8Array,
    isView = false,
    recordBytes = roundedSize(record.length),
  ): boolean {
    if (!this.horizons.hides(keyHash, record)) {
      const isWhole = hasPartition(this.request.whole, partitionOf(keyHash));
      // Normally an extended header counts only with its own size. In a scan of a backup snapshot
      // (`snapshotMs` is set), it counts as a whole record. All replicas then end their pages at
      // about the same key, and none reads extended headers that the coordinator would discard.
      const countedBytes =
        isWhole || this.request.snapshotMs !== undefined
          ? recordBytes
          : extendedHeaderBytes(record);
      const newPageBytes = this.#pageBytes + key.length + countedBytes;
      if (this.#entryCount > 0 && newPageBytes > this.request.maxBytes) return false;
      if (this.#digest === undefined) {
        const returnedPart = isWhole ? record : extendedHeaderOf(record);
        const mustCopy = isView || returnedPart !== record;
        const entryRecord = mustCopy ? this.#copyOf(returnedPart) : returnedPart;
        this.#entries.push(new KeyRecord(key, entryRecord));
      } else {
        this.#digest.add(record);
      }
      this.#entryCount += 1;
      this.#pageBytes = newPageBytes;
    }
    this.markExamined(key);
    this.#readBytes += recordBytes;
    if (this.#readBytes >= MAX_READ_BYTES) this.examineBudget = 0;
    return true;
  }

  #copyOf(record: Uint8Array): Uint8Array {
    if (this.#copiedBytes + record.length > this.#copyBuffer.length) {
      const doubled = Math.min(2 * this.#copyBuffer.length, MAX_COPIES_BYTES);
      this.#copyBuffer = Buffer.allocUnsafe(Math.max(doubled, MIN_COPIES_BYTES, record.length));
      this.#copyArrayBuffer = this.#copyBuffer.buffer;
      this.#copiedBytes = 0;
    }
    const offset = this.#copyBuffer.byteOffset + this.#copiedBytes;
    this.#copyBuffer.set(record, this.#copiedBytes);
    this.#copiedBytes += record.length;
    return new Uint8Array(this.#copyArrayBuffer as ArrayBufferLike, offset, record.length);
  }

  /** Returns the page for a range that has no more keys. */
  buildFinalPage(): ReplicaPage {
    const page: ReplicaPage = { kind: 'page', entries: this.#entries, corrupt: this.#corruptKeys };
    return this.#digest === undefined ? page : { digest: this.#digest.end(), ...page };
  }

  /**
   * Returns the page for a range that may have more keys, with the position to resume from. At
   * least one key has been examined, because the first entry always fits.
   */
  buildPartialPage(): ReplicaPage {
    const scannedTo = this.#lastKey;
    // Without `scannedTo`, the page would say that the range ends here, and the remaining keys
    // would be lost.
    invariant(scannedTo !== undefined, 'a page of a scan ended before it had looked at a key');
    return { scannedTo, ...this.buildFinalPage() };
  }
}
