// Implements `kv.getMany`, `kv.putMany` and `kv.batch`.

import { invalidArgument, KvError } from '../../../core/errors.js';
import { withErrorPath, checkObject, checkIterable } from '../../api/checks.js';
import type {
  BatchOperation,
  BatchResult,
  Entry,
  Written,
  Key,
  BatchOptions,
  ReadOptions,
  PutOptions,
} from '../../api/types/options.js';
import { rejectIfFull } from '../../requests/admission.js';
import { ClientGet } from '../../requests/get.js';
import { checkNoLifetime, planBatchItem, type RequestPlan } from '../../requests/request-plan.js';
import { toUnsentError } from '../../requests/failure-summary.js';
import {
  checkNames,
  listOptions,
  REQUEST,
  LIFETIME,
  checkOptions,
  checkNoExtra,
} from '../../api/unknown-options.js';
import { ClientWrite } from '../../requests/requests.js';
import { GET_OPTIONS, PUT_OPTIONS } from '../single-key.js';
import type { View } from '../view.js';
import { Batch, throwFirstFailure } from './batch.js';

type Item<Type> = Extract<BatchOperation<unknown>, { type: Type }>;

const BATCH_OPTIONS = listOptions<BatchOptions>()([...REQUEST, 'receipt']);
const ITEM_OPTIONS = {
  get: listOptions<Item<'get'>>()(['type', 'key']),
  put: listOptions<Item<'put'>>()(['type', 'key', 'value', 'version', ...LIFETIME]),
  delete: listOptions<Item<'delete'>>()(['type', 'key', 'version']),
};

interface PreparedItem {
  readonly key: Uint8Array;
  /** Undefined for a get or a delete. */
  readonly value: Uint8Array | undefined;
  readonly plan: RequestPlan;
}

export async function getMany<V>(
  view: View<V>,
  keys: Iterable<Key>,
  options?: ReadOptions,
): Promise<(V | undefined)[]> {
  checkOptions('getMany', GET_OPTIONS, options);
  const plan = view.buildPlan(view.profile.read, options);
  const rejection = rejectIfFull(view.connection, 'get', plan);
  if (rejection !== undefined) return rejection;
  const prepared = Array.from(checkIterable('keys', keys), (key, index) =>
    withErrorPath(`keys[${index}]`, () => view.storedKey(key)),
  );
  // The batch handles the signal for all its items, so they do not get it themselves.
  const itemPlan: RequestPlan = { ...plan, signal: undefined };
  const outcome = await new Batch(view.connection, prepared, plan.signal, {
    writes: false,
    stopsOnFailure: true,
    keyOf: (key) => key,
    createOperation: (key, sink, index) =>
      new ClientGet(view.connection, key, itemPlan, view.valueReader, sink, index),
  }).run();
  throwFirstFailure(outcome, 'keys', /* writes */ false);
  return outcome.results as (V | undefined)[];
}

export async function putMany<V>(
  view: View<V>,
  entries: Iterable<readonly [Key, V]>,
  options?: Omit<PutOptions, 'version'>,
): Promise<Written[]> {
  checkOptions('putMany', PUT_OPTIONS, options);
  const plan = view.buildPlan(view.profile.write, options);
  if (plan.version !== undefined) {
    throw invalidArgument(
      'version',
      'applies to a single write; pass it to put or to a batch item',
    );
  }
  const rejection = rejectIfFull(view.connection, 'put', plan);
  if (rejection !== undefined) return rejection;
  const prepared = Array.from(checkIterable('entries', entries), (entry, index) =>
    withErrorPath(`entries[${index}]`, () => {
      if (!Array.isArray(entry)) throw invalidArgument('entry', 'must be a [key, value] pair');
      const [key, value, extra] = entry as readonly [Key, V, unknown?];
      checkNoExtra('an entry of putMany', extra);
      return [view.storedKey(key), view.encodeCopy(value)] as const;
    }),
  );
  const itemPlan: RequestPlan = { ...plan, signal: undefined };
  const outcome = await new Batch(view.connection, prepared, plan.signal, {
    writes: true,
    stopsOnFailure: true,
    keyOf: (entry) => entry[0],
    createOperation: ([key, value], sink, index) =>
      new ClientWrite(view.connection, key, value, itemPlan, sink, index),
  }).run();
  throwFirstFailure(outcome, 'entries', /* writes */ true);
  return outcome.results as Written[];
}

export async function runBatch<V>(
  view: View<V>,
  operations: readonly BatchOperation<V>[],
  options?: BatchOptions,
): Promise<BatchResult<V>[]> {
  checkOptions('batch', BATCH_OPTIONS, options);
  const { profile } = view;
  const readPlan = view.buildPlan(profile.read, options);
  const read: RequestPlan = { ...readPlan, signal: undefined };
  const write: RequestPlan = { ...view.buildPlan(profile.write, options), signal: undefined };
  const operationList = Array.from(checkIterable('operations', operations));
  operationList.forEach((operation, index) => checkItem(operation, index));
  // Under overload, `batch` does not reject. It reports the error as the result of every item.
  const rejection = rejectIfFull(view.connection, 'put', write);
  if (rejection !== undefined) {
    const error: unknown = await rejection.catch((reason: unknown) => reason);
    return buildBatchResults(
      operationList,
      operationList.map(() => error),
      /* startedCount */ 0,
    );
  }
  const prepared = operationList.map((operation, index) =>
    prepareItem(view, operation, `operations[${index}]`, { read, write }),
  );
  const { results, startedCount } = await new Batch(view.connection, prepared, readPlan.signal, {
    writes: true,
    stopsOnFailure: false,
    keyOf: (item) => (item instanceof KvError ? undefined : item.key),
    createOperation: (item, sink, index) => {
      if (item instanceof KvError) throw item;
      const { key, value, plan } = item;
      return operationList[index]?.type === 'get'
        ? new ClientGet(view.connection, key, plan, view.entryReader, sink, index)
        : new ClientWrite(view.connection, key, value, plan, sink, index);
    },
  }).run();
  return buildBatchResults(operationList, results, startedCount);
}

/**
 * Checks an item's shape and option names. An error here fails the whole batch before anything is
 * sent.
 */
function checkItem(item: BatchOperation<unknown>, index: number): void {
  checkObject(`operations[${index}]`, item);
  const { type } = item;
  if (type === 'get' || type === 'put' || type === 'delete')
    checkNames(`a ${type} in a batch`, ITEM_OPTIONS[type], item);
}

/**
 * Validates an item and encodes its key and value. An error is returned instead of thrown, so that
 * it fails only this item. Its message refers to the item as `name`.
 */
function prepareItem<V>(
  view: View<V>,
  operation: BatchOperation<V>,
  name: string,
  plans: { readonly read: RequestPlan; readonly write: RequestPlan },
): PreparedItem | KvError {
  try {
    return withErrorPath(name, () => {
      const key = view.storedKey(operation.key);
      const { type } = operation;
      if (type === 'get') return { key, value: undefined, plan: plans.read };
      if (type !== 'put' && type !== 'delete')
        throw invalidArgument('type', 'must be get, put or delete');
      const value = type === 'put' ? view.encodeCopy(operation.value) : undefined;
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
function buildBatchResults<V>(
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
