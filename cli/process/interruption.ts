import { CommandFailure, EXIT } from '../failure.js';

/**
 * A signal that SIGINT and SIGTERM abort, with their name as the reason, until it is disposed of.
 * With `once`, a second one ends the process as usual.
 */
export function interruption(listen: 'on' | 'once' = 'on'): Disposable & { signal: AbortSignal } {
  const controller = new AbortController();
  const abort = (signal: NodeJS.Signals): void => controller.abort(signal);
  process[listen]('SIGINT', abort)[listen]('SIGTERM', abort);
  return {
    signal: controller.signal,
    [Symbol.dispose]: () => void process.off('SIGINT', abort).off('SIGTERM', abort),
  };
}

export function interrupted(message: string): CommandFailure {
  return new CommandFailure(EXIT.interrupted, 'INTERRUPTED', message);
}
