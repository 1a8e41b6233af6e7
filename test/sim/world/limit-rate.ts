// Gives a simulated node a finite capacity, because virtual time charges nothing for computing.

import type { SimNode } from './node.js';

/**
 * A busy node starts the requests of this much time together, so that they share frames and syncs.
 */
const BATCH_MS = 10;

/** Makes the node start its clients' requests in the order of arrival, one every `costMs`. */
export function limitRate({ coordinator, parts: { kernel } }: SimNode, costMs: number): void {
  if (coordinator === undefined) throw new Error('The node does not serve yet.');
  const waiting: (() => void)[] = [];
  let freeAtMs = 0;
  const startDue = (): void => {
    while (waiting.length > 0 && freeAtMs < kernel.nowMs + BATCH_MS) {
      freeAtMs = Math.max(freeAtMs, kernel.nowMs) + costMs;
      waiting.shift()?.();
    }
    if (waiting.length > 0) kernel.schedule(freeAtMs - kernel.nowMs, undefined, startDue);
  };
  const enqueue = (start: () => void): void => {
    if (waiting.push(start) === 1) startDue();
  };

  const execute = coordinator.execute.bind(coordinator);
  const cancel = coordinator.cancel.bind(coordinator);
  const page = coordinator.page.bind(coordinator);
  /** The operations that wait, and whether each was cancelled meanwhile. */
  const queued = new Map<object, boolean>();
  coordinator.execute = (operation) => {
    queued.set(operation, false);
    enqueue(() => {
      const isCancelled = queued.get(operation);
      queued.delete(operation);
      execute(operation);
      if (isCancelled) cancel(operation);
    });
  };
  coordinator.cancel = (operation) => {
    if (queued.has(operation)) queued.set(operation, true);
    else cancel(operation);
  };
  coordinator.page = (...request) =>
    new Promise((resolve) => enqueue(() => resolve(page(...request))));
}
