import { toLatin1 } from '../../core/bytes.js';
import { WaitQueue } from '../../core/load/wait-queue.js';
import { Permit } from '../../core/load/window.js';

/**
 * A commit's permit for all of its keys, which must be distinct. Its `state` is `waiting` in the
 * queues, `running` while it holds the keys, and otherwise `outside`: before it enters, after it
 * leaves, or once an overloaded queue has shed it.
 */
export class KeysPermit extends Permit {
  /** Whether this commit, while waiting, has kept another commit from taking a free key. */
  hasBlockedOthers = false;
  /** The promise that reads of these keys wait for while the commit runs. Created on first use. */
  ended: Promise<void> | undefined;
  /** Called when the running commit gives up its keys. */
  onLeave: (() => void) | undefined;

  constructor(
    readonly keys: readonly string[],
    arrivedMs: number,
    deadlineMs: number,
  ) {
    super(arrivedMs, deadlineMs);
  }
}

/**
 * Gives each key to one commit at a time. A commit takes all its keys at once, so commits never
 * deadlock.
 *
 * A waiting commit *reserves* its keys once it is first in the queues of all of them. Until then,
 * later commits may use those that are free, so a hot key's backlog does not block other keys. No
 * commit starves: the oldest one is first in all its queues, and waits only for current holders.
 */
export class CommitKeys {
  readonly #held = new Map<string, KeysPermit>();
  /** The waiting commits of each key that has any, in the order of their arrival. */
  readonly #queues = new Map<string, WaitQueue<KeysPermit>>();

  /** Grants the permit, or queues it until it is granted or shed. */
  enter(permit: KeysPermit, nowMs: number): void {
    if (this.#mayTakeAll(permit)) return this.#grant(permit);
    permit.state = 'waiting';
    for (const key of permit.keys) {
      let queue = this.#queues.get(key);
      if (queue === undefined) this.#queues.set(key, (queue = new WaitQueue(nowMs)));
      queue.add(permit);
    }
  }

  /** Must be called for every permit that has entered, even if it was shed. It is idempotent. */
  leave(permit: KeysPermit, nowMs: number): void {
    const wasRunning = permit.state === 'running';
    permit.state = 'outside';
    if (wasRunning) {
      permit.onLeave?.();
      for (const key of permit.keys) {
        this.#held.delete(key);
        const queue = this.#queues.get(key);
        queue?.countEnd(/* wasServed */ nowMs < permit.deadlineMs, nowMs);
        queue?.shedOldCalls(nowMs);
      }
    } else this.#dequeue(permit);
    // Offer the keys to other commits only if this one held or reserved them. Searching the queues
    // after every departure would take quadratic time when a backlog expires.
    if (wasRunning || permit.hasBlockedOthers) for (const key of permit.keys) this.#offer(key);
  }

  findHolder(key: Uint8Array): KeysPermit | undefined {
    return this.#held.size === 0 ? undefined : this.#held.get(toLatin1(key));
  }

  /** Gives a free key to the oldest commit that can take all its keys. */
  #offer(key: string): void {
    const queue = this.#queues.get(key);
    if (queue === undefined) return;
    for (const permit of queue.values()) {
      if (!this.#mayTake(key, permit)) return;
      if (permit.state !== 'waiting' || !this.#mayTakeAll(permit)) continue;
      this.#dequeue(permit);
      return this.#grant(permit);
    }
  }

  #mayTakeAll(permit: KeysPermit): boolean {
    return permit.keys.every((key) => this.#mayTake(key, permit));
  }

  #mayTake(key: string, permit: KeysPermit): boolean {
    if (this.#held.has(key)) return false;
    const first = this.#queues.get(key)?.first;
    if (first === undefined || first === permit || !this.#reservesKeys(first)) return true;
    first.hasBlockedOthers = true;
    return false;
  }

  #reservesKeys(permit: KeysPermit): boolean {
    return permit.keys.every((key) => this.#queues.get(key)?.first === permit);
  }

  #grant(permit: KeysPermit): void {
    for (const key of permit.keys) this.#held.set(key, permit);
    permit.state = 'running';
    permit.start();
  }

  #dequeue(permit: KeysPermit): void {
    for (const key of permit.keys) {
      const queue = this.#queues.get(key);
      queue?.delete(permit);
      if (queue?.size === 0) this.#queues.delete(key);
    }
  }
}
