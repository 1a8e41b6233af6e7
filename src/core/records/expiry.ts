// The rules for records with a time to live (TTL): when they count as expired, and what replaces
// them.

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
 * Whether the record has expired at wall time `nowMs`. Takes a record or an extended header.
 *
 * From the millisecond of its expiry, a record counts as a tombstone with the same version. Nothing
 * is written at that time, so expiry never overwrites a newer write, and replicas stay equal. The
 * coordinator of a read decides by its own clock. An expiry tombstone (see below) counts as expired
 * regardless of that clock.
 */
export function isExpired(record: Uint8Array, nowMs: number): boolean {
  return hasExpiry(record) && ((expiryOf(record) as number) <= nowMs || isTombstone(record));
}

/**
 * Builds the *expiry tombstone* of an intact, expired record: the same record without its value. It
 * wins over that record and all older ones, and loses to all newer ones. Every replica computes the
 * same bytes. replica/tombstones/README.md says when it is stored.
 */
export function buildExpiryTombstone(key: Uint8Array, record: Uint8Array): Uint8Array {
  return encodeRecord(key, { ...(decodeRecord(record) as RecordFields), tombstone: true });
}

/**
 * Builds the response to a read of an expired record: a tombstone with its version, as if the key
 * had been deleted at that version. Only clients get this. Replicas store and repair the original
 * record.
 */
export function buildExpiredResponse(key: Uint8Array, record: Uint8Array): Uint8Array {
  return encodeRecord(key, {
    version: versionOf(record),
    tombstone: true,
    changed: decodeRecord(record)?.changed,
    value: NO_BYTES,
  });
}

/**
 * Returns the expiry time of a record with this version and TTL. It is counted from the version's
 * timestamp, so that a retry sends the same bytes.
 */
export function expiryAfter(version: Version, ttlMs: number): number {
  return version.wallMs + ttlMs;
}

/** The time to live of a record that has an expiry: the inverse of {@link expiryAfter}. */
export function ttlOf(record: Uint8Array): number {
  return (expiryOf(record) as number) - versionOf(record).wallMs;
}

/**
 * Returns an error unless the expiry is between 1 ms and {@link MAX_TTL_MS} after the version's
 * timestamp.
 */
export function checkExpiry(version: Version, expiresAtMs: number): KvError | undefined {
  const ttlMs = expiresAtMs - version.wallMs;
  if (ttlMs >= 1 && ttlMs <= MAX_TTL_MS && expiresAtMs <= MAX_WALL_MS) return undefined;
  return invalidArgument(
    'expiresAtMs',
    ttlMs < 1
      ? `is in the past, ${-ttlMs} ms before the stamp of the write`
      : `${ttlMs} ms after the stamp of the write, the limit is ${MAX_TTL_MS}`,
  );
}
