// A connection's transactions and `atomic` calls wait in one queue per key (key-queues.ts). This
// file finds the queued calls that must wait for a transaction's callback to return. The queues use
// it to let other calls pass a slow callback, and to detect deadlocks.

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

/**
 * Whether `call`, which was made inside a transaction's callback, waits for that same transaction.
 * The callback may be awaiting the call, so neither could finish.
 */
export function isDeadlocked(call: QueuedCall, listCalls: () => QueuedCall[]): boolean {
  const blockers = new Set(listOuterCalls(call));
  // Repeat until a pass finds no new blocker.
  for (let checkedCount = 0; checkedCount < blockers.size;) {
    checkedCount = blockers.size;
    const { calls } = new BlockedCalls(blockers, listCalls());
    if (calls.has(call)) return true;
    // A blocked call may itself have been made by a callback, which is then blocked too. So the
    // transactions of those callbacks become blockers for the next pass.
    for (const outer of [...calls].flatMap(listOuterCalls)) blockers.add(outer);
  }
  return false;
}

/** Returns the queued transactions from inside whose callbacks a call was made. */
function listOuterCalls({ enclosingCallbacks }: QueuedCall): QueuedCall[] {
  return enclosingCallbacks.flatMap(({ call }) => call ?? []) as QueuedCall[];
}
