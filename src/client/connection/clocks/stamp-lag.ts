// Protects writes that have a time to live (TTL) from a client clock that is behind. The TTL counts
// from the timestamp that the client puts on the write, so an old timestamp makes the value expire
// early.

import { MAX_RETRY_AGE_MS } from '../../../core/limits.js';
import type { CallOptions } from '../../../io/messages/link.js';

/** The fraction of its TTL that a value may lose to an old timestamp. */
const MAX_LAG_FRACTION = 0.1;

/**
 * Adds `maxLagMs` to a write's options. The node rejects a timestamp that is older than this, and
 * the SDK retries with a new one. The node must do the check, because a process whose clocks were
 * paused cannot tell that they are behind.
 */
export function withLagLimit(options: CallOptions, ttlMs = Infinity): CallOptions {
  const maxLagMs = Math.ceil(MAX_LAG_FRACTION * ttlMs);
  // Nodes always reject timestamps older than `MAX_RETRY_AGE_MS`, so a higher limit is unnecessary.
  return maxLagMs < MAX_RETRY_AGE_MS ? { ...options, maxLagMs } : options;
}
