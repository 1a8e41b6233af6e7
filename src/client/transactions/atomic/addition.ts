// The fast path of `counter.add`. A connection queues its calls per key and runs them in groups
// (`atomic.ts`). If a group contains only counter additions, their total is sent to a node, which
// adds it to the counter. Unlike a compare-and-set, this needs no read and cannot conflict with
// other clients.

import type { CallGroup } from '../coalescing/call-group.js';
import { ClientCounterAdd } from '../../requests/requests.js';
import type { UpdateOutcome } from './draft.js';

/** One `counter.add` call. It keeps the counter's existing expiry. */
export interface Addition {
  readonly delta: number;
  /** Applies only if the counter has no expiry. */
  readonly ttlMs: number | undefined;
  /** The counter's value after this addition. Set only if a node performed the addition. */
  sum?: number;
  /** The counter's value after an earlier request that completed while this addition was queued. */
  lastKnownValue?: number;
}

/** The first `length` additions of a group, combined into one request. */
interface CombinedAdditions {
  readonly length: number;
  readonly total: number;
  readonly ttlMs: number | undefined;
}

/**
 * A counter below this magnitude is far from overflowing, even if other clients add to it
 * meanwhile.
 */
const HALF_MAX_SAFE_INTEGER = 2 ** 52;

/**
 * Sends the total of a group of additions in one request, and gives each call its running sum.
 * Calls that do not fit in the request stay queued for the next group.
 *
 * Returns true if the group is dealt with: each call is either done or left queued. Returns false
 * if the caller must fall back to compare-and-set: the calls are not all additions, or the key
 * does not hold a counter that can accept them.
 */
export async function tryAddOnNode<T extends { readonly addition: Addition | undefined }>(
  group: CallGroup<T, UpdateOutcome>,
  key: Uint8Array,
): Promise<boolean> {
  const { calls: queuedCalls, retry } = group;
  if (queuedCalls.length === 0) return true;
  const additions = queuedCalls.flatMap(({ task }) => task.addition ?? []);
  if (additions.length < queuedCalls.length) return false;
  const { length, total, ttlMs } = combineAdditions(additions);
  if (length === 0) return false;
  const calls = queuedCalls.slice(0, length);
  const added = await group.writeUnlessAbandoned<{ readonly sum: number | undefined }>(
    calls,
    (plan, result) =>
      new ClientCounterAdd(retry.connection, key, total, { ...plan, ttlMs }, result),
  );
  // Nothing was sent, because one of the calls timed out or was canceled. The others stay queued.
  if (added === undefined) return true;
  // The node could not add to the key's value, and wrote nothing.
  if (added.sum === undefined) {
    group.recordConflict();
    return false;
  }
  // Work out each call's own result. If the deltas 2 and 3 led to 15, the calls get 12 and 15.
  let runningSum = added.sum - total;
  for (const addition of additions.slice(0, length)) {
    runningSum += addition.delta;
    addition.sum = runningSum;
  }
  for (const addition of additions.slice(length)) addition.lastKnownValue = added.sum;
  // The caller takes its result from `addition.sum`, so no version is reported.
  for (const call of calls) call.done({ version: undefined, changed: true });
  return true;
}

/**
 * Combines as many leading additions as one request can carry. Three rules limit their number:
 *
 * - A node rejects a total of 0.
 * - A node checks only the final sum for overflow. With the deltas +5 and -5, the sum in between
 *   could overflow unnoticed. So signs are mixed only if the counter is known to be far from
 *   overflowing.
 * - A request carries one TTL, which must be right whether or not the counter exists. Take `add(0)`
 *   with a TTL of 1 s, then `add(1)` with 5 s. An existing counter gets 1 s. An absent counter gets
 *   5 s, because adding 0 does not create it. So these two calls cannot share a request.
 */
function combineAdditions(additions: readonly Addition[]): CombinedAdditions {
  // A counter whose value is unknown may be about to overflow.
  const counterMagnitude = Math.abs(additions[0]?.lastKnownValue ?? Infinity);
  let request: CombinedAdditions = { length: 0, total: 0, ttlMs: undefined };
  let total = 0;
  let absoluteTotal = 0;
  let ttlMs: number | undefined;
  let ttlIfAbsentMs: number | undefined;
  for (const [index, addition] of additions.entries()) {
    total += addition.delta;
    absoluteTotal += Math.abs(addition.delta);
    ttlMs ??= addition.ttlMs;
    if (absoluteTotal > 0) ttlIfAbsentMs ??= addition.ttlMs;
    const hasOneSign = Math.abs(total) === absoluteTotal && Number.isSafeInteger(total);
    if (!hasOneSign && counterMagnitude + absoluteTotal >= HALF_MAX_SAFE_INTEGER) break;
    // If these additions cannot form a request, a longer run of them still may.
    if (total !== 0 && ttlMs === ttlIfAbsentMs) request = { length: index + 1, total, ttlMs };
  }
  return request;
}
