import { invalidArgument, KvError } from '../../core/errors.js';
import type { BatchOutcome } from '../bulk/batch.js';
import { typeOf } from '../codec.js';

/** Returns `items`, or throws INVALID_ARGUMENT if they cannot be iterated. */
export function iterable<T>(field: string, items: Iterable<T>): Iterable<T> {
  if (typeof (items as Partial<Iterable<T>> | null | undefined)?.[Symbol.iterator] === 'function') {
    return items;
  }
  throw invalidArgument(field, `must be iterable, got ${typeOf(items)}`);
}

/** Adds the place of an item to errors: `entries[17].key: must not be empty`. */
export function named<T>(place: string, prepare: () => T): T {
  try {
    return prepare();
  } catch (error) {
    if (!(error instanceof KvError)) throw error;
    throw new KvError(error.code, `${place}.${error.message}`, { cause: error.cause });
  }
}

/**
 * Throws the first failure as the error of the whole call. Other writes of the call may have taken
 * effect, so the outcome is unknown if several were started.
 */
export function throwFirst(outcome: BatchOutcome<unknown>, field: string, writes: boolean): void {
  if (outcome.firstFailure === undefined) return;
  const { index, error } = outcome.firstFailure;
  throw new KvError(error.code, `${field}[${index}]: ${error.message}`, {
    outcome: writes && outcome.begun > 1 ? 'unknown' : error.outcome,
    cause: error,
    ...(error.node === undefined ? {} : { node: error.node }),
    ...(error.version === undefined ? {} : { version: error.version }),
    ...(error.requestId === undefined ? {} : { requestId: error.requestId }),
    ...(error.receipt === undefined ? {} : { receipt: error.receipt }),
  });
}
