import { parseVersion } from '../../src/core/records/version.js';
import type { Entry, Kv } from '../../src/index.js';
import { formatDuration } from './format.js';
import { writtenAt } from './entry-view.js';
import { asKvError } from './failure.js';
import { objectIn } from '../../src/client/codec.js';

/** Tells people who holds the lock or leadership `what`, whose record is at `key`. */
export async function whyWaiting(kv: Kv<Uint8Array>, key: string, what: string): Promise<string> {
  try {
    return waitingText(what, await kv.getEntry(key), Date.now());
  } catch (error) {
    return `waiting for ${what}; its holder could not be read: ${asKvError(error).message}`;
  }
}

/** `entry` is the record of the lock, as the SDK writes it. Undefined: nobody holds it now. */
export function waitingText(
  what: string,
  entry: Entry<Uint8Array> | undefined,
  nowMs: number,
): string {
  if (entry === undefined) return `waiting for ${what}`;
  const { value, ttlMs, token } = leaseOf(entry.value);
  // The lock was released, and is being passed on to the next in its queue.
  if (ttlMs === 0) return `waiting for ${what}`;
  const by = value === undefined ? '' : ` by ${value}`;
  const since = writtenAt(token ?? entry.version);
  const renewed = formatDuration(Math.max(0, nowMs - entry.version.wallMs));
  const free = ttlMs === undefined ? '' : `, free ${formatDuration(ttlMs)} after its last renewal`;
  return `waiting for ${what}: held${by} since ${since}, renewed ${renewed} ago${free}`;
}

/** Users may have put any value at the key of a lock, so every field may be missing. */
function leaseOf(bytes: Uint8Array) {
  const { value, ttlMs, token } = objectIn<Record<string, unknown>>(bytes);
  return {
    value: typeof value === 'string' ? value : undefined,
    ttlMs: typeof ttlMs === 'number' ? ttlMs : undefined,
    token: typeof token === 'string' ? parseVersion(token) : undefined,
  };
}
