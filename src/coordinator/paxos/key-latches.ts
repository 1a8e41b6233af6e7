import { HashChains, type Chained } from '../../core/hash-chains.js';
import { WaitQueue, type Waiter } from '../../core/load/wait-queue.js';
import type { Clock } from '../../io/ports/clock.js';

/** A request that waits for the latch of its key. */
export interface LatchWaiter extends Waiter {
  readonly keyHash: number;
  readonly keyName: string;
  /** Called when the request gets the latch, which it holds until it releases it. */
  onAcquired(): void;
}

/**
 * Lets the requests of a key run their rounds one at a time, in the order in which they came.
 * Rounds of one coordinator would otherwise preempt each other. And core/paxos/ballot-lease.ts is
 * only correct if they never run at the same time.
 */
export class KeyLatches<T extends LatchWaiter> {
  readonly #queues = new HashChains<Queue<T>>();

  constructor(private readonly clock: Clock) {}

  acquire(one: T): void {
    const queue = this.#queueOf(one);
    if (queue === undefined) {
      const { keyHash, keyName } = one;
      this.#queues.add({ keyHash, keyName, holder: one, waiting: undefined, next: undefined });
      one.onAcquired();
      return;
    }
    (queue.waiting ??= new WaitQueue(this.clock.monotonicMs())).add(one);
  }

  /** Releases the latch of `one`, or ends its wait for it. Does nothing if it has neither. */
  release(one: T): void {
    const queue = this.#queueOf(one);
    if (queue === undefined) return;
    const { holder, waiting } = queue;
    if (waiting !== undefined && (one === holder || waiting.delete(one))) {
      const nowMs = this.clock.monotonicMs();
      waiting.countEnd(nowMs < one.deadlineMs, nowMs);
      if (one === holder) waiting.refuseLate(nowMs);
    }
    if (one !== holder) return;
    const next = queue.waiting?.first;
    if (next === undefined) return this.#queues.delete(queue);
    queue.waiting?.delete(next);
    queue.holder = next;
    next.onAcquired();
  }

  isHeldBy(one: T): boolean {
    return this.#queueOf(one)?.holder === one;
  }

  /** Up to `most` requests that wait behind `one`, which holds the latch. */
  behind(one: T, most: number): readonly T[] {
    const behind: T[] = [];
    for (const other of this.#queueOf(one)?.waiting?.values() ?? [])
      if (behind.push(other) === most) break;
    return behind;
  }

  #queueOf({ keyHash, keyName }: T): Queue<T> | undefined {
    let queue = this.#queues.chain(keyHash);
    while (queue !== undefined && queue.keyName !== keyName) queue = queue.next;
    return queue;
  }
}

interface Queue<T extends Waiter> extends Chained<Queue<T>> {
  readonly keyName: string;
  holder: T;
  /** Most keys never have a second request. */
  waiting: WaitQueue<T> | undefined;
}
