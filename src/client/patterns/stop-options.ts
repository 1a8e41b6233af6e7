// What the `stop` methods of workers, consumers and sagas share.

import { checkInteger } from '../api/checks.js';
import type { StopOptions } from '../api/types/queues.js';
import { listOptions, reportUnknown } from '../api/unknown-options.js';
import type { Connection } from '../connection/connection.js';

/** How long an aborted handler has to return. After that, another worker may take over its work. */
export const HANDLER_GRACE_MS = 500;

const STOP_OPTIONS = listOptions<StopOptions>()(['timeoutMs']);
const MAX_STOP_TIMEOUT_MS = 86_400_000;

export function parseStopTimeout(
  connection: Connection,
  method: string,
  options: StopOptions | undefined,
): number | undefined {
  // `stop` may be passed as a callback, as in `process.on('SIGTERM', worker.stop)`. Its argument is
  // then a signal's name, an event or a test's context, and must not be checked for unknown
  // options.
  const isListener = ['string', 'function'].includes(typeof options) || options instanceof Event;
  if (!isListener) reportUnknown(connection, method, STOP_OPTIONS, options);
  const timeoutMs = options?.timeoutMs;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 0, MAX_STOP_TIMEOUT_MS);
  return timeoutMs;
}
