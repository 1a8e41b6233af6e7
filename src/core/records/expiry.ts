import { NO_BYTES } from '../bytes.js';
import { invalidArgument, type KvError } from '../errors.js';
import { MAX_TTL_MS } from '../limits.js';
import {
  decodeRecord,
  encodeRecord,
  expiryOf,
  hasExpiry,
  isTombstone,
  versionOf,
  type RecordFields,
} from './record.js';
import { MAX_WALL_MS, type Version } from './version.js';

/**
 * Whether the record has expired at wall time `nowMs`. Takes a record or a head.
 *
 * From the millisecond of its expiry a record counts as a tombstone with the same version. Nothing
 * is written then, so expiry never overwrites a newer write, and replicas stay equal. The
 * coordinator that answers a read decides by its own clock. An expiry tombstone has expired
 * whatever that clock says.
 */
export function isExpired(record: Uint8Array, nowMs: number): boolean {
  return hasExpiry(record) && ((expiryOf(record) as number) <= nowMs || isTombstone(record));
}

/**
 * The *expiry tombstone* of an intact, expired record: the same record without its value. It wins
 * over that record and all older ones, and loses to all newer ones. Every replica computes the same
 * bytes. replica/tombstones/README.md says when it is stored.
 */
export function expiryTombstoneOf(key: Uint8Array, record: Uint8Array): Uint8Array {
  return encodeRecord(key, { ...(decodeRecord(record) as RecordFields), tombstone: true });
}

/**
 * The answer to a read of an expired record: a tombstone with its version, as if the key had been
 * deleted at that stamp. Only clients get this. Replicas store and repair the original record.
 */
export function expiredAnswer(key: Uint8Array, record: Uint8Array): Uint8Array {
  return encodeRecord(key, {
    version: versionOf(record),
    tombstone: true,
    changed: decodeRecord(record)?.changed,
    value: NO_BYTES,
  });
}

/**
 * When a record with this stamp and this time to live expires. It is counted from the stamp, so
 * that a retry sends the same bytes.
 */
export function expiryAfter(version: Version, ttlMs: number): number {
  return version.wallMs + ttlMs;
}

/** The time to live of a record that has an expiry: the inverse of {@link expiryAfter}. */
export function ttlOf(record: Uint8Array): number {
  return (expiryOf(record) as number) - versionOf(record).wallMs;
}

/**
 * Checks that a record expires between 1 ms and {@link MAX_TTL_MS} after its stamp. Returns
 * undefined if it does.
 */
export function checkExpiry(version: Version, expiresAtMs: number): KvError | undefined {
  const ttlMs = expiresAtMs - version.wallMs;
  if (ttlMs >= 1 && ttlMs <= MAX_TTL_MS && expiresAtMs <= MAX_WALL_MS) return undefined;
  return invalidArgument(
    'expiresAtMs',
    ttlMs < 1
      ? `has passed, ${-ttlMs} ms before the stamp of the write`
      : `${ttlMs} ms after the stamp of the write, the limit is ${MAX_TTL_MS}`,
  );
}
