import type { KeyHash } from '../../core/cluster/key-groups.js';
import { HashChains, type Chained } from '../../core/hash-chains.js';
import { WaitQueue, type Waiter } from '../../core/load/wait-queue.js';
import type { Clock } from '../../io/ports/clock.js';

/** A request that waits for the latch of its key. */
export interface LatchWaiter extends Waiter {
  /** The hash of the key, for the table of latches. */
  readonly keyHash: KeyHash;
  /** The key as a string. */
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
  /**
   * A hash table of the latches that are held. `chain(hash)` returns the first entry of a bucket's
   * linked list.
   */
  readonly #queues = new HashChains<LatchQueue<T>>();

  constructor(private readonly clock: Clock) {}

  /** Gives the latch to `request` at once if it is free, and otherwise queues the request. */
  acquire(request: T): void {
    const queue = this.#findQueue(request);
    if (queue === undefined) {
      const { keyHash, keyName } = request;
      this.#queues.add({ keyHash, keyName, holder: request, waiting: undefined, next: undefined });
      request.onAcquired();
      return;
    }
    queue.waiting ??= new WaitQueue(this.clock.monotonicMs());
    queue.waiting.add(request);
  }

  /**
   * Releases the latch that `request` holds, or removes it from the queue. Does nothing if it
   * neither holds nor awaits the latch.
   */
  release(request: T): void {
    const queue = this.#findQueue(request);
    if (queue === undefined) return;
    const { holder, waiting } = queue;
    const isHolder = request === holder;
    const wasQueued = !isHolder && waiting?.delete(request) === true;
    if (waiting !== undefined && (isHolder || wasQueued)) {
      // The queue detects overload by comparing its arrivals with the requests that end before
      // their deadline. So it must be told about each request that ends.
      const nowMs = this.clock.monotonicMs();
      const endedInTime = nowMs < request.deadlineMs;
      waiting.countEnd(endedInTime, nowMs);
      // Under overload, reject the requests that have waited too long before choosing the next one.
      if (isHolder) waiting.shedOldCalls(nowMs);
    }
    if (!isHolder) return;
    const next = queue.waiting?.first;
    if (next === undefined) return this.#queues.delete(queue);
    queue.waiting?.delete(next);
    queue.holder = next;
    next.onAcquired();
  }

  isHeldBy(request: T): boolean {
    return this.#findQueue(request)?.holder === request;
  }

  /** Returns up to `maxCount` requests that are queued behind `request`, which holds the latch. */
  listWaiters(request: T, maxCount: number): readonly T[] {
    const waiters: T[] = [];
    for (const other of this.#findQueue(request)?.waiting?.values() ?? []) {
      waiters.push(other);
      if (waiters.length === maxCount) break;
    }
    return waiters;
  }

  #findQueue({ keyHash, keyName }: T): LatchQueue<T> | undefined {
    let queue = this.#queues.chain(keyHash);
    while (queue !== undefined && queue.keyName !== keyName) queue = queue.next;
    return queue;
  }
}

/** The latch of one key. It exists only while a request holds it. */
interface LatchQueue<T extends Waiter> extends Chained<LatchQueue<T>> {
  readonly keyName: string;
  holder: T;
  /** Allocated on first use, because most keys never have a second request. */
  waiting: WaitQueue<T> | undefined;
}
