import { NO_BYTES, toLatin1 } from '../../../core/bytes.js';

/** Occurs in the key of a consumer's checkpoint: `stream/STREAM/#consumer/CONSUMER`. */
const CHECKPOINT_MARKER = '/#consumer/';

/**
 * Splits a page of keys into batches, each of which must be deleted before the next is sent. The
 * checkpoints of stream consumers go last, because a running consumer that lost its checkpoint
 * would process the remaining events again.
 */
export function orderForDeletion(
  keys: readonly Uint8Array[],
  namespace: Uint8Array = NO_BYTES,
): Uint8Array[][] {
  const prefix = toLatin1(namespace);
  const others: Uint8Array[] = [];
  const checkpoints: Uint8Array[] = [];
  for (const key of keys)
    ((prefix + toLatin1(key)).includes(CHECKPOINT_MARKER) ? checkpoints : others).push(key);
  return [others, checkpoints].filter((batch) => batch.length > 0);
}
