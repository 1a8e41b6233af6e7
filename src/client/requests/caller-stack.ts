import { KvError } from '../../core/errors.js';

/**
 * A promise rejection handler that makes a KvError's stack trace show the application's code.
 *
 * An error created in a timer or socket callback has only SDK frames. Inside a promise handler, V8
 * also includes the async functions that await the promise, so this captures the stack again there.
 * It costs nothing unless there is an error.
 */
export function rethrowWithCallerStack(error: unknown): never {
  if (error instanceof KvError) Error.captureStackTrace(error, rethrowWithCallerStack);
  throw error;
}
