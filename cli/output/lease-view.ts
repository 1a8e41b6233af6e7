// Builds the message that `kvctl lock` and `kvctl elect` print while they wait. It says who holds
// the lock or leadership, since when, and when its lease expires.

import { parseVersion } from '../../src/core/records/version.js';
import type { Entry, Kv } from '../../src/index.js';
import { formatDuration } from './format.js';
import { writtenAt } from './entry-view.js';
import { requireKvError } from './failure.js';
import { parseJsonFields } from '../../src/client/api/codecs/codec.js';

/**
 * Reads the lock's record at `key`, and returns the waiting message. `label` names the lock or
 * leadership, as in `lock jobs`.
 */
export async function describeLeaseWait(
  kv: Kv<Uint8Array>,
  key: string,
  label: string,
): Promise<string> {
  try {
    return formatWaitingMessage(label, await kv.getEntry(key), Date.now());
  } catch (error) {
    return `waiting for ${label}; its holder could not be read: ${requireKvError(error).message}`;
  }
}

/**
 * Formats the waiting message. `entry` is the lock's record as the SDK writes it, or undefined if
 * nobody holds the lock.
 */
export function formatWaitingMessage(
  label: string,
  entry: Entry<Uint8Array> | undefined,
  nowMs: number,
): string {
  if (entry === undefined) return `waiting for ${label}`;
  const { value, ttlMs, token } = parseLease(entry.value);
  // A TTL of 0 marks a lock that was released, and is being handed to the next waiter in its queue.
  if (ttlMs === 0) return `waiting for ${label}`;
  const holderText = value === undefined ? '' : ` by ${value}`;
  // A version includes the time of its write. The token is the version that acquired the lock, and
  // the entry's own version is that of the last renewal.
  const acquiredAt = writtenAt(token ?? entry.version);
  const sinceRenewal = formatDuration(Math.max(0, nowMs - entry.version.wallMs));
  const expiryText =
    ttlMs === undefined ? '' : `, expires ${formatDuration(ttlMs)} after its last renewal`;
  return `waiting for ${label}: held${holderText} since ${acquiredAt}, renewed ${sinceRenewal} ago${expiryText}`;
}

/**
 * Parses a lock's record: `value` describes the holder, `ttlMs` is the lease duration, and `token`
 * is the fencing token, a version that dates the acquisition. Users can store any value at a lock's
 * key, so every field may be missing.
 */
function parseLease(bytes: Uint8Array) {
  const { value, ttlMs, token } = parseJsonFields<Record<string, unknown>>(bytes);
  return {
    value: typeof value === 'string' ? value : undefined,
    ttlMs: typeof ttlMs === 'number' ? ttlMs : undefined,
    token: typeof token === 'string' ? parseVersion(token) : undefined,
  };
}
