// Implements `get`, `put`, `delete`, `cas` and `outcome`. They are not async
// functions, because an async function would allocate a second promise.

import { type KvError, invalidArgument } from '../../core/errors.js';
import { checkFlag, checkObject } from '../api/checks.js';
import { isDelete, type DELETE } from '../api/delete.js';
import type { Kv } from '../api/types/kv.js';
import type { Counter, CasOptions, CasResult, RequestOutcome } from '../api/types/linearizable.js';
import type { ReadOptions, PutOptions, WriteOptions, Key, Written } from '../api/types/options.js';
import type { TransactionOptions } from '../api/types/transactions.js';
import { REQUEST, listOptions, DEADLINE, LIFETIME, checkOptions } from '../api/unknown-options.js';
import { rejectIfFull } from '../requests/admission.js';
import { encodeExpectOption } from '../requests/expect.js';
import { ClientGet } from '../requests/get.js';
import { checkNoLifetime } from '../requests/request-plan.js';
import {
  type RecordReader,
  PromisedResult,
  ClientWrite,
  OutcomeQuery,
} from '../requests/requests.js';
import { submitCas } from './compare-and-set.js';
import type { View } from './view.js';

/** A result is reported with the index of its item in a batch. A single request has only one. */
const ONLY_ITEM = 0;

// The option names that each method accepts. `listOptions<T>()(names, ...extra)` compiles only if
// `names` lists exactly the fields of `T`. The `extra` names are accepted although `T` lacks them:
// the SDK's locks pass `lockAge`, and `casKey` has its own error for a wrong `consistency`.
const WRITE = [...REQUEST, 'receipt', 'version'] as const;
export const DEADLINE_OPTIONS = listOptions<
  TransactionOptions | Parameters<Kv<unknown>['outcome']>[1] | Parameters<Counter['get']>[0]
>()(DEADLINE);
export const GET_OPTIONS = listOptions<ReadOptions>()(
  [...REQUEST, 'receipt', 'minVersion'],
  'lockAge',
);
export const PUT_OPTIONS = listOptions<PutOptions>()([...LIFETIME, ...WRITE]);
const DELETE_OPTIONS = listOptions<WriteOptions>()(WRITE);
const CAS_OPTIONS = listOptions<CasOptions<unknown>>()(
  ['expect', 'keepTtl', ...LIFETIME, ...DEADLINE, 'receipt', 'version'],
  'consistency',
  'lockAge',
);

export function getKey<V, R>(
  view: View<V>,
  method: string,
  key: Key,
  options: ReadOptions | undefined,
  reader: RecordReader<R>,
): Promise<R | undefined> {
  const result = new PromisedResult<R | undefined>();
  try {
    checkOptions(method, GET_OPTIONS, options);
    const plan = view.buildPlan(view.profile.read, options);
    const rejection = rejectIfFull(view.connection, /* trace span */ 'get', plan);
    if (rejection !== undefined) return rejection;
    new ClientGet(view.connection, view.prepareKey(key), plan, reader, result, ONLY_ITEM).submit();
  } catch (error) {
    result.onFailure(ONLY_ITEM, error as KvError);
  }
  return result.promise;
}

export function putKey<V>(
  view: View<V>,
  key: Key,
  value: V,
  options?: PutOptions,
): Promise<Written> {
  const result = new PromisedResult<Written>();
  try {
    checkOptions('put', PUT_OPTIONS, options);
    const plan = view.buildPlan(view.profile.write, options);
    const rejection = rejectIfFull(view.connection, /* trace span */ 'put', plan);
    if (rejection !== undefined) return rejection;
    const bytes = view.prepareKey(key);
    new ClientWrite(view.connection, bytes, view.encode(value), plan, result, ONLY_ITEM).submit();
  } catch (error) {
    result.onFailure(ONLY_ITEM, error as KvError);
  }
  return result.promise;
}

export function deleteKey<V>(view: View<V>, key: Key, options?: WriteOptions): Promise<Written> {
  const result = new PromisedResult<Written>();
  try {
    const plan = view.buildPlan(view.profile.write, options);
    // A delete takes no `ttlMs` or `expiresAtMs`.
    checkNoLifetime(plan);
    checkOptions('delete', DELETE_OPTIONS, options);
    // Deletes and compare-and-sets share the span name of puts.
    const rejection = rejectIfFull(view.connection, /* trace span */ 'put', plan);
    if (rejection !== undefined) return rejection;
    const bytes = view.prepareKey(key);
    new ClientWrite(
      view.connection,
      bytes,
      /* value */ undefined,
      plan,
      result,
      ONLY_ITEM,
    ).submit();
  } catch (error) {
    result.onFailure(ONLY_ITEM, error as KvError);
  }
  return result.promise;
}

export function casKey<V>(
  view: View<V>,
  key: Key,
  options: CasOptions<V>,
  next: V | typeof DELETE,
): Promise<CasResult<V>> {
  const result = new PromisedResult<CasResult<V>>();
  try {
    checkObject('options', options);
    checkOptions('cas', CAS_OPTIONS, options);
    const expect = encodeExpectOption(options.expect, (value) => view.encode(value));
    const plan = view.buildPlan(view.linearizablePlan, options, expect);
    if (plan.level !== 'LINEARIZABLE') {
      throw invalidArgument('consistency', 'a compare-and-set is always LINEARIZABLE');
    }
    const keepTtl = checkFlag('keepTtl', options.keepTtl ?? false);
    if (next === undefined && options.expect !== 'absent')
      throw invalidArgument(
        'next',
        "is undefined. To delete the key, pass DELETE, which 'quorate' exports",
      );
    const deletes = isDelete(next) || next === undefined;
    if (deletes) checkNoLifetime(plan);
    if (deletes && keepTtl)
      throw invalidArgument('keepTtl', 'is only for puts: a delete does not expire');
    const rejection = rejectIfFull(view.connection, /* trace span */ 'put', plan);
    if (rejection !== undefined) return rejection;
    const bytes = view.prepareKey(key);
    const value = deletes ? undefined : view.encode(next);
    // A key that is expected to be absent has no expiry to keep.
    const keepsExpiry = keepTtl && options.expect !== 'absent';
    submitCas({ view, key: bytes, value, plan, keepTtl: keepsExpiry }, result);
  } catch (error) {
    result.onFailure(ONLY_ITEM, error as KvError);
  }
  return result.promise;
}

export function queryOutcome<V>(
  view: View<V>,
  requestId: string,
  options?: TransactionOptions,
): Promise<RequestOutcome> {
  const result = new PromisedResult<RequestOutcome>();
  try {
    checkOptions('outcome', DEADLINE_OPTIONS, options);
    const plan = view.buildPlan(view.linearizablePlan, options);
    new OutcomeQuery(view.connection, requestId, plan, result).submit();
  } catch (error) {
    result.onFailure(ONLY_ITEM, error as KvError);
  }
  return result.promise;
}
