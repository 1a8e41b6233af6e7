// Implements `kv.atomic` on a single key, and `counter.add`: a read-modify-write by
// compare-and-set.
//
// A connection queues its calls per key, and runs them in *groups*. A *draft* applies a group's
// updates one after another in memory, so that they share one write.

import { toLatin1 } from '../../../core/bytes.js';
import { KvError, invalidArgument } from '../../../core/errors.js';
import {
  asPut,
  type ItemWrite,
  type ValueWithExpiry,
} from '../../../core/transactions/transaction.js';
import { checkFunction, checkObject } from '../../api/checks.js';
import { checkSynchronous, bytesCodec } from '../../api/codecs/codec.js';
import type { AtomicOptions, UpdateResult, Updated } from '../../api/types/linearizable.js';
import type { Key } from '../../api/types/options.js';
import type { TouchOptions } from '../../api/types/patterns.js';
import { listOptions, DEADLINE, checkOptions } from '../../api/unknown-options.js';
import type { View } from '../../keys/view.js';
import { rejectIfFull } from '../../requests/admission.js';
import type { RequestPlan } from '../../requests/request-plan.js';
import type { Connection } from '../../connection/connection.js';
import { toVersionedValue, readRecord, type VersionedValue } from '../reads.js';
import type { CallGroup, GroupStrategy } from '../coalescing/call-group.js';
import { RetryContext } from '../coalescing/retry-context.js';
import { enqueue } from '../coalescing/key-queues.js';
import { runInTimeSlice } from '../coalescing/time-slice.js';
import { enqueueAndRecover } from '../lost-response.js';
import { applyUpdate, parseUpdateOptions } from '../updates/apply-update.js';
import { tryAddOnNode, type Addition } from './addition.js';
import { Draft, type QueuedUpdate, type UpdateOutcome } from './draft.js';
import { groupCompareAndSet } from './group-compare-and-set.js';

const ATOMIC_OPTIONS = listOptions<AtomicOptions>()(['ttlMs', 'keepTtl', ...DEADLINE]);
const TOUCH_OPTIONS = listOptions<TouchOptions>()(['ttlMs', ...DEADLINE]);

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
  { connection, codec }: View<V>,
  key: Uint8Array,
  update: (current: V | undefined) => UpdateResult<V>,
  { keepTtl }: AtomicOptions,
  plan: RequestPlan,
  addition?: Addition,
): Promise<Updated<V>> {
  checkFunction('update', update);
  const options = parseUpdateOptions({ ttlMs: plan.ttlMs, keepTtl });
  const rejection = rejectIfFull(connection, 'put', plan);
  if (rejection !== undefined) return rejection;
  let value: V | undefined;
  const updateOne = ([old]: (V | undefined)[]) => [checkSynchronous(update(old))];
  const change = (stored: ValueWithExpiry | undefined): ItemWrite | undefined => {
    const applied = applyUpdate(connection, [{ codec, key, stored }], updateOne, options);
    value = applied.values[0];
    return applied.writes[0];
  };
  const task: KeyUpdate = { key, keepTtl: options.keepTtl, change, addition };
  const retry = new RetryContext(connection, plan);
  // An outcome query cannot report a counter's new value, so the outcome of an addition whose
  // response was lost is not queried.
  const submit = addition === undefined ? enqueueAndRecover : enqueue;
  const outcome = await submit(retry, [toLatin1(key)], COMPARE_AND_SET_STRATEGY, task);
  return { value, version: outcome.version, changed: outcome.changed };
}

/**
 * Runs a group of calls. Calls that are unfinished when `run` returns stay in the key's queue, and
 * form the next group.
 *
 * After a conflict, `run` retries immediately, with the value in the response. The winning client
 * must read the key before its next update, so the retry gets ahead of it and no client starves.
 */
const COMPARE_AND_SET_STRATEGY: GroupStrategy<KeyUpdate, UpdateOutcome> = {
  // All updates of one key can share a write, so every queued call may join the group.
  createJoinPredicate: () => () => true,
  async run(group) {
    const { connection } = group.retry;
    const { key } = group.first.task;
    // If all calls are counter additions, a node adds their total without a compare-and-set.
    if (await tryAddOnNode(group, key)) return;
    let current = toVersionedValue(await readRecord(connection, key, group.retry.nextPlan()));
    while (group.unfinishedCallCount > 0) {
      const draft = await runInTimeSlice(group, (untilMs) => buildDraft(group, current, untilMs));
      const { found, write } = draft;
      // No update changed the value. The draft has already resolved or rejected the calls that it
      // ran.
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
        if (!isRejectedAsInvalid || !hasExpired(asPut(write), connection)) throw error;
        group.recordConflict();
        return undefined;
      });
      // Nothing was written, because a call ended before the write was sent, or the write had
      // expired. Build a new draft from the same value.
      if (!result) continue;
      if (result.swapped) return draft.completeCalls(result.version);
      // Another client wrote first. Build a new draft from its value.
      current = result.found;
    }
  },
};

/** Applies the group's updates to `current`. */
function buildDraft(
  group: CallGroup<KeyUpdate, UpdateOutcome>,
  current: VersionedValue | undefined,
  untilMs: number,
): Draft<KeyUpdate> {
  // A value that has expired since it was read has no TTL to keep, so a call with `keepTtl` treats
  // it as absent. A call without `keepTtl` uses the value as it was read. The calls may thus need
  // different values, so only the first call runs.
  const isExpired = hasExpired(current, group.retry.connection);
  const calls = isExpired ? group.calls.slice(0, 1) : group.calls;
  const found = isExpired && calls[0]?.task.keepTtl ? undefined : current;
  return new Draft(calls, found, untilMs);
}

function hasExpired(current: ValueWithExpiry | undefined, connection: Connection): boolean {
  return current?.expiresAtMs !== undefined && current.expiresAtMs <= connection.stamp().wallMs;
}

/** Implements `kv.atomic` for one key. */
export async function updateSingleKey<V>(
  view: View<V>,
  key: Key,
  update: (current: V | undefined) => UpdateResult<V>,
  options: AtomicOptions,
): Promise<Updated<V>> {
  checkOptions('atomic', ATOMIC_OPTIONS, options);
  const { timeoutMs, signal, ttlMs } = options;
  const plan = view.buildPlan(view.linearizablePlan, { timeoutMs, signal, ttlMs });
  const stored = view.storedKey(key);
  return view.connection.pending.track(() => updateAtomically(view, stored, update, options, plan));
}

export async function touchKey<V>(
  view: View<V>,
  key: Key,
  options: TouchOptions,
): Promise<boolean> {
  checkObject('options', options);
  checkOptions('touch', TOUCH_OPTIONS, options);
  const { ttlMs, timeoutMs, signal } = options;
  if (ttlMs === undefined) throw invalidArgument('ttlMs', 'is missing');
  // Rewrite the raw bytes, because a codec might not encode exactly what it decoded.
  const bytes = view.withCodec(bytesCodec).toKv();
  return (await bytes.atomic(key, (value) => value, { ttlMs, timeoutMs, signal })).changed;
}
