// A queue is overloaded once it has grown for several intervals. It then sheds the calls that have
// waited too long, and `rejects` new calls that would make it grow.

import { expect, test } from 'vitest';
import { QUEUE_INTERVAL_MS } from '../../../src/core/load/tuning.js';
import { WaitQueue, type Waiter } from '../../../src/core/load/wait-queue.js';

const TIMEOUT_MS = 5_000;

/** A queue that starts with a backlog of 100 calls, and serves one call in each millisecond. */
class ServedQueue {
  readonly #queue = new WaitQueue<Waiter>(/* nowMs */ 0);
  #nowMs = 0;

  constructor() {
    for (let n = 0; n < 100; n++) this.#add();
  }

  /** Offers `perMs` calls in each millisecond, and returns how many were rejected on arrival. */
  offer(perMs: number, durationMs: number): number {
    const queue = this.#queue;
    let rejected = 0;
    for (const untilMs = this.#nowMs + durationMs; this.#nowMs < untilMs; this.#nowMs++) {
      for (let n = 0; n < perMs; n++) {
        if (queue.rejects(TIMEOUT_MS)) rejected++;
        else this.#add();
      }
      queue.shedOldCalls(this.#nowMs);
      queue.delete(queue.first as Waiter);
      queue.countEnd(/* wasServed */ true, this.#nowMs);
    }
    return rejected;
  }

  #add(): void {
    const arrivedMs = this.#nowMs;
    const deadlineMs = arrivedMs + TIMEOUT_MS;
    this.#queue.add({ arrivedMs, deadlineMs, callTimeoutMs: TIMEOUT_MS, refuse() {} });
  }
}

test.each([0, 200_000])(
  'after %i ms without overload, a queue starts to reject its excess calls within 2 s',
  (healthyMs) => {
    const queue = new ServedQueue();
    expect(queue.offer(1, healthyMs)).toBe(0);
    queue.offer(5, 2_000);
    // Of five calls per millisecond, the queue can serve one. It must reject nearly all of the
    // other four: 3.9, because it tolerates arrivals of 1.1 times what it serves.
    expect(queue.offer(5, 4 * QUEUE_INTERVAL_MS) / (4 * QUEUE_INTERVAL_MS)).toBeCloseTo(3.9, 1);
  },
);
