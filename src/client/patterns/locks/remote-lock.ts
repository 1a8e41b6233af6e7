// Renews, releases and inspects a lock on behalf of a holder in another process, such as a client
// of the HTTP gateway. Only its fencing token identifies the holder, so any connection can act for
// it.

import { KvError, messageOf } from '../../../core/errors.js';
import { HOLD_TTL_FRACTION, isEvictedRequest } from './lease.js';
import { fencingTokenOf, storageTtlOf, type LeaseKv, type LeaseRecord } from './lease-record.js';
import { DELETE } from '../../api/delete.js';

/** A lock that the SDK does not renew. */
export interface RemoteLock {
  /** The fencing token. */
  readonly token: string;
  /** How long the holder may rely on the lock, counted from before it made the call. */
  readonly validForMs: number;
}

export interface LockHolder {
  /** The fencing token, which is also the version at which the lock was acquired. */
  readonly token: string;
  /** How the holder describes itself: the option `as` of `kv.lock`. */
  readonly as: string | undefined;
  /** An estimate from wall clocks, which never decide who holds a lock. */
  readonly expiresAtMs: number;
}

/** Returns undefined if the lock is free, or has expired by the wall time `nowMs`. */
export async function readLockHolder(
  kv: LeaseKv,
  key: string,
  nowMs: number,
): Promise<LockHolder | undefined> {
  const entry = await kv.getEntry(key, { consistency: 'LINEARIZABLE' });
  // A released lock has either no record, or a record with a TTL of 0.
  if (!entry?.value.ttlMs) return undefined;
  const expiresAtMs = entry.version.wallMs + entry.value.ttlMs;
  if (expiresAtMs <= nowMs) return undefined;
  return { token: fencingTokenOf(entry), as: entry.value.value, expiresAtMs };
}

/** Restarts the lock's TTL. Returns undefined if `token` no longer holds the lock. */
export async function renewRemoteLock(
  kv: LeaseKv,
  key: string,
  token: string,
): Promise<RemoteLock | undefined> {
  // Until now, the token may have been only the record's version, which this write changes.
  const record = await replaceOwnRecord(kv, key, token, (current) => ({ ...current, token }));
  return record && { token, validForMs: Math.floor(record.ttlMs * HOLD_TTL_FRACTION) };
}

/** Returns false if `token` no longer holds the lock. */
export async function releaseRemoteLock(kv: LeaseKv, key: string, token: string): Promise<boolean> {
  return (await replaceOwnRecord(kv, key, token, () => undefined)) !== undefined;
}

/**
 * Replaces or deletes the lock's record if it belongs to `token`, and returns the old record.
 *
 * It does not matter whether the TTL has elapsed. Whoever takes over an expired lock replaces the
 * record, so an unchanged record proves that nobody else has held the lock in between.
 */
async function replaceOwnRecord(
  kv: LeaseKv,
  key: string,
  token: string,
  replace: (record: LeaseRecord) => LeaseRecord | undefined,
): Promise<LeaseRecord | undefined> {
  let entry = await kv.getEntry(key, { consistency: 'LINEARIZABLE' });
  // The loop repeats only if another renewal by the same holder changed the version.
  while (entry !== undefined && fencingTokenOf(entry) === token) {
    const next = replace(entry.value);
    const options = { ...(next && storageTtlOf(next)), expect: { version: entry.version } };
    const result = await kv.cas(key, options, next ?? DELETE).catch((cause: unknown) => {
      if (!isEvictedRequest(cause)) throw cause;
      // The key's deduplication table has forgotten the request, so its outcome is unknown. Unlike
      // other writes, this one is safe to repeat anyway.
      throw new KvError('REFUSED', messageOf(cause), {
        outcome: 'unknown',
        retryable: true,
        advice: 'Retry.',
        cause,
      });
    });
    if (result.swapped) return entry.value;
    entry = result.found;
  }
  return undefined;
}
