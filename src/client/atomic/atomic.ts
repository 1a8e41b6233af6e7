// Implements `kv.atomic` on a single key, and `counter.add`: a read-modify-write by
// compare-and-set. A connection queues its calls per key and runs them in groups. The callbacks of
// a group are applied in order to an in-memory draft, and the result is stored with one write.

import { toLatin1 } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import {
  asPut,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../core/transactions/transaction.js';
import { checkSynchronous } from '../codec.js';
import type { AtomicOptions, Updated } from '../linearizable.js';
import type { KeyspaceDeps } from '../sessions/session-kv.js';
import { checkFlag, checkFunction, type RequestPlan } from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { unlessTombstone, toVersionedValue, readRecord } from '../transactions/multi-key.js';
import {
  Draft,
  type AppliedVersions,
  type KeyValues,
  type VersionedValue,
  type QueuedUpdate,
} from '../ordering/draft.js';
import type { CallGroup, GroupStrategy } from '../ordering/call-group.js';
import { RetryContext } from '../ordering/retry-context.js';
import { enqueue } from '../ordering/key-queues.js';
import { ValueEditor } from '../updates/value-editor.js';
import { tryAddOnNode, type Addition } from './addition.js';
import { groupCompareAndSet } from './group-compare-and-set.js';

/** One queued `kv.atomic` or `counter.add` call. It inherits `change`, which computes its write. */
interface KeyUpdate extends QueuedUpdate {
  readonly key: Uint8Array;
  readonly keepTtl: boolean;
  /**
   * Set if the update is a counter addition, which a node can perform without a compare-and-set.
   */
  readonly addition: Addition | undefined;
}

/**
 * Queues `update` for the key, and resolves once its result is stored. `update` runs again after a
 * conflict.
 */
export async function updateAtomically<V>(
  { connection, codec }: KeyspaceDeps<V>,
  key: Uint8Array,
  update: (current: V | undefined) => V | undefined,
  { keepTtl = false }: AtomicOptions,
  plan: RequestPlan,
  addition?: Addition,
): Promise<Updated<V>> {
  checkFunction('update', update);
  checkFlag('keepTtl', keepTtl);
  const options = { ttlMs: plan.ttlMs, keepTtl, copyRemovesExpiry: true };
  let value: V | undefined;
  // Runs the caller's `update` on the key's value. The editor decodes the value, and encodes the
  // result as a write, or as undefined if nothing changed. With `copyRemovesExpiry`, returning an
  // equal copy of the value removes its expiry, as returning a different value does.
  const change = ([current]: KeyValues): (ItemWrite | undefined)[] => {
    const editor = new ValueEditor(connection);
    const original = editor.read(codec, key, current);
    value = checkSynchronous(update(original.value));
    return [editor.write(original, value, options)];
  };
  // The call waits in one queue for each of its `names`. Here that is only the key, as a string.
  const names = [toLatin1(key)];
  const task = { key, names, keepTtl, change, addition };
  const retry = new RetryContext(connection, plan);
  const { version, versions } = await enqueue(retry, names, COMPARE_AND_SET_STRATEGY, task);
  // `version` is set only if this call wrote. `versions[0]` is the key's version after the call.
  return { value, version: versions[0], changed: version !== undefined };
}

/**
 * Runs a group of calls: reads the key, applies their updates, and sends a compare-and-set. After a
 * conflict, it retries immediately with the value in the response. The client that won must read
 * before its next update, so the retry gets ahead of it and no client starves.
 *
 * Calls that are unfinished when `run` returns stay in the key's queue, and form the next group.
 */
const COMPARE_AND_SET_STRATEGY: GroupStrategy<KeyUpdate, AppliedVersions> = {
  // `createJoinPredicate` returns the test of whether the next queued call may join the group. All updates
  // of one key can share a write, so every call may.
  createJoinPredicate: () => () => true,
  async run(group) {
    const { connection } = group.retry;
    const { key, names } = group.first.task;
    const name = names[0] as string;
    // If all calls are counter additions, a node adds their total without a compare-and-set.
    if (await tryAddOnNode(group, key)) return;
    let current = toVersionedValue(
      unlessTombstone(await readRecord(connection, key, group.retry.nextPlan())),
    );
    while (group.unfinishedCallCount > 0) {
      // The updates are application code, so they wait for a later iteration of the event loop if
      // they have used up their time in this one.
      const { found, draft } = await Draft.runInTimeSlice(connection, () =>
        buildDraft(group, current),
      );
      const write = draft.writeOf(name);
      // No update changed the value. The draft has already resolved or rejected each call that it
      // ran, because calls before the first change need not wait for a write.
      if (write === undefined) return;
      const result = await groupCompareAndSet(
        group,
        draft.writers,
        key,
        found?.version,
        write,
      ).catch((error: unknown) => {
        // The node rejects a write whose expiry has passed since the draft was built. Retry, as
        // after a conflict.
        const isRejectedAsInvalid =
          error instanceof KvError && error.code === 'INVALID_ARGUMENT' && error.outcome === 'none';
        if (isRejectedAsInvalid && hasExpired(asPut(write), connection))
          return group.recordConflict();
        throw error;
      });
      // `completeCalls` resolves the calls that the draft ran. `result` is undefined if one of them
      // ended before the write was sent, or if the write had expired. The loop then builds a new
      // draft.
      if (result?.swapped) return draft.completeCalls(result.version);
      if (result) current = result.found;
    }
  },
};

/**
 * Applies the group's updates to `current`. Returns the draft, and as `found` the value that the
 * updates started from, whose version the compare-and-set must expect.
 */
function buildDraft(
  group: CallGroup<KeyUpdate, AppliedVersions>,
  current: VersionedValue | undefined,
) {
  // A value that has expired since it was read has no TTL to keep, so a call with `keepTtl` treats
  // it as absent. Other calls use the value as it was read. Only the first call runs in this case.
  const isExpired = hasExpired(current, group.retry.connection);
  const calls = isExpired ? group.calls.slice(0, 1) : group.calls;
  const found = isExpired && calls[0]?.task.keepTtl ? undefined : current;
  const name = group.first.queueNames[0] as string;
  return { found, draft: new Draft(group, calls, new Map([[name, found]])) };
}

function hasExpired(current: ValueWithExpiry | undefined, connection: Connection): boolean {
  return current?.expiresAtMs !== undefined && current.expiresAtMs <= connection.stamp().wallMs;
}
