import { setMaxListeners } from 'node:events';

/**
 * Turns off the leak warning that Node.js prints when a signal has more than ten listeners. Use it
 * for an AbortSignal that many concurrent tasks share.
 */
export function allowManyListeners(signal: AbortSignal): void {
  try {
    // A limit of 0 means unlimited.
    setMaxListeners(0, signal);
  } catch {
    // Node.js rejects the signals of other implementations, such as jsdom. Those never warn.
  }
}
