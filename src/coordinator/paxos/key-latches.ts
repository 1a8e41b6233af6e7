import { HashChains, type Chained } from '../../core/hash-chains.js';
import { WaitQueue, type Waiter } from '../../core/load/wait-queue.js';
import type { Clock } from '../../io/ports/clock.js';

/** A request that waits for the latch of its key. */
export interface LatchWaiter extends Waiter {
  /**
   * `keyHash` selects the hash chain, and `keyName`, the key as a string, identifies the key within
   * it.
   */
  readonly keyHash: number;
  readonly keyName: string;
  /** Called when the request gets the latch, which it holds until it releases it. */
  onAcquired(): void;
}

/**
 * Node-local locks (latches), one per key, that let the requests for a key run their Paxos rounds
 * one at a time, in arrival order. Rounds of one coordinator would otherwise preempt each other. In
 * addition, skipping the prepare phase (core/paxos/ballot-lease.ts) is only correct if they never
 * overlap.
 */
export class KeyLatches<T extends LatchWaiter> {
  readonly #queues = new HashChains<Queue<T>>();

  constructor(private readonly clock: Clock) {}

  /** Gives the latch to `request` at once if it is free, and otherwise queues the request. */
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

  /**
   * Releases the latch that `request` holds, or removes it from the queue. Does nothing if it
   * neither holds nor awaits the latch.
   */
  release(one: T): void {
    const queue = this.#queueOf(one);
    if (queue === undefined) return;
    const { holder, waiting } = queue;
    if (waiting !== undefined && (one === holder || waiting.delete(one))) {
      // Report the end of the request to the queue, which sheds waiting requests under overload.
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

  /** Returns up to `maxCount` requests that are queued behind `request`, which holds the latch. */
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

/** The latch of one key. It exists only while a request holds it. */
interface Queue<T extends Waiter> extends Chained<Queue<T>> {
  readonly keyName: string;
  holder: T;
  /** Allocated on first use, because most keys never have a second request. */
  waiting: WaitQueue<T> | undefined;
}
