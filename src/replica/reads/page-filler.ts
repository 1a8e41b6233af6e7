import { NO_BYTES } from '../../core/bytes.js';
import { invariant } from '../../core/invariant.js';
import { KeyRecord } from '../../core/records/key-record.js';
import { keyAfter } from '../../core/scans/key-range.js';
import { hasPartition } from '../../core/cluster/partition-set.js';
import { partitionOf } from '../../core/cluster/placement.js';
import { headOf } from '../../core/records/record.js';
import { PageDigest } from '../../core/scans/scan-digest.js';
import type { ReplicaPage, ReplicaScan } from '../../io/messages/peer.js';
import type { StoreRange } from '../../io/ports/store.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import { recordRange } from '../store/layout.js';

/** A page looks at `LOOKS_PER_ENTRY * limit + LOOKS_AT_LEAST` entries or fewer. */
const LOOKS_PER_ENTRY = 4;
const LOOKS_AT_LEAST = 1_024;

/** A page also ends when it has read this many bytes of records, even if it keeps only their heads. */
const MAX_READ_BYTES = 4 * 1024 * 1024;

const COPIES_BYTES = 32 * 1024;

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
  #copied = 0;
  #length = 0;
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

  /** The range of the store that has not been looked at yet. */
  get rest(): StoreRange {
    const { gte, lt, reverse } = this.request;
    const last = this.#lastKey;
    if (last === undefined) return { ...recordRange(gte, lt), reverse };
    return { ...(reverse ? recordRange(gte, last) : recordRange(keyAfter(last), lt)), reverse };
  }

  /** Whether a key has been looked at. */
  get isBegun(): boolean {
    return this.#lastKey !== undefined;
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
    this.looksLeft -= 1;
  }

  addCorrupt(key: Uint8Array): void {
    this.#corrupt.push(key);
    this.pass(key);
  }

  /**
   * Adds an intact record of a partition that the page covers. If `isView`, the part that is kept
   * is copied. So is a head, which would keep its whole record in memory.
   * Returns false, and does not count the key as looked at, if there is no room.
   */
  add(key: Uint8Array, keyHash: number, record: Uint8Array, isView = false): boolean {
    if (!this.horizons.hides(keyHash, record)) {
      const isWhole = hasPartition(this.request.whole, partitionOf(keyHash));
      const given = isWhole ? record : headOf(record);
      // A page of a snapshot ends where its whole records do. Heads beyond that are read in vain.
      const counted = this.request.momentMs === undefined ? given : record;
      const bytes = this.#bytes + key.length + counted.length;
      if (this.#length > 0 && bytes > this.request.maxBytes) return false;
      if (this.#digest !== undefined) this.#digest.add(given);
      else
        this.#entries.push(
          new KeyRecord(key, isView || given !== record ? this.#copyOf(given) : given),
        );
      this.#length += 1;
      this.#bytes = bytes;
    }
    this.pass(key);
    this.#readBytes += record.length;
    if (this.#readBytes >= MAX_READ_BYTES) this.looksLeft = 0;
    return true;
  }

  #copyOf(record: Uint8Array): Uint8Array {
    if (this.#copied + record.length > this.#copies.length) {
      // Room for as many records of this size as the page may still take.
      const wanted = record.length * this.room;
      this.#copies = new Uint8Array(Math.max(Math.min(COPIES_BYTES, wanted), record.length));
      this.#copied = 0;
    }
    this.#copies.set(record, this.#copied);
    return this.#copies.subarray(this.#copied, (this.#copied += record.length));
  }

  /** The range has no more keys. */
  end(): ReplicaPage {
    const page: ReplicaPage = { kind: 'page', entries: this.#entries, corrupt: this.#corrupt };
    return this.#digest === undefined ? page : { ...page, digest: this.#digest.end() };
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
    return { ...this.end(), scannedTo };
  }
}
