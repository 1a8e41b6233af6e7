// Recognizes the values that the SDK writes for locks and elections, without parsing their JSON.
// Nodes use this to track the age of locks and to schedule lock waiters.

import { hasPrefix } from '../scans/key-range.js';

/** The SDK writes locks and elections as JSON with this prefix (client/locks/lease.ts). */
const BEGINNING = Buffer.from('{"holder":"');

/** Whether a value looks like that of a lock or an election. Only its first bytes are checked. */
export function isLockValue(value: Uint8Array): boolean {
  return value.length > BEGINNING.length && hasPrefix(value, BEGINNING);
}

const TTL = /^\{"holder":"\w*","ttlMs":(\d{1,9})/;
/** The TTL always lies within this many bytes of the start of the value. */
const TTL_WITHIN_BYTES = 64;

/** Returns a lock's time to live in milliseconds, or 0 if the value is not a lock. */
export function ttlOfLock(value: Uint8Array | undefined): number {
  if (value === undefined) return 0;
  return Number(TTL.exec(Buffer.from(value.subarray(0, TTL_WITHIN_BYTES)).toString())?.[1] ?? 0);
}
