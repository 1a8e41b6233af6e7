// A connection's transactions and `atomic` calls wait in one queue per key (key-queues.ts). This
// file finds the queued calls that must wait for a transaction's callback to return. The queues use
// it to let other calls pass a slow callback.

import type { QueuedCall } from './call-group.js';

/**
 * A set of blocking calls, plus all calls that wait for them, directly or indirectly. A call waits
 * for an earlier call if both use the same key (a queue name), and at least one of them writes it.
 */
export class BlockedCalls {
  readonly calls: Set<QueuedCall>;
  // The keys that any call in the set uses, and those that it writes.
  readonly #usedNames = new Set<string>();
  readonly #writtenNames = new Set<string>();

  /** `all` has the connection's calls in arrival order. */
  constructor(blockers: Iterable<QueuedCall>, all: Iterable<QueuedCall>) {
    this.calls = new Set(blockers);
    for (const call of all) this.onArrival(call);
  }

  /** Adds `call` to the set if it must wait. Calls must be passed in arrival order. */
  onArrival(call: QueuedCall): void {
    if (this.calls.has(call) || this.conflictsWith(call)) this.add(call);
  }

  conflictsWith(call: QueuedCall): boolean {
    return call.queueNames.some(
      (name) =>
        this.#writtenNames.has(name) || (this.#usedNames.has(name) && !call.onlyReads(name)),
    );
  }

  add(call: QueuedCall): void {
    this.calls.add(call);
    for (const name of call.queueNames) {
      this.#usedNames.add(name);
      if (!call.onlyReads(name)) this.#writtenNames.add(name);
    }
  }
}
