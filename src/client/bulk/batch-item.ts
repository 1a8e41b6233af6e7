// Validates and encodes the items of `kv.batch` before they are sent, and converts their outcomes
// into the results that the caller receives.

import { invalidArgument, KvError } from '../../core/errors.js';
import { named } from '../requests/items.js';
import type { BatchOperation, BatchResult, Entry, Written, Key } from '../options.js';
import {
  checkNoLifetime,
  checkObject,
  planOfItem,
  type Plan,
} from '../requests/request-options.js';
import type { Connection } from '../connection.js';
import { notSent } from '../requests/attempts.js';
import { KNOWN, reportUnknown } from '../requests/known-options.js';

interface PreparedItem {
  readonly key: Uint8Array;
  /** Undefined for a get or a delete. */
  readonly value: Uint8Array | undefined;
  readonly plan: Plan;
}

/**
 * Checks an item's shape and option names. An error here fails the whole batch before anything is
 * sent.
 */
export function checkItem(owner: Connection, item: BatchOperation<unknown>, index: number): void {
  checkObject(`operations[${index}]`, item);
  const { type } = item;
  if (type === 'get' || type === 'put' || type === 'delete')
    reportUnknown(owner, `a ${type} of a batch`, KNOWN.item[type], item);
}

/**
 * Validates an item and encodes its key and value. An error is returned instead of thrown, so that
 * it fails only this item. Its message refers to the item as `name`.
 */
export function prepareItem<V>(
  operation: BatchOperation<V>,
  name: string,
  plans: { readonly read: Plan; readonly write: Plan },
  storedKey: (key: Key) => Uint8Array,
  encode: (value: V) => Uint8Array,
): PreparedItem | KvError {
  try {
    return named(name, () => {
      const key = storedKey(operation.key);
      const { type } = operation;
      if (type === 'get') return { key, value: undefined, plan: plans.read };
      if (type !== 'put' && type !== 'delete')
        throw invalidArgument('type', 'must be get, put or delete');
      const value = type === 'put' ? encode(operation.value) : undefined;
      const plan = planOfItem(plans.write, operation);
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
export function batchResults<V>(
  list: readonly BatchOperation<V>[],
  results: readonly unknown[],
  begun: number,
): BatchResult<V>[] {
  return list.map((operation, index): BatchResult<V> => {
    const { type } = operation;
    const result = results[index];
    if (result instanceof KvError) {
      const version = type === 'get' || index < begun ? undefined : operation.version;
      return { ok: false, type, error: notSent(result, version) };
    }
    return type === 'get'
      ? { ok: true, type, entry: result as Entry<V> | undefined }
      : { ok: true, type, written: result as Written };
  });
}
