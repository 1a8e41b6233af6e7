// Tells whether a call is being made from inside the callback of a transaction.

import { AsyncLocalStorage } from 'node:async_hooks';

const current = new AsyncLocalStorage<RunningCallback>();
/** The number of callbacks that are running in this process. */
let runningCount = 0;
const NONE: readonly RunningCallback[] = [];

/** One run of a callback, from construction until `end`. */
export class RunningCallback {
  #isRunning = true;
  /** The callbacks from inside which this one was started. */
  #outer = RunningCallback.listEnclosing();
  /**
   * The transaction's entry in the per-key queues: a `QueuedCall`, typed as `object` to avoid an
   * import cycle. Undefined in the callback's first run, before the transaction is queued.
   */
  call: object | undefined;

  constructor(call: object | undefined) {
    this.call = call;
    runningCount++;
  }

  /** Returns the running callbacks that the current code was called from, innermost first. */
  static listEnclosing(): readonly RunningCallback[] {
    const inner = current.getStore();
    return inner ? [inner, ...inner.#outer].filter((callback) => callback.#isRunning) : NONE;
  }

  run<T>(callback: () => T): T {
    return current.run(this, callback);
  }

  end(): void {
    if (!this.#isRunning) return;
    this.#isRunning = false;
    // Timers and sockets that the callback has created keep this object alive, so it must not keep
    // anything else alive.
    this.call = undefined;
    this.#outer = NONE;
    // Before Node.js 24, an enabled AsyncLocalStorage slows down every promise in the process. The
    // next `run` enables it again.
    if (--runningCount === 0) current.disable();
  }
}
