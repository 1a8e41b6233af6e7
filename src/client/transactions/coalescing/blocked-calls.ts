// Finds the queued calls that must wait for a transaction's callback to return.

import type { QueuedCall } from './call-group.js';

/**
 * Some calls, and all that must wait for them. A call waits for an earlier one if they share a name
 * that at least one of them writes.
 */
export class BlockedCalls {
  readonly calls: Set<QueuedCall>;
  readonly #usedNames = new Set<string>();
  readonly #writtenNames = new Set<string>();

  /** `all` has the connection's calls in arrival order. */
  constructor(blockers: Iterable<QueuedCall>, all: Iterable<QueuedCall>) {
    this.calls = new Set(blockers);
    for (const call of all) this.onArrival(call);
  }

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

/** Whether `call` waits for a callback that has made it, directly or through other callbacks. */
export function isDeadlocked(call: QueuedCall, listCalls: () => QueuedCall[]): boolean {
  const blockers = new Set(listOuterCalls(call));
  for (let checkedCount = 0; checkedCount < blockers.size;) {
    checkedCount = blockers.size;
    const { calls } = new BlockedCalls(blockers, listCalls());
    if (calls.has(call)) return true;
    for (const outer of [...calls].flatMap(listOuterCalls)) blockers.add(outer);
  }
  return false;
}

function listOuterCalls({ enclosingCallbacks }: QueuedCall): QueuedCall[] {
  return enclosingCallbacks.flatMap(({ call }) => call ?? []) as QueuedCall[];
}
