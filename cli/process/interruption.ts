import { CommandFailure, EXIT } from '../output/failure.js';

/**
 * A signal that SIGINT and SIGTERM abort, until it is disposed of. By default their name is the
 * reason. With `once`, a second one ends the process as usual.
 */
export function interruption(
  listen: 'on' | 'once' = 'on',
  reasonOf: (name: string) => unknown = String,
): Disposable & { signal: AbortSignal } {
  const controller = new AbortController();
  const abort = (signal: NodeJS.Signals): void => controller.abort(reasonOf(signal));
  process[listen]('SIGINT', abort)[listen]('SIGTERM', abort);
  return {
    signal: controller.signal,
    [Symbol.dispose]: () => void process.off('SIGINT', abort).off('SIGTERM', abort),
  };
}

export function interrupted(message: string, advice?: string): CommandFailure {
  return new CommandFailure(EXIT.interrupted, 'INTERRUPTED', message, advice);
}
