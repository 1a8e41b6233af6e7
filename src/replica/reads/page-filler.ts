import { NO_BYTES } from '../../core/bytes.js';
import { invariant } from '../../core/invariant.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { isAtOrBelow } from '../../core/records/horizon.js';
import { hasExpiry, headBytes, headOf, isHead } from '../../core/records/record.js';
import { PageDigest } from '../../core/scans/scan-digest.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import { roundedSize } from '../cache/key-index.js';
import { rangeAfter, type KeyRange } from '../cache/sorted-keys.js';

/** A page looks at `LOOKS_PER_ENTRY * limit + LOOKS_AT_LEAST` entries or fewer. */
const LOOKS_PER_ENTRY = 4;
const LOOKS_AT_LEAST = 1_024;

/** A page also ends when it has read this many bytes of records, even if it keeps only their heads. */
export const MAX_READ_BYTES = 4 * 1024 * 1024;

/** The buffers for copied records double in size between these bounds. */
const MIN_COPIES_BYTES = 4_000;
const MAX_COPIES_BYTES = 64 * 1024;

/**
 * Fills one page of a range. It is told of the keys one after the other, and decides what each
 * adds to the page, and when the page is full.
 */
export class PageFiller {
  readonly #entries: KeyRecord[] = [];
  readonly #digest: PageDigest | undefined;
  readonly #corrupt: Uint8Array[] = [];
  /** Copied records share a buffer. A buffer for each would cost more than the copy. */
  #copies = NO_BYTES;
  /** Reading the `buffer` of an array calls into V8, so it is kept here. */
  #buffer: ArrayBufferLike | undefined;
  #copied = 0;
  #length = 0;
  #looks = 0;
  #bytes = 0;
  #readBytes = 0;
  #lastKey: Uint8Array | undefined;
  looksLeft: number;

  constructor(
    readonly request: ReplicaScan,
    private readonly horizons: HorizonTable,
  ) {
    this.#digest = request.asDigest ? new PageDigest() : undefined;
    this.looksLeft = LOOKS_PER_ENTRY * request.limit + LOOKS_AT_LEAST;
  }

  /** How many more records fit into the page. */
  get room(): number {
    return this.request.limit - this.#length;
  }

  /**
   * How many keys to read next: enough to fill the page if the same share of them is skipped as so
   * far, and one more, which shows whether the range goes on.
   */
  get keysWanted(): number {
    const looksPerEntry = (this.#looks + 1) / (this.#length + 1);
    return Math.min(Math.ceil((this.room + 1) * looksPerEntry), this.looksLeft);
  }

  /** The range that has not been looked at yet, in user keys. */
  get rest(): KeyRange {
    return this.#lastKey === undefined ? this.request : rangeAfter(this.request, this.#lastKey);
  }

  /** The page looks at no further keys. */
  get isFull(): boolean {
    return this.#length >= this.request.limit || this.looksLeft === 0;
  }

  covers(keyHash: number): boolean {
    return hasPartition(this.request.partitions, partitionOf(keyHash));
  }

  /** The key adds nothing to the page. */
  pass(key: Uint8Array): void {
    this.#lastKey = key;
    this.#looks += 1;
    this.looksLeft -= 1;
  }

  addCorrupt(key: Uint8Array): void {
    this.#corrupt.push(key);
    this.pass(key);
  }

  /** Whether the page returns values. If not, the index can answer for most keys. */
  get hasValues(): boolean {
    return this.#digest === undefined && this.request.whole.some((bits) => bits !== 0);
  }

  /** Whether the page returns the value of this key. */
  needsValue(keyHash: number): boolean {
    return this.#digest === undefined && hasPartition(this.request.whole, partitionOf(keyHash));
  }

  /** Whether this header can stand for its record, if the page does not need the value. */
  acceptsHeader(keyHash: number, header: Uint8Array): boolean {
    if (this.#digest === undefined) return isHead(header);
    // A horizon hides records that have expired, and a header does not say when that is.
    return (
      !hasExpiry(header) || !isAtOrBelow(header, this.horizons.of(partitionOf(keyHash)).committed)
    );
  }

  /**
   * Adds an intact record of a partition that the page covers, or a header that it accepts. If
   * `isView`, the part that is kept is copied. So is a head, which would keep its whole record in
   * memory. Returns false, and does not count the key as looked at, if there is no room.
   *
   * Records count with the rounded `size` that the index has for them. So a page ends at the same
   * key whether it is made of records or of headers, which a comparison of digests requires.
   */
  add(
    key: Uint8Array,
    keyHash: number,
    record: Uint8Array,
    isView = false,
    size = roundedSize(record.length),
  ): boolean {
    if (!this.horizons.hides(keyHash, record)) {
      const isWhole = hasPartition(this.request.whole, partitionOf(keyHash));
      // A page of a snapshot ends where its whole records do. Heads beyond that are read in vain.
      const counted = isWhole || this.request.momentMs !== undefined ? size : headBytes(record);
      const bytes = this.#bytes + key.length + counted;
      if (this.#length > 0 && bytes > this.request.maxBytes) return false;
      if (this.#digest === undefined) {
        const given = isWhole ? record : headOf(record);
        this.#entries.push(
          new KeyRecord(key, isView || given !== record ? this.#copyOf(given) : given),
        );
      } else this.#digest.add(record);
      this.#length += 1;
      this.#bytes = bytes;
    }
    this.pass(key);
    this.#readBytes += size;
    if (this.#readBytes >= MAX_READ_BYTES) this.looksLeft = 0;
    return true;
  }

  #copyOf(record: Uint8Array): Uint8Array {
    if (this.#copied + record.length > this.#copies.length) {
      const doubled = Math.min(2 * this.#copies.length, MAX_COPIES_BYTES);
      this.#copies = Buffer.allocUnsafe(Math.max(doubled, MIN_COPIES_BYTES, record.length));
      this.#buffer = this.#copies.buffer;
      this.#copied = 0;
    }
    const offset = this.#copies.byteOffset + this.#copied;
    this.#copies.set(record, this.#copied);
    this.#copied += record.length;
    return new Uint8Array(this.#buffer as ArrayBufferLike, offset, record.length);
  }

  /** The range has no more keys. */
  end(): ReplicaPage {
    const page: ReplicaPage = { kind: 'page', entries: this.#entries, corrupt: this.#corrupt };
    return this.#digest === undefined ? page : { digest: this.#digest.end(), ...page };
  }

  /**
   * The range may have more keys. At least one has been looked at, because a page has room for
   * one entry.
   */
  stop(): ReplicaPage {
    const scannedTo = this.#lastKey;
    // Without it the page would say that the range ends here, and the keys that follow would be
    // missing.
    invariant(scannedTo !== undefined, 'a page of a scan ended before it had looked at a key');
    return { scannedTo, ...this.end() };
  }
}
