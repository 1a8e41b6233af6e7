// Error helpers for calls that take a list of items, such as `getMany` and `putMany`. They make an
// error say which item caused it.

import { invalidArgument, KvError } from '../../core/errors.js';
import type { BatchOutcome } from '../keys/bulk/batch.js';
import { typeOf } from './codecs/codec.js';

/** Returns `items`, or throws INVALID_ARGUMENT if they cannot be iterated. */
export function checkIterable<T>(field: string, items: Iterable<T>): Iterable<T> {
  if (typeof (items as Partial<Iterable<T>> | null | undefined)?.[Symbol.iterator] === 'function') {
    return items;
  }
  throw invalidArgument(field, `must be iterable, got ${typeOf(items)}`);
}

/**
 * Runs `prepare`, and prefixes the message of any KvError that it throws with `path`, as in
 * `entries[17].key: must not be empty`.
 */
export function withErrorPath<T>(path: string, prepare: () => T): T {
  try {
    return prepare();
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    throw new KvError(error.code, `${path}.${error.message}`, { cause: error.cause });
  }
}

/**
 * Throws the first failed item's error, if any, as the error of the whole call. If the call
 * `writes` and started several items, the outcome is unknown, because the others may have taken
 * effect.
 */
export function throwFirstFailure(
  outcome: BatchOutcome<unknown>,
  field: string,
  writes: boolean,
): void {
  if (outcome.firstFailure === undefined) return;
  const { index, error } = outcome.firstFailure;
  throw new KvError(error.code, `${field}[${index}]: ${error.message}`, {
    outcome: writes && outcome.startedCount > 1 ? 'unknown' : error.outcome,
    cause: error,
    ...(error.node === undefined ? {} : { node: error.node }),
    ...(error.version === undefined ? {} : { version: error.version }),
    ...(error.requestId === undefined ? {} : { requestId: error.requestId }),
    ...(error.receipt === undefined ? {} : { receipt: error.receipt }),
  });
}
