// Digests of scan pages. As in a Cassandra digest read, a replica can return a digest instead of a
// page's entries, and the coordinator compares it with the page that it has in full.

import { NO_BYTES } from '../bytes.js';
import { writeHash64 } from '../records/hash.js';
import { compareKeys } from './key-range.js';
import { DIGEST_BYTES } from '../records/record.js';
import { readI32, writeU32 } from '../records/version.js';

/**
 * A page of a scan (`ReplicaPage` of `io/messages/peer.ts`), with its entries or with a digest of
 * them.
 */
export interface DigestedPage {
  readonly entries: readonly { readonly record: Uint8Array }[];
  /** The last key that the node scanned. Undefined if it reached the end of the range. */
  readonly scannedTo?: Uint8Array;
  /** The keys whose records the node could not read. */
  readonly corrupt: readonly Uint8Array[];
  readonly digest?: Uint8Array;
}

/** How many record digests fit before the buffer of a {@link PageDigest} first grows. */
const INITIAL_RECORDS = 16;

/**
 * Computes an 8-byte digest of all records in a page, in order. It hashes each record's own digest,
 * which is the record's first 8 bytes and covers its key, version and value. So a record and its
 * header give the same result.
 */
export class PageDigest {
  #digests = Buffer.allocUnsafe(INITIAL_RECORDS * DIGEST_BYTES);
  #bytes = 0;

  add(record: Uint8Array): void {
    if (this.#bytes === this.#digests.length) {
      // The buffer is full. `concat` with a larger length copies it into one of twice the size.
      this.#digests = Buffer.concat([this.#digests], 2 * this.#bytes);
    }
    const digests = this.#digests;
    const offset = this.#bytes;
    writeU32(digests, offset, readI32(record, 0));
    writeU32(digests, offset + 4, readI32(record, 4));
    this.#bytes = offset + DIGEST_BYTES;
  }

  end(): Uint8Array {
    const digest = new Uint8Array(DIGEST_BYTES);
    writeHash64(this.#digests.subarray(0, this.#bytes), /* from */ 0, /* seed */ 0, digest, 0);
    return digest;
  }
}

export function computePageDigest(entries: DigestedPage['entries']): Uint8Array {
  const digest = new PageDigest();
  for (const { record } of entries) digest.add(record);
  return digest.end();
}

/**
 * Whether all `others` have the digest of `page` and end at the same key, and no page has a corrupt
 * record.
 */
export function matchesDigests(page: DigestedPage, others: readonly DigestedPage[]): boolean {
  if (page.corrupt.length > 0) return false;
  const digest = computePageDigest(page.entries);
  return others.every(
    (other) =>
      other.corrupt.length === 0 &&
      other.digest !== undefined &&
      compareKeys(other.digest, digest) === 0 &&
      compareKeys(other.scannedTo ?? NO_BYTES, page.scannedTo ?? NO_BYTES) === 0,
  );
}
