import type { CallSignal } from '../../core/cancellation.js';
import { KvError } from '../../core/errors.js';
import { ttlOfLock } from '../../core/paxos/lock-value.js';
import { hash32 } from '../../core/records/hash.js';
import { changedOf, decodeRecord, isTombstone } from '../../core/records/record.js';
import { compareVersions, ZERO_VERSION } from '../../core/records/version.js';
import type { Turn } from '../../core/watch/lock-ticket.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import type { ChangeBuffer } from '../../replica/commit/change-buffer.js';
import type { HeldKey } from '../../replica/commit/held-key.js';
import type { Context } from '../context.js';

/** The time that a waiter has to take the lock. It may have died, so the next one is woken then. */
const TURN_MS = 100;
/**
 * A waiter that misses its turn and comes back was only far away. Turns then double, up to this.
 */
const MAX_TURN_MS = 1_600;
/** An empty queue is kept for this long, because it knows the state of the lock. */
const KEEP_MS = 1_000;
const MAX_QUEUES = 20_000;

type Time = Pick<Context, 'clock' | 'timers'>;

interface Waiter {
  readonly ticket: Uint8Array;
  hasWaited: boolean;
  readonly end: (result: Turn | KvError | undefined) => void;
}

/**
 * Clients that wait for locks on this node. If all of them tried when a lock is released, all but one
 * would waste a round, and chance would pick the winner. So only the oldest ticket gets a turn.
 *
 * A turn is advice: a compare-and-set decides who holds the lock. So a queue may go by this replica
 * alone, and may be lost at any time. Its waiters then bring their tickets to another node.
 */
export class LockQueues {
  /** By the hash of the key, which each write has at hand. */
  readonly #queues = new Map<number, LockQueue>();

  constructor(
    private readonly time: Time,
    private readonly changes: Pick<ChangeBuffer, 'listeners'>,
  ) {}

  /** Resolves with undefined if the ticket has had no turn within `waitMs`. */
  wait(
    key: Uint8Array,
    ticket: Uint8Array,
    waitMs: number,
    signal?: CallSignal,
  ): Promise<Turn | undefined> {
    const keyHash = hash32(key);
    let queue = this.#queues.get(keyHash);
    if (queue === undefined && this.#queues.size < MAX_QUEUES) {
      queue = new LockQueue(Buffer.from(key), this.time, () => this.#drop(keyHash));
      this.#queues.set(keyHash, queue);
      this.changes.listeners.add(this.#stored);
    }
    if (queue?.key.equals(key) === true) return queue.wait(ticket, waitMs, signal);
    return Promise.reject(new KvError('OVERLOADED', 'there is no room for a queue of this lock'));
  }

  failAll(error: KvError): void {
    for (const queue of this.#queues.values()) queue.fail(error);
  }

  readonly #stored = (winners: readonly HeldKey[]): void => {
    for (const { key, keyHash, winner } of winners) {
      const queue = this.#queues.get(keyHash);
      if (queue?.key.equals(key) === true) queue.stored(winner as Uint8Array);
    }
  };

  #drop(keyHash: number): void {
    this.#queues.delete(keyHash);
    if (this.#queues.size === 0) this.changes.listeners.delete(this.#stored);
  }
}

/**
 * A new queue assumes that its lock is free, and gives a turn at once. If that was wrong, the lost
 * compare-and-set stores the record again, and so the queue learns of it without a read.
 */
class LockQueue {
  /** The oldest ticket first. */
  readonly #waiters: Waiter[] = [];
  #changed = ZERO_VERSION;
  #hasRecord = false;
  #nextTurnAtMs = -Infinity;
  #turnMs = TURN_MS;
  /**
   * The ticket whose turn has not changed the lock yet, and the last one that let its turn pass.
   */
  #inTurn: Uint8Array | undefined;
  #passed: Uint8Array | undefined;
  #cancelTimer: CancelTimer | undefined;

  constructor(
    readonly key: Buffer,
    private readonly time: Time,
    private readonly drop: () => void,
  ) {}

  wait(ticket: Uint8Array, waitMs: number, signal?: CallSignal): Promise<Turn | undefined> {
    if (this.#passed !== undefined && Buffer.compare(ticket, this.#passed) === 0)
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
      const before = waiters.findLastIndex((other) => Buffer.compare(other.ticket, ticket) <= 0);
      waiters.splice(before + 1, 0, waiter);
      const cancelTimer = this.time.timers.after(waitMs, leave);
      signal?.addEventListener('abort', leave);
      if (signal?.aborted === true) leave();
      else this.#advance();
      waiter.hasWaited = true;
    });
  }

  stored(record: Uint8Array): void {
    const changed = changedOf(record);
    const hasRecord = !isTombstone(record);
    if (compareVersions(changed, this.#changed) === 0 && hasRecord === this.#hasRecord) return;
    this.#changed = changed;
    this.#hasRecord = hasRecord;
    this.#inTurn = undefined;
    this.#nextTurnAtMs = this.time.clock.monotonicMs() + ttlOfLock(decodeRecord(record)?.value);
    if (this.#waiters.length > 0) this.#advance();
  }

  fail(error: KvError): void {
    while (this.#waiters.length > 0) this.#waiters[0]?.end(error);
    this.#cancelTimer?.();
    this.drop();
  }

  #advance(): void {
    const { clock, timers } = this.time;
    const nowMs = clock.monotonicMs();
    const first = this.#waiters[0];
    if (first !== undefined && nowMs >= this.#nextTurnAtMs) {
      this.#nextTurnAtMs = nowMs + this.#turnMs;
      this.#passed = this.#inTurn;
      this.#inTurn = first.ticket;
      const othersWait = this.#waiters.length > 1;
      first.end({ isPassed: this.#hasRecord, hasWaited: first.hasWaited, othersWait });
    }
    this.#cancelTimer?.();
    this.#cancelTimer =
      this.#waiters.length === 0
        ? timers.after(KEEP_MS, this.drop)
        : timers.after(Math.ceil(this.#nextTurnAtMs - nowMs), () => this.#advance());
  }
}
