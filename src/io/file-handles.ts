// Detects that the process has run out of file handles (file descriptors), and explains the problem
// to the operator.

import { closeSync, openSync } from 'node:fs';
import { devNull } from 'node:os';
import type { Log } from './ports/log.js';
import type { Timers } from './ports/timers.js';

const CHECK_INTERVAL_MS = 1_000;

export const HANDLE_LIMIT_ADVICE =
  'Raise the limit before it starts: `ulimit -n 65536`, or LimitNOFILE=65536 in its systemd unit.';

/** With a file handle limit below this, the process may fail to load its own modules. */
const MIN_HANDLES_TO_LOAD = 256;

/** Whether an error means that the process or the system has run out of file handles. */
export function isOutOfHandles(error: unknown): boolean {
  const code = (error as NodeJS.ErrnoException | undefined)?.code;
  // Node.js reports a module that it cannot open as missing.
  if (code === 'ERR_MODULE_NOT_FOUND') return (readHandleLimit() ?? Infinity) < MIN_HANDLES_TO_LOAD;
  return code === 'EMFILE' || code === 'ENFILE';
}

/** Returns a human-readable description of the problem, including the limit of this process. */
export function describeHandleExhaustion(): string {
  const limit = readHandleLimit();
  const limitText = limit === undefined ? '' : `: the limit for this process is ${limit}`;
  return `too many files and connections are open${limitText}`;
}

/**
 * Returns the open file limit, or undefined if it is unknown or unlimited. Needs no file handle.
 */
function readHandleLimit(): number | undefined {
  const { userLimits } = process.report.getReport() as unknown as {
    readonly userLimits?: { readonly open_files?: { readonly soft: number | 'unlimited' } };
  };
  const limit = userLimits?.open_files?.soft;
  return typeof limit === 'number' ? limit : undefined;
}

/**
 * Logs when the process runs out of file handles, and when it recovers. This has to poll, because
 * Node.js reports no error in that state: it silently closes new connections. Returns a function
 * that stops the polling.
 */
export function watchFileHandles(timers: Timers, log: Log): () => void {
  let isExhausted = false;
  return timers.every(CHECK_INTERVAL_MS, () => {
    try {
      closeSync(openSync(devNull, 'r'));
      if (isExhausted)
        log.info({ event: 'node.files-free' }, 'files and connections can be opened again');
      isExhausted = false;
    } catch (error) {
      if (isExhausted || !isOutOfHandles(error)) return;
      isExhausted = true;
      log.error(
        { event: 'node.files-low' },
        `${describeHandleExhaustion()}. New connections are refused, and the disk may fail. ${HANDLE_LIMIT_ADVICE}`,
      );
    }
  });
}
