import { setMaxListeners } from 'node:events';

/** Turns off the warning about a leak that Node.js prints when a signal has over ten listeners. */
export function allowManyListeners(signal: AbortSignal): void {
  try {
    setMaxListeners(0, signal);
  } catch {
    // Node.js rejects the signals of other implementations, such as jsdom. Those never warn.
  }
}
