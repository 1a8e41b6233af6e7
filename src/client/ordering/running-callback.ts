// Tells whether a call is being made from inside the callback of a transaction.

import { AsyncLocalStorage } from 'node:async_hooks';
import type { QueuedCall } from './call-group.js';

const current = new AsyncLocalStorage<RunningCallback>();
const running = new Set<RunningCallback>();
const NONE: readonly RunningCallback[] = [];

/** One run of a callback, from construction until `end`. */
export class RunningCallback {
  #outer = RunningCallback.listEnclosing();
  /** The transaction's place in the key queues. A first run has none. */
  call: QueuedCall | undefined;

  constructor(call: QueuedCall | undefined) {
    this.call = call;
    running.add(this);
  }

  /** Returns the callbacks that have started the current code, and that are still running. */
  static listEnclosing(): readonly RunningCallback[] {
    const inner = current.getStore();
    return inner ? [inner, ...inner.#outer].filter((one) => running.has(one)) : NONE;
  }

  run<T>(callback: () => T): T {
    return current.run(this, callback);
  }

  end(): void {
    // Timers and sockets that the callback has created keep a reference to this object.
    this.call = undefined;
    this.#outer = NONE;
    // Before Node.js 24, an enabled AsyncLocalStorage slows down every promise in the process.
    if (running.delete(this) && running.size === 0) current.disable();
  }
}
