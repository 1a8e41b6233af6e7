// Recognizes the values that the SDK writes for locks and elections, without parsing their JSON.
// Nodes use this to track the age of locks and to schedule lock waiters.

import { compareBytesAt } from '../records/version.js';

/** The SDK writes locks and elections as JSON with this prefix (client/patterns/locks/lease.ts). */
const LOCK_PREFIX = Buffer.from('{"holder":"');

/**
 * Whether a value looks like that of a lock or an election. Only its first bytes are checked. The
 * value is all of `bytes` from `start` on.
 */
export function isLockValue(bytes: Uint8Array, start = 0): boolean {
  const { length } = LOCK_PREFIX;
  return (
    bytes.length - start > length && compareBytesAt(bytes, start, LOCK_PREFIX, 0, length) === 0
  );
}

const TTL_PATTERN = /^\{"holder":"\w*","ttlMs":(\d{1,9})/;
/** The TTL always lies within this many bytes of the start of the value. */
const TTL_SEARCH_BYTES = 64;

/** Returns a lock's time to live in milliseconds, or 0 if the value is not a lock. */
export function parseLockTtl(value: Uint8Array | undefined): number {
  if (value === undefined) return 0;
  return Number(
    TTL_PATTERN.exec(Buffer.from(value.subarray(0, TTL_SEARCH_BYTES)).toString())?.[1] ?? 0,
  );
}
