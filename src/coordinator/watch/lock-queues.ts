// Queues the clients that wait for a distributed lock, so that they try to acquire it one at a
// time, in order.
//
// 1. A client's request calls `wait` with a *ticket*, which sorts by when the client began to wait.
// 2. `onRecordStored` sees each write to the lock's key, and works out when the lock will be free.
// 3. At that time, `#advance` gives the oldest ticket a *turn*, which ends its `wait`.
// 4. The client tries its compare-and-set on the lock's key. If it fails, the client waits again.

import { copyBytes } from '../../core/bytes.js';
import type { CallSignal } from '../../core/cancellation.js';
import { KvError } from '../../core/errors.js';
import { parseLockTtl } from '../../core/paxos/lock-value.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { changedVersionOf, decodeRecord, isTombstone } from '../../core/records/record.js';
import { compareVersions, ZERO_VERSION } from '../../core/records/version.js';
import type { LockTurn } from '../../core/watch/lock-ticket.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { ChangeBuffer } from '../../replica/commit/change-buffer.js';
import type { GroupKeyState } from '../../replica/commit/group-key-state.js';
import type { CoordinatorContext } from '../context.js';

/**
 * How long a waiter has to acquire the lock. After that the next one gets a turn, because the
 * waiter may have died.
 */
const TURN_MS = 100;
/**
 * A waiter that misses its turn and then returns was only slow. The turn duration then doubles, up
 * to this limit.
 */
const MAX_TURN_MS = 1_600;
/** An empty queue is kept for this long, because it knows the state of the lock. */
const EMPTY_QUEUE_TTL_MS = 1_000;
const MAX_QUEUES = 20_000;

type TimePorts = Pick<CoordinatorContext, 'clock' | 'timers'>;

interface Waiter {
  readonly ticket: Uint8Array;
  /** False only while the waiter is being added, so a turn on arrival reports no wait. */
  hasWaited: boolean;
  /**
   * Removes the waiter from the queue, and ends its wait. The result is a turn, an error, or
   * undefined if the waiter timed out or was canceled.
   */
  readonly end: (result: LockTurn | KvError | undefined) => void;
}

/**
 * The lock queues of this node. If all waiters tried when a lock is released, all but one would
 * waste a Paxos round, and the winner would be random. Only the oldest ticket therefore gets a
 * turn.
 *
 * A turn is only advisory: the compare-and-set decides who holds the lock. A queue may therefore
 * rely on the local replica alone, and may be lost at any time. Its waiters then take their tickets
 * to another node.
 */
export class LockQueues {
  /** Keyed by the hash of the lock's key, which every write has already computed. */
  readonly #queues = new Map<number, LockQueue>();

  constructor(
    private readonly time: TimePorts,
    private readonly changes: Pick<ChangeBuffer, 'listeners'>,
    private readonly keyGroups: boolean,
  ) {}

  /** Waits for the ticket's turn. Resolves with undefined if it gets none within `waitMs`. */
  wait(
    key: Uint8Array,
    ticket: Uint8Array,
    waitMs: number,
    signal?: CallSignal,
  ): Promise<LockTurn | undefined> {
    const keyHash = hashKey(key, this.keyGroups);
    let queue = this.#queues.get(keyHash);
    if (queue === undefined && this.#queues.size < MAX_QUEUES) {
      queue = new LockQueue(copyBytes(key), this.time, () => this.#drop(keyHash));
      this.#queues.set(keyHash, queue);
      this.changes.listeners.add(this.#onRecordsStored);
    }
    if (queue?.hasKey(key) === true) return queue.wait(ticket, waitMs, signal);
    // Either there are too many queues, or another lock's key has the same hash.
    return Promise.reject(
      new KvError('OVERLOADED', 'the node has no room to queue waiters for this lock'),
    );
  }

  failAll(error: KvError): void {
    for (const queue of this.#queues.values()) queue.fail(error);
  }

  /**
   * Passes the records that the local replica has just stored to the queues of their keys. If a
   * batch had several records for a key, `winner` is the one that was stored.
   */
  readonly #onRecordsStored = (storedKeys: readonly GroupKeyState[]): void => {
    for (const { key, keyHash, winner } of storedKeys) {
      const queue = this.#queues.get(keyHash);
      if (queue?.hasKey(key) === true) queue.onRecordStored(winner as Uint8Array);
    }
  };

  #drop(keyHash: KeyHash): void {
    this.#queues.delete(keyHash);
    if (this.#queues.size === 0) this.changes.listeners.delete(this.#onRecordsStored);
  }
}

/**
 * The queue of one lock. A new queue assumes that the lock is free, and grants a turn immediately.
 * If that was wrong, the waiter's compare-and-set fails. Even a failed one is a Paxos round that
 * stores the record again, so the queue learns the lock's state without a read.
 */
class LockQueue {
  /** Sorted by ticket, oldest first. */
  readonly #waiters: Waiter[] = [];
  /** The version of the lock's last known change. */
  #lastChangeVersion = ZERO_VERSION;
  /** False if the lock's key is absent or deleted. */
  #hasRecord = false;
  #nextTurnAtMs = -Infinity;
  #turnMs = TURN_MS;
  /** The ticket that was last granted a turn, until the lock changes. */
  #currentTicket: Uint8Array | undefined;
  /** The ticket of the previous turn, if that turn ended without a change to the lock. */
  #missedTicket: Uint8Array | undefined;
  #cancelTimer: CancelTimer | undefined;

  constructor(
    private readonly key: Uint8Array,
    private readonly time: TimePorts,
    private readonly drop: () => void,
  ) {}

  hasKey(key: Uint8Array): boolean {
    return Buffer.compare(this.key, key) === 0;
  }

  wait(ticket: Uint8Array, waitMs: number, signal?: CallSignal): Promise<LockTurn | undefined> {
    // A waiter that missed its turn is back, so it was slow rather than dead. Allow more time.
    if (this.#missedTicket !== undefined && Buffer.compare(ticket, this.#missedTicket) === 0)
      this.#turnMs = Math.min(2 * this.#turnMs, MAX_TURN_MS);
    return new Promise((resolve, reject) => {
      const waiters = this.#waiters;
      const end: Waiter['end'] = (result) => {
        cancelTimer();
        signal?.removeEventListener('abort', leave);
        waiters.splice(waiters.indexOf(waiter), 1);
        if (result instanceof KvError) reject(result);
        else resolve(result);
      };
      const leave = (): void => {
        end(undefined);
        this.#advance();
      };
      const waiter = { ticket, hasWaited: false, end };
      const predecessorIndex = waiters.findLastIndex(
        (other) => Buffer.compare(other.ticket, ticket) <= 0,
      );
      waiters.splice(predecessorIndex + 1, 0, waiter);
      const cancelTimer = this.time.timers.after(waitMs, leave);
      signal?.addEventListener('abort', leave);
      if (signal?.aborted === true) leave();
      else this.#advance();
      // Set last, so that a turn that `#advance` granted just now reports that there was no wait.
      waiter.hasWaited = true;
    });
  }

  /**
   * Updates the queue from the lock's stored record. If the lock has changed, the next turn is due
   * when its lease ends, or immediately if it was released.
   */
  onRecordStored(record: Uint8Array): void {
    const changeVersion = changedVersionOf(record);
    const hasRecord = !isTombstone(record);
    if (
      compareVersions(changeVersion, this.#lastChangeVersion) === 0 &&
      hasRecord === this.#hasRecord
    )
      return;
    this.#lastChangeVersion = changeVersion;
    this.#hasRecord = hasRecord;
    this.#currentTicket = undefined;
    // `parseLockTtl` returns the lease duration, or 0 if the value is not a lock.
    this.#nextTurnAtMs = this.time.clock.monotonicMs() + parseLockTtl(decodeRecord(record)?.value);
    if (this.#waiters.length > 0) this.#advance();
  }

  fail(error: KvError): void {
    while (this.#waiters.length > 0) this.#waiters[0]?.end(error);
    this.#cancelTimer?.();
    this.drop();
  }

  /**
   * Grants a turn to the oldest waiter if one is due, and schedules the next turn or the removal of
   * the empty queue.
   */
  #advance(): void {
    const { clock, timers } = this.time;
    const nowMs = clock.monotonicMs();
    const first = this.#waiters[0];
    if (first !== undefined && nowMs >= this.#nextTurnAtMs) {
      this.#nextTurnAtMs = nowMs + this.#turnMs;
      this.#missedTicket = this.#currentTicket;
      this.#currentTicket = copyBytes(first.ticket);
      const hasOtherWaiters = this.#waiters.length > 1;
      // A turn that is due while the key exists probably means a handover: the holder has passed
      // the lock on without deleting the key.
      first.end({ isHandedOver: this.#hasRecord, hasWaited: first.hasWaited, hasOtherWaiters });
    }
    this.#cancelTimer?.();
    this.#cancelTimer =
      this.#waiters.length === 0
        ? timers.after(EMPTY_QUEUE_TTL_MS, this.drop)
        : timers.after(Math.ceil(this.#nextTurnAtMs - nowMs), () => this.#advance());
  }
}
