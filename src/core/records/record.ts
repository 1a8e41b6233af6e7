// The binary format of a record, which is what is stored and sent for a key, and the rule for which
// of two records wins. LINEARIZABLE writes run Paxos *rounds*, which add extra fields to a record.
// Writes at all other consistency levels are called *plain*.

import { Buffer } from 'node:buffer';
import { invariant } from '../invariant.js';
import { NO_BYTES } from '../bytes.js';
import { hash32, matchesHash64, writeHash64 } from './hash.js';
import { mayBeDedupTable } from '../paxos/dedup-table.js';
import {
  compareBytesAt,
  readU16,
  readU32,
  readVersion,
  readWallMs,
  VERSION_BYTES,
  writeU16,
  writeU32,
  writeVersion,
  type Version,
} from './version.js';

/**
 * A record, as it is stored and sent. The client or node that assigns its version encodes it once,
 * and these bytes never change afterwards.
 *
 * ```
 * offset  bytes
 *  0       8     digest: xxHash64 of everything after it, seeded with hash32 of the key
 *  8       1     flags: tombstone, expiry, changed, deduplication table, leased, intent
 *  9      16     version
 * --------------- end of the HEADER, which is enough to compare two records
 * 25       6     expiry in wall ms, only if flagged
 *         16     changed: version of the last real change, only if flagged
 * --------------- end of the EXTENDED HEADER, which adds the expiry and the version that users see
 *          2+n   length and bytes of the deduplication table, only if flagged
 *          4+n   length and bytes of the intent, only if flagged
 *                value: all that follows
 * ```
 *
 * Replicas exchange headers or extended headers where they do not need the value. A function that
 * takes a `header` or an `extendedHeader` also accepts a whole record. A record with an unknown
 * flag is refused.
 *
 * The seed ties the digest to the key. So the check also fails if a disk or a network delivers the
 * record under another key. The digest is one 64-bit hash, because two xxHash32 with different
 * seeds would often miss the same corruption.
 */
export interface RecordFields {
  readonly version: Version;
  readonly tombstone: boolean;
  /**
   * The expiry time in Unix milliseconds. From then on, the record counts as a tombstone with the
   * same version.
   */
  readonly expiresAtMs?: number | undefined;
  /**
   * The version at which the value last changed. It is set if a LINEARIZABLE round has since
   * written the same value again. Default: `version`.
   */
  readonly changed?: Version | undefined;
  /**
   * The results of the latest LINEARIZABLE requests on this key, for deduplicating retries
   * (core/paxos/dedup-table.ts). A plain write has no table. After a plain write, the results of
   * all older requests therefore count as forgotten.
   */
  readonly dedupTable?: Uint8Array | undefined;
  /**
   * Whether the next Paxos ballots are reserved for the coordinator that proposed this record (see
   * core/paxos/ballot-lease.ts). Default: false.
   */
  readonly leased?: boolean;
  /**
   * A transaction's provisional operation on the key, encoded as in
   * core/transactions/intents/intent.ts.
   */
  readonly intent?: Uint8Array | undefined;
  /** Empty for a tombstone. */
  readonly value: Uint8Array;
}

export const DIGEST_BYTES = 8;
export const HEADER_BYTES = DIGEST_BYTES + 1 + VERSION_BYTES;
/** Offset of the version in a record and in a header. */
export const VERSION_OFFSET = DIGEST_BYTES + 1;

const FLAGS_OFFSET = DIGEST_BYTES;
const TOMBSTONE = 1;
const EXPIRY = 2;
const CHANGED = 4;
const DEDUP_TABLE = 8;
const LEASED = 16;
const INTENT = 32;
const KNOWN_FLAGS = TOMBSTONE | EXPIRY | CHANGED | DEDUP_TABLE | LEASED | INTENT;
const EXPIRY_BYTES = 6;
// The sizes of the lengths that precede the deduplication table and the intent.
const TABLE_LENGTH_BYTES = 2;
const INTENT_LENGTH_BYTES = 4;

/**
 * Encodes a record of `key`. Request validation has already checked the size of the value, and
 * that the expiry fits 48 bits.
 */
export function encodeRecord(key: Uint8Array, fields: RecordFields): Uint8Array {
  const { dedupTable, intent } = fields;
  const value = fields.tombstone ? NO_BYTES : fields.value;
  const size =
    HEADER_BYTES +
    (fields.expiresAtMs === undefined ? 0 : EXPIRY_BYTES) +
    (fields.changed === undefined ? 0 : VERSION_BYTES) +
    (dedupTable === undefined ? 0 : TABLE_LENGTH_BYTES + dedupTable.length) +
    (intent === undefined ? 0 : INTENT_LENGTH_BYTES + intent.length) +
    value.length;
  const bytes = Buffer.allocUnsafe(size);
  let flags = (fields.tombstone ? TOMBSTONE : 0) | (fields.leased === true ? LEASED : 0);
  let offset = HEADER_BYTES;
  writeVersion(fields.version, bytes, VERSION_OFFSET);
  if (fields.expiresAtMs !== undefined) {
    flags |= EXPIRY;
    writeU16(bytes, offset, Math.floor(fields.expiresAtMs / 0x1_0000_0000));
    writeU32(bytes, offset + 2, fields.expiresAtMs >>> 0);
    offset += EXPIRY_BYTES;
  }
  if (fields.changed !== undefined) {
    flags |= CHANGED;
    writeVersion(fields.changed, bytes, offset);
    offset += VERSION_BYTES;
  }
  if (dedupTable !== undefined) {
    invariant(dedupTable.length <= 0xffff, 'a deduplication table is too long for its record');
    flags |= DEDUP_TABLE;
    writeU16(bytes, offset, dedupTable.length);
    bytes.set(dedupTable, offset + TABLE_LENGTH_BYTES);
    offset += TABLE_LENGTH_BYTES + dedupTable.length;
  }
  if (intent !== undefined) {
    flags |= INTENT;
    writeU32(bytes, offset, intent.length);
    bytes.set(intent, offset + INTENT_LENGTH_BYTES);
    offset += INTENT_LENGTH_BYTES + intent.length;
  }
  bytes.set(value, offset);
  bytes[FLAGS_OFFSET] = flags;
  writeHash64(bytes, FLAGS_OFFSET, hash32(key), bytes, 0);
  return bytes;
}

/**
 * Like {@link encodeRecord} for a record without flags, but copies nothing: the value is already in
 * `bytes`, after the room for the header. Returns `bytes`.
 */
export function fillHeader(key: Uint8Array, version: Version, bytes: Uint8Array): Uint8Array {
  bytes[FLAGS_OFFSET] = 0;
  writeVersion(version, bytes, VERSION_OFFSET);
  writeHash64(bytes, FLAGS_OFFSET, hash32(key), bytes, 0);
  return bytes;
}

/**
 * Decodes what {@link encodeRecord} wrote. Returns undefined if the bytes cannot be a record. The
 * value and the deduplication table are views of `bytes`. This does not check the digest: see
 * {@link isIntact}.
 */
export function decodeRecord(bytes: Uint8Array): RecordFields | undefined {
  if (bytes.length < HEADER_BYTES) return undefined;
  const flags = bytes[FLAGS_OFFSET] as number;
  if ((flags & ~KNOWN_FLAGS) !== 0) return undefined;
  // Nearly all records have no flags. This shortcut more than halves the time to decode one.
  if (flags === 0) {
    const value = bytes.length === HEADER_BYTES ? NO_BYTES : bytes.subarray(HEADER_BYTES);
    return { version: readVersion(bytes, VERSION_OFFSET), tombstone: false, value };
  }
  let offset = HEADER_BYTES;
  let expiresAtMs: number | undefined;
  let changed: Version | undefined;
  let dedupTable: Uint8Array | undefined;
  if ((flags & EXPIRY) !== 0) {
    if (bytes.length < offset + EXPIRY_BYTES) return undefined;
    expiresAtMs = readWallMs(bytes, offset);
    offset += EXPIRY_BYTES;
  }
  if ((flags & CHANGED) !== 0) {
    if (bytes.length < offset + VERSION_BYTES) return undefined;
    changed = readVersion(bytes, offset);
    offset += VERSION_BYTES;
  }
  if ((flags & DEDUP_TABLE) !== 0) {
    if (bytes.length < offset + TABLE_LENGTH_BYTES) return undefined;
    const dedupTableBytes = readU16(bytes, offset);
    offset += TABLE_LENGTH_BYTES;
    if (bytes.length < offset + dedupTableBytes) return undefined;
    dedupTable = bytes.subarray(offset, offset + dedupTableBytes);
    if (!mayBeDedupTable(dedupTable)) return undefined;
    offset += dedupTableBytes;
  }
  let intent: Uint8Array | undefined;
  if ((flags & INTENT) !== 0) {
    const end = offset + INTENT_LENGTH_BYTES + readU32(bytes, offset);
    if (bytes.length < end) return undefined;
    intent = bytes.subarray(offset + INTENT_LENGTH_BYTES, end);
    offset = end;
  }
  const tombstone = (flags & TOMBSTONE) !== 0;
  if (tombstone && offset !== bytes.length) return undefined;
  return {
    version: readVersion(bytes, VERSION_OFFSET),
    tombstone,
    expiresAtMs,
    changed,
    dedupTable,
    leased: (flags & LEASED) !== 0,
    intent,
    value: offset === bytes.length ? NO_BYTES : bytes.subarray(offset),
  };
}

/**
 * Whether `record` is byte for byte what was encoded for the key. `keyHash` is the key's `hash32`
 * or `hashKey`, which most callers have already computed.
 *
 * A record with a flag from a later release fails too, so a replica does not serve it, just as if
 * it were corrupt. If it counted as absent, a read could miss an acknowledged write.
 */
export function isIntact(keyHash: number, record: Uint8Array): boolean {
  return (
    record.length >= HEADER_BYTES &&
    ((record[FLAGS_OFFSET] as number) & ~KNOWN_FLAGS) === 0 &&
    matchesHash64(record, FLAGS_OFFSET, keyHash >>> 0, record, 0)
  );
}

export function isTombstone(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & TOMBSTONE) !== 0;
}

/** Whether this tombstone has replaced an expired value: see core/records/expiry.ts. */
export function isExpiryTombstone(header: Uint8Array): boolean {
  return isTombstone(header) && hasExpiry(header);
}

/** Whether the record has an expiry. The header tells only that, not the time. */
export function hasExpiry(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & EXPIRY) !== 0;
}

/**
 * When the record expires, in wall ms; undefined for never. Takes a record or an extended header. A
 * header is not enough: see {@link isExtendedHeader}.
 */
export function expiryOf(extendedHeader: Uint8Array): number | undefined {
  return hasExpiry(extendedHeader) ? readWallMs(extendedHeader, HEADER_BYTES) : undefined;
}

/**
 * The version at which the value last changed, which is the one that users see. Takes a record or
 * an extended header.
 */
export function changedVersionOf(extendedHeader: Uint8Array): Version {
  return readVersion(
    extendedHeader,
    hasChanged(extendedHeader) ? changedOffset(extendedHeader) : VERSION_OFFSET,
  );
}

/**
 * Whether this is a plain write, as a client may send it, without the fields that only LINEARIZABLE
 * rounds add. It may still have an intent attached (core/transactions/intents/intent.ts).
 */
export function isPlainRecord(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & (CHANGED | DEDUP_TABLE | LEASED)) === 0;
}

export function hasIntent(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & INTENT) !== 0;
}

/** Whether this is a tombstone that garbage collection may drop. One with an intent must stay. */
export function isDroppableTombstone(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & (TOMBSTONE | INTENT)) === TOMBSTONE;
}

export function isLeased(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & LEASED) !== 0;
}

export function versionOf(header: Uint8Array): Version {
  return readVersion(header, VERSION_OFFSET);
}

/** The digest as 16 hexadecimal characters, for people to read. */
export function formatDigest(header: Uint8Array): string {
  return Buffer.from(header.buffer, header.byteOffset, DIGEST_BYTES).toString('hex');
}

/** The first 25 bytes, as a view. */
export function headerOf(record: Uint8Array): Uint8Array {
  return record.length === HEADER_BYTES ? record : record.subarray(0, HEADER_BYTES);
}

/**
 * Whether both are the same record, or one is the header of the other. Different records have
 * different headers.
 */
export function haveSameHeader(a: Uint8Array, b: Uint8Array): boolean {
  return (
    a.length >= HEADER_BYTES &&
    b.length >= HEADER_BYTES &&
    compareBytesAt(a, 0, b, 0, HEADER_BYTES) === 0
  );
}

/** The header, with expiry and last change if the record has them: 25 to 47 bytes, as a view. */
export function extendedHeaderOf(record: Uint8Array): Uint8Array {
  const bytes = extendedHeaderBytes(record);
  return record.length === bytes ? record : record.subarray(0, bytes);
}

/** Whether the bytes are long enough to be an extended header. */
export function isExtendedHeader(bytes: Uint8Array): boolean {
  return bytes.length >= HEADER_BYTES && bytes.length >= extendedHeaderBytes(bytes);
}

/** Returns the length of the extended header of the record with this header. */
export function extendedHeaderBytes(header: Uint8Array): number {
  return changedOffset(header) + (hasChanged(header) ? VERSION_BYTES : 0);
}

/** Returns where the value of an intact record begins, without decoding its other fields. */
export function valueOffsetOf(record: Uint8Array): number {
  let offset = extendedHeaderBytes(record);
  if (((record[FLAGS_OFFSET] as number) & DEDUP_TABLE) !== 0)
    offset += TABLE_LENGTH_BYTES + readU16(record, offset);
  return hasIntent(record) ? offset + INTENT_LENGTH_BYTES + readU32(record, offset) : offset;
}

function hasChanged(header: Uint8Array): boolean {
  return ((header[FLAGS_OFFSET] as number) & CHANGED) !== 0;
}

/** Offset of the version of the last change, if the record has one. */
function changedOffset(header: Uint8Array): number {
  return hasExpiry(header) ? HEADER_BYTES + EXPIRY_BYTES : HEADER_BYTES;
}

/**
 * The conflict resolution rule: returns a positive number if `a` wins. Takes records or headers.
 *
 * The higher version wins. Two different records have the same version only if a tombstone has
 * replaced a value (for example an expired one), a process was cloned, or an intent was attached to
 * a plain write. Such a tie goes to a tombstone, then to the record with an intent, and then to the
 * greater digest.
 *
 * The rule is commutative, associative and idempotent. So replicas that have received the same
 * records hold the same one, in whatever order they arrived.
 */
export function compareRecords(a: Uint8Array, b: Uint8Array): number {
  if (a === b) return 0;
  return (
    compareBytesAt(a, VERSION_OFFSET, b, VERSION_OFFSET, VERSION_BYTES) ||
    ((a[FLAGS_OFFSET] as number) & TOMBSTONE) - ((b[FLAGS_OFFSET] as number) & TOMBSTONE) ||
    ((a[FLAGS_OFFSET] as number) & INTENT) - ((b[FLAGS_OFFSET] as number) & INTENT) ||
    compareBytesAt(a, 0, b, 0, DIGEST_BYTES)
  );
}

/**
 * Whether a replica counts as holding `record`. The replica was sent `record`, but kept its own
 * `stored` record, which is equal or newer.
 *
 * If both are plain writes, the replica counts: no later read finds an older value there.
 *
 * If `stored` comes from a Paxos round, a higher version does not prove a newer value. A round may
 * read an old value from another replica, and write that value again with a higher version.
 */
export function countsAsStored(stored: Uint8Array, record: Uint8Array): boolean {
  return (
    compareRecords(stored, record) === 0 ||
    (isPlainRecord(stored) && !hasIntent(stored) && isPlainRecord(record))
  );
}
