import { latin1Of } from '../../core/bytes.js';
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

/**
 * Of two writes of a batch to one key, the later must win, and a new stamp would put the earlier one
 * ahead. So the returned function takes the lag limit from each write but the last of its key.
 * `writtenKeys` has the key of each item, and undefined for one that writes nothing.
 */
export function inBatchOrder(writtenKeys: () => readonly (Uint8Array | undefined)[]) {
  let lastOf: ReadonlyMap<string | undefined, number> | undefined;
  return <W extends { readonly key: Uint8Array; options: CallOptions }>(
    write: W,
    index: number,
  ) => {
    if (write.options.maxLagMs === 0) return write;
    lastOf ??= new Map(writtenKeys().map((key, at) => [key && latin1Of(key), at]));
    if (lastOf.get(latin1Of(write.key)) !== index)
      write.options = { ...write.options, maxLagMs: 0 };
    return write;
  };
}
