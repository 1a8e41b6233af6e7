import type { Applied } from '../ordering/draft.js';
import type { Group } from '../ordering/group.js';
import { Add } from '../requests/requests.js';

/** A change of a counter that keeps an existing expiry. */
export interface Addition {
  readonly delta: number;
  /** Applies only if the counter has no expiry. */
  readonly ttlMs: number | undefined;
  /** Set if a node has made the change. */
  sum?: number;
  /** What the counter held after an earlier request, while this addition waited. */
  seen?: number;
}

/** The first `length` additions of a group, combined into one request. */
interface Combined {
  readonly length: number;
  readonly total: number;
  readonly ttlMs: number | undefined;
}

/** A counter below this size is far from an overflow, also if others add to it meanwhile. */
const HALF_OF_SAFE = 2 ** 52;

/**
 * Sends one request with a total, which no other connection can make fail, and gives each call its
 * partial sum. Calls that do not fit stay for the next group. False if a compare-and-set must do the
 * work: the calls are not all additions, a node lacks the feature, or the key holds no counter that
 * can take them.
 */
export async function addOnNode<T extends { readonly addition: Addition | undefined }>(
  group: Group<T, Applied>,
  key: Uint8Array,
): Promise<boolean> {
  const { calls: open, retry } = group;
  if (open.length === 0) return true;
  const additions = open.flatMap(({ task }) => task.addition ?? []);
  if (additions.length < open.length) return false;
  const { length, total, ttlMs } = firstRequest(additions);
  const feature = ttlMs === undefined ? 'add' : 'add-with-ttl';
  if (length === 0 || !retry.connection.map.knows(feature)) return false;
  const calls = open.slice(0, length);
  const added = await group.write<{ readonly sum: number | undefined }>(
    calls,
    (plan, outlet) => new Add(retry.connection, key, total, { ...plan, ttlMs }, outlet),
  );
  if (added === undefined) return true;
  if (added.sum === undefined) {
    group.lost();
    return false;
  }
  let reached = added.sum - total;
  for (const addition of additions.slice(0, length)) addition.sum = reached += addition.delta;
  for (const addition of additions.slice(length)) addition.seen = added.sum;
  for (const call of calls) call.done({ version: undefined, versions: [] });
  return true;
}

/**
 * How many of the additions one request can carry. A node takes no total of 0, and checks only the last
 * sum for an overflow. With one sign, that covers the partial sums too. Signs are mixed only once an
 * answer has shown that the counter is far from an overflow.
 *
 * The first time to live counts. But adding 0 does not create a counter, so for an absent one it is the
 * first from a nonzero delta on. A request carries one time to live, so the two must be the same.
 */
function firstRequest(additions: readonly Addition[]): Combined {
  const seen = Math.abs(additions[0]?.seen ?? Infinity);
  let request: Combined = { length: 0, total: 0, ttlMs: undefined };
  let total = 0;
  let distance = 0;
  let ttlMs: number | undefined;
  let ttlIfAbsentMs: number | undefined;
  for (const [at, addition] of additions.entries()) {
    total += addition.delta;
    distance += Math.abs(addition.delta);
    ttlMs ??= addition.ttlMs;
    if (distance > 0) ttlIfAbsentMs ??= addition.ttlMs;
    const hasOneSign = Math.abs(total) === distance && Number.isSafeInteger(total);
    if (!hasOneSign && seen + distance >= HALF_OF_SAFE) break;
    if (total !== 0 && ttlMs === ttlIfAbsentMs) request = { length: at + 1, total, ttlMs };
  }
  return request;
}
