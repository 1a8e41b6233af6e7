// Tells the application about a consumer's errors.

import { callGuarded } from '../../../api/callback-errors.js';
import { isRetryable, warnOfError } from '../../../api/error-warnings.js';
import type { ConsumeOptions } from '../../../api/types/streams.js';
import type { Connection } from '../../../connection/connection.js';

type OnError = NonNullable<ConsumeOptions<unknown>['onError']>;
/** The stream and the position of the event that an error concerns. */
type Place = Parameters<OnError>[1];

/** Neither function throws. */
export interface Reporter {
  /**
   * Calls `onError`. Without an `onError`, it emits a warning, except for a retryable error of the
   * consumer's own requests. `isFromHandler` marks an error that the application's code has thrown.
   */
  readonly report: (error: unknown, at?: Place, isFromHandler?: boolean) => void;
  /** Warns even if there is an `onError`. */
  readonly warn: (error: unknown, at?: Place) => void;
}

export function createReporter(
  connection: Connection,
  name: string,
  onError: OnError | undefined,
): Reporter {
  const subject = `The Quorate consumer ${JSON.stringify(name)} had an error`;
  const warn: Reporter['warn'] = (error, at) => {
    const place = at && ` at position ${at.position} of ${JSON.stringify(at.stream)}`;
    warnOfError(connection, subject, error, place);
  };
  const report: Reporter['report'] = (error, at, isFromHandler) => {
    if (onError) callGuarded(connection, () => onError(error, at), 'An onError');
    else if (isFromHandler || !isRetryable(error)) warn(error, at);
  };
  return { report, warn };
}
