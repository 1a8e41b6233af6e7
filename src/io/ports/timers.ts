import nodeTimers from 'node:timers';
import type { CallSignal } from '../../core/cancellation.js';
import type { Clock } from './clock.js';

/** Cancels a timer. Does nothing if it has already fired. */
export type CancelTimer = () => void;

/** Timers. The simulation replaces them with virtual time. */
export interface Timers {
  /** Calls `action` once, after at least `delayMs`. */
  after(delayMs: number, action: () => void): CancelTimer;
  /** Calls `action` every `intervalMs` until cancelled. It does not keep the process running. */
  every(intervalMs: number, action: () => void): CancelTimer;
  /**
   * Calls `action` once everything that is ready in this turn of the event loop has run. Callers
   * use this to collect work into one frame or commit.
   */
  turn(action: () => void): void;
}

// Taken now, so that the fake timers of an application's tests do not hold up requests. Not
// the globals, which are a browser's under jsdom.
const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = nodeTimers;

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

/** A timer that fires later than this shows that the event loop was blocked. */
const STALL_MS = 20;
/** After a stall a deadline is put off by as long as the stall, up to this time and this often. */
const MAX_GRACE_MS = 250;
const MAX_GRACES = 2;

/**
 * Timers for deadlines. After the event loop was blocked, Node.js runs timers before it reads
 * sockets, so a deadline would pass although the answer has come. These let the sockets be read first.
 */
export function deadlineTimers(timers: Timers, clock: Clock): Timers {
  return {
    every: (intervalMs, action) => timers.every(intervalMs, action),
    turn: (action) => timers.turn(action),
    after(delayMs, action) {
      let cancel: CancelTimer | undefined;
      const wait = (waitMs: number, graces: number): void => {
        const dueMs = clock.monotonicMs() + waitMs;
        const fire = (): void => {
          if (cancel === undefined) return;
          const lateMs = clock.monotonicMs() - dueMs;
          if (lateMs <= STALL_MS || graces === MAX_GRACES) action();
          else wait(Math.min(lateMs, MAX_GRACE_MS), graces + 1);
        };
        cancel = timers.after(waitMs, () => timers.turn(fire));
      };
      wait(delayMs, 0);
      return () => {
        cancel?.();
        cancel = undefined;
      };
    },
  };
}

const RESOLVED = Promise.resolve();

/**
 * Calls `action` after the current callback has returned and the promises that it resolved or
 * rejected have been handled. This is earlier than {@link Timers.turn}, and no time passes.
 */
export function afterCallback(action: () => void): void {
  // process.nextTick alone would run before the promises of this callback. From within a
  // microtask, it runs after all of them. queueMicrotask would cost an AsyncResource.
  void RESOLVED.then(() => process.nextTick(action));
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

/** {@link Timers.turn} as a promise. */
export function nextTurn(timers: Timers): Promise<void> {
  return new Promise((resolve) => {
    timers.turn(resolve);
  });
}
