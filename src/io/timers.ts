import type { CallSignal } from '../core/cancellation.js';

/** Cancels a timer. Does nothing if it has already fired. */
export type CancelTimer = () => void;

/** Timers. The simulation replaces them with virtual time. */
export interface Timers {
  /** Calls `action` once, after at least `delayMs`. */
  after(delayMs: number, action: () => void): CancelTimer;
  /**
   * Calls `action` every `intervalMs` until cancelled. This alone does not keep the process
   * running.
   */
  every(intervalMs: number, action: () => void): CancelTimer;
  /**
   * Calls `action` once everything that is ready in this turn of the event loop has run. Callers
   * use this to collect work into one frame or commit.
   */
  turn(action: () => void): void;
}

// Taken now, so that the fake timers of an application's tests do not hold up requests.
const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = globalThis;

export const systemTimers: Timers = {
  after(delayMs, action) {
    const timer = setTimeout(action, delayMs);
    return () => clearTimeout(timer);
  },
  every(intervalMs, action) {
    const timer = setInterval(action, intervalMs);
    timer.unref();
    return () => clearInterval(timer);
  },
  turn(action) {
    setImmediate(action);
  },
};

/**
 * Calls `action` after the current callback has returned and the promises that it settled have
 * been handled. This is earlier than {@link Timers.turn}, and no time passes.
 */
export function afterCallback(action: () => void): void {
  // process.nextTick alone would run before the promises of this callback. From within a
  // microtask, it runs after all of them.
  queueMicrotask(() => process.nextTick(action));
}

/** Resolves after `delayMs`. If `signal` is aborted, rejects at once with its reason. */
export function sleep(timers: Timers, delayMs: number, signal?: CallSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    const onAbort = (): void => {
      cancel();
      reject(signal?.reason);
    };
    const cancel = timers.after(delayMs, () => {
      signal?.removeEventListener('abort', onAbort);
      resolve();
    });
    if (signal?.aborted === true) onAbort();
    else signal?.addEventListener('abort', onAbort);
  });
}

/**
 * Resolves once everything that is ready in this turn of the event loop has run: see {@link
 * Timers.turn}.
 */
export function nextTurn(timers: Timers): Promise<void> {
  return new Promise((resolve) => {
    timers.turn(resolve);
  });
}
