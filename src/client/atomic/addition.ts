import type { Applied } from '../key-queues/draft.js';
import type { Group } from '../key-queues/group.js';
import { Add } from '../requests/requests.js';

/** A change of a counter that leaves its expiry alone. */
export interface Addition {
  readonly delta: number;
  /** Set if a node has made the change. */
  sum?: number;
  /** What the counter held after an earlier request, while this addition waited. */
  seen?: number;
}

/** A counter below this size is far from an overflow, also if others add to it meanwhile. */
const HALF_OF_SAFE = 2 ** 52;

/**
 * Sends one request with a total, which no other connection can make fail, and gives each call its
 * partial sum. Calls that do not fit stay for the next group. False if a compare-and-set must do the
 * work: the calls are not all such additions, or the key holds no counter that can take them.
 */
export async function addOnNode<T extends { readonly addition: Addition | undefined }>(
  group: Group<T, Applied>,
  key: Uint8Array,
): Promise<boolean> {
  const { calls: open, retry } = group;
  if (open.length === 0) return true;
  const additions = open.flatMap(({ task }) => task.addition ?? []);
  if (additions.length < open.length || !retry.connection.map.knows('add')) return false;
  const { length, total } = firstRequest(additions);
  if (length === 0) return false;
  const calls = open.slice(0, length);
  const added = await group.write<{ readonly sum: number | undefined }>(
    calls,
    (plan, outlet) => new Add(retry.connection, key, total, plan, outlet),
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
 */
function firstRequest(additions: readonly Addition[]): { length: number; total: number } {
  const seen = Math.abs(additions[0]?.seen ?? Infinity);
  let request = { length: 0, total: 0 };
  let total = 0;
  let distance = 0;
  for (const [at, { delta }] of additions.entries()) {
    total += delta;
    distance += Math.abs(delta);
    const hasOneSign = Math.abs(total) === distance && Number.isSafeInteger(total);
    if (!hasOneSign && seen + distance >= HALF_OF_SAFE) break;
    if (total !== 0) request = { length: at + 1, total };
  }
  return request;
}
