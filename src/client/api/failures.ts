import { KvError } from '../../core/errors.js';

/**
 * Returns whether the error is a cluster failure that may pass, rather than a problem with the
 * request itself.
 */
export function isTransient(error: unknown): error is KvError {
  return (
    error instanceof KvError &&
    !['INVALID_ARGUMENT', 'FORBIDDEN', 'UNAUTHENTICATED'].includes(error.code)
  );
}

/**
 * Converts the error of a call that failed after some of its requests took effect. Its outcome
 * becomes `unknown`.
 */
export function toPartialFailure(error: unknown, advice: string): unknown {
  if (!(error instanceof KvError)) return error;
  return new KvError(error.code, error.message, { outcome: 'unknown', advice, cause: error });
}
