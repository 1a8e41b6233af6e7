// What the `stop` methods of workers, consumers and sagas share.

import { checkInteger } from '../api/checks.js';
import type { StopOptions } from '../api/types/queues.js';
import { listOptions, checkListenerOptions } from '../api/unknown-options.js';

/** How long an aborted handler has to return. After that, another worker may take over its work. */
export const HANDLER_GRACE_MS = 500;

const STOP_OPTIONS = listOptions<StopOptions>()(['timeoutMs']);
const MAX_STOP_TIMEOUT_MS = 86_400_000;

export function parseStopTimeout(
  method: string,
  options: StopOptions | undefined,
): number | undefined {
  checkListenerOptions(method, options, STOP_OPTIONS);
  const timeoutMs = options?.timeoutMs;
  if (timeoutMs !== undefined) checkInteger('timeoutMs', timeoutMs, 0, MAX_STOP_TIMEOUT_MS);
  return timeoutMs;
}
