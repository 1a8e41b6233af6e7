import { CommandFailure, EXIT } from '../output/failure.js';

/**
 * Lets a kvctl command shut down cleanly on Ctrl-C. Returns an AbortSignal that SIGINT and SIGTERM
 * abort, until the result is disposed.
 *
 * If `listenMethod` is `once`, a second Ctrl-C terminates the process as usual. With `on`, it is
 * ignored. `toReason` converts the name of the process signal to the abort reason, which by default
 * is the name itself.
 */
export function listenForInterrupt(
  listenMethod: 'on' | 'once' = 'on',
  toReason: (name: string) => unknown = String,
): Disposable & { signal: AbortSignal } {
  const controller = new AbortController();
  const abort = (signal: NodeJS.Signals): void => controller.abort(toReason(signal));
  process[listenMethod]('SIGINT', abort);
  process[listenMethod]('SIGTERM', abort);
  return {
    signal: controller.signal,
    [Symbol.dispose]: () => void process.off('SIGINT', abort).off('SIGTERM', abort),
  };
}

/** Creates the error for a command that was interrupted, which has exit code 130. */
export function interruptedError(message: string, advice?: string): CommandFailure {
  return new CommandFailure(EXIT.interrupted, 'INTERRUPTED', message, advice);
}
