import { MAX_RETRY_AGE_MS } from '../../core/limits.js';
import type { CallOptions } from '../../io/messages/link.js';

/** A value may lose this share of its time to live to a stamp that is behind. */
const LAG_SHARE = 0.1;

/**
 * A time to live counts from the stamp, and a process whose clocks stood still cannot know that its
 * stamps are behind. So the node is asked to refuse such a stamp, and the write gets a new one.
 */
export function withLagLimit(options: CallOptions, ttlMs = Infinity): CallOptions {
  const maxLagMs = Math.ceil(LAG_SHARE * ttlMs);
  // Nodes refuse an older stamp anyway.
  return maxLagMs < MAX_RETRY_AGE_MS ? { ...options, maxLagMs } : options;
}
