import type { Applied } from '../key-queues/draft.js';
import type { Group } from '../key-queues/group.js';
import { Add } from '../requests/requests.js';

/** A change of a counter that leaves its expiry alone. */
export interface Addition {
  readonly delta: number;
  /** Set if a node has made the change. */
  sum?: number;
}

/**
 * Sends one request with the total of the group, and gives each call its partial sum. False if a
 * compare-and-set must do the work: the calls are not all such additions, or the key holds no counter
 * that can take them.
 */
export async function addOnNode<T extends { readonly addition: Addition | undefined }>(
  group: Group<T, Applied>,
  key: Uint8Array,
): Promise<boolean> {
  const { calls, retry } = group;
  if (calls.length === 0) return true;
  const additions = calls.flatMap(({ task }) => task.addition ?? []);
  const total = additions.reduce((sum, { delta }) => sum + delta, 0);
  // With one sign, all partial sums lie between the old and the new value, so none can overflow.
  const isAddable =
    additions.length === calls.length &&
    additions.every(({ delta }) => delta * total > 0) &&
    Number.isSafeInteger(total);
  if (!isAddable || !retry.connection.map.knows('add')) return false;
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
  for (const addition of additions) addition.sum = reached += addition.delta;
  for (const call of calls) call.done({ version: undefined, versions: [] });
  return true;
}
