// The timer interface that nodes and the SDK use instead of `setTimeout`, its real implementation,
// and helpers that are built on it.

import nodeTimers from 'node:timers';
import { linkToSignal, unlinkFromSignal } from '../../core/signals.js';
import type { Clock } from './clock.js';

/** Cancels a timer. Does nothing if it has already fired. */
export type CancelTimer = () => void;

/** Schedules callbacks. The simulation supplies an implementation that runs on virtual time. */
export interface Timers {
  /** Calls `action` once, after at least `delayMs`. A delay that is not positive counts as 0. */
  after(delayMs: number, action: () => void): CancelTimer;
  /** Calls `action` every `intervalMs` until cancelled. It does not keep the process running. */
  every(intervalMs: number, action: () => void): CancelTimer;
  /**
   * Calls `action` at the end of this event loop turn, like `setImmediate`. Callers use this to
   * batch work into one network message or disk commit.
   */
  turn(action: () => void): void;
  /**
   * Calls `action` after the current callback has returned and the promises that it settled have
   * been handled. This is earlier than {@link turn}, and within the same event loop turn.
   */
  afterCallback(action: () => void): void;
}

// Captured at load time, so that fake timers in an application's tests do not stall requests. They
// come from node:timers, because under jsdom the globals are a browser's.
const { setTimeout, clearTimeout, setInterval, clearInterval, setImmediate } = nodeTimers;
// The global is a getter, which would run at each use.
const { process } = globalThis;

/** Node.js replaces a longer delay with 1 ms. */
export const MAX_TIMER_MS = 2 ** 31 - 1;

const RESOLVED = Promise.resolve();

export const systemTimers: Timers = {
  after(delayMs, action) {
    if (delayMs > MAX_TIMER_MS) return afterLongDelay(delayMs, action);
    // Node.js prints a warning for a negative delay or NaN.
    const timer = setTimeout(action, delayMs > 0 ? delayMs : 0);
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
  afterCallback(action) {
    // process.nextTick alone would run before this callback's promises. When called from a
    // microtask, it runs after all of them. queueMicrotask would allocate an AsyncResource.
    void RESOLVED.then(() => process.nextTick(action));
  },
};

function afterLongDelay(delayMs: number, action: () => void): CancelTimer {
  let cancel = systemTimers.after(MAX_TIMER_MS, () => {
    cancel = systemTimers.after(delayMs - MAX_TIMER_MS, action);
  });
  return () => cancel();
}

/** If a timer fires more than this late, the event loop is considered to have stalled. */
const STALL_MS = 20;
/** After a stall, a deadline is extended by the length of the stall, up to this limit. */
const MAX_EXTENSION_MS = 250;
/** The maximum number of extensions of one deadline. */
const MAX_EXTENSIONS = 2;

/**
 * Wraps timers for use as deadlines. After the event loop has been blocked, Node.js runs timers
 * before it reads sockets, so a deadline could expire although the response has arrived. These
 * timers fire at the end of the event loop turn, after the sockets have been read. If they are late
 * because of a stall, they first wait a little longer.
 */
export function createDeadlineTimers(timers: Timers, clock: Clock): Timers {
  return {
    every: (intervalMs, action) => timers.every(intervalMs, action),
    turn: (action) => timers.turn(action),
    afterCallback: (action) => timers.afterCallback(action),
    after(delayMs, action) {
      // Undefined once the caller has canceled the deadline.
      let cancel: CancelTimer | undefined;
      const wait = (waitMs: number, extensions: number): void => {
        const dueMs = clock.monotonicMs() + waitMs;
        const fire = (): void => {
          if (cancel === undefined) return;
          const lateMs = clock.monotonicMs() - dueMs;
          if (lateMs <= STALL_MS || extensions === MAX_EXTENSIONS) action();
          else wait(Math.min(lateMs, MAX_EXTENSION_MS), extensions + 1);
        };
        cancel = timers.after(waitMs, () => timers.turn(fire));
      };
      wait(delayMs, /* extensions */ 0);
      return () => {
        cancel?.();
        cancel = undefined;
      };
    },
  };
}

/**
 * Calls `onEnd` after `delayMs`, or as soon as one of the signals is aborted, and leaves no timer
 * or listener behind. Like a promise's `resolve`, `onEnd` must ignore a second call.
 */
export function afterDelayOrAbort(
  timers: Timers,
  delayMs: number,
  signals: readonly (AbortSignal | undefined)[],
  onEnd: () => void,
): CancelTimer {
  if (signals.some((signal) => signal?.aborted)) {
    onEnd();
    return () => {};
  }
  const cancel = (): void => {
    cancelTimer();
    for (const signal of signals) if (signal !== undefined) unlinkFromSignal(signal, waiter);
  };
  const waiter = {
    abort: (): void => {
      cancel();
      onEnd();
    },
  };
  const cancelTimer = timers.after(delayMs, waiter.abort);
  for (const signal of signals) if (signal !== undefined) linkToSignal(signal, waiter);
  return cancel;
}

/** Resolves after `delayMs`. If `signal` is aborted, rejects at once with its reason. */
export function sleep(timers: Timers, delayMs: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve, reject) => {
    afterDelayOrAbort(timers, delayMs, [signal], () =>
      signal?.aborted ? reject(signal.reason) : resolve(),
    );
  });
}

/** Resolves at the end of this event loop turn. See {@link Timers.turn}. */
export function nextTurn(timers: Timers): Promise<void> {
  return new Promise((resolve) => {
    timers.turn(resolve);
  });
}
