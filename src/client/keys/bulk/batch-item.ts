// Validates and encodes the items of `kv.batch` before they are sent, and converts their outcomes
// into the results that the caller receives.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { withErrorPath } from '../../api/checks.js';
import type { BatchOperation, BatchResult, Entry, Written, Key } from '../../api/types/options.js';
import {
  checkNoLifetime,
  checkObject,
  planBatchItem,
  type RequestPlan,
} from '../../requests/request-plan.js';
import type { Connection } from '../../connection/connection.js';
import { toUnsentError } from '../../requests/attempts.js';
import { KNOWN_OPTIONS, reportUnknown } from '../../api/unknown-options.js';

interface PreparedItem {
  readonly key: Uint8Array;
  /** Undefined for a get or a delete. */
  readonly value: Uint8Array | undefined;
  /** The item's resolved options, such as its consistency level and timeout. */
  readonly plan: RequestPlan;
}

/**
 * Checks an item's shape and option names. An error here fails the whole batch before anything is
 * sent.
 */
export function checkItem(
  connection: Connection,
  item: BatchOperation<unknown>,
  index: number,
): void {
  checkObject(`operations[${index}]`, item);
  const { type } = item;
  if (type === 'get' || type === 'put' || type === 'delete')
    reportUnknown(connection, `a ${type} in a batch`, KNOWN_OPTIONS.item[type], item);
}

/**
 * Validates an item and encodes its key and value. An error is returned instead of thrown, so that
 * it fails only this item. Its message refers to the item as `name`.
 */
export function prepareItem<V>(
  operation: BatchOperation<V>,
  name: string,
  plans: { readonly read: RequestPlan; readonly write: RequestPlan },
  toStoredKey: (key: Key) => Uint8Array,
  encode: (value: V) => Uint8Array,
): PreparedItem | KvError {
  try {
    return withErrorPath(name, () => {
      const key = toStoredKey(operation.key);
      const { type } = operation;
      if (type === 'get') return { key, value: undefined, plan: plans.read };
      if (type !== 'put' && type !== 'delete')
        throw invalidArgument('type', 'must be get, put or delete');
      const value = type === 'put' ? encode(operation.value) : undefined;
      const plan = planBatchItem(plans.write, operation);
      if (type === 'delete') checkNoLifetime(plan);
      return { key, value, plan };
    });
  } catch (error) {
    return error as KvError;
  }
}

/**
 * Builds the caller's result for each item. Items at index `startedCount` and above were never
 * started.
 */
export function buildBatchResults<V>(
  operations: readonly BatchOperation<V>[],
  results: readonly unknown[],
  startedCount: number,
): BatchResult<V>[] {
  return operations.map((operation, index): BatchResult<V> => {
    const { type } = operation;
    const result = results[index];
    if (result instanceof KvError) {
      // A caller passes `version` to retry an earlier write. If that retry was never sent, the
      // earlier write may still have taken effect, so `toUnsentError` marks the outcome as unknown.
      const version = type === 'get' || index < startedCount ? undefined : operation.version;
      return { ok: false, type, error: toUnsentError(result, version) };
    }
    return type === 'get'
      ? { ok: true, type, entry: result as Entry<V> | undefined }
      : { ok: true, type, written: result as Written };
  });
}
