// Queues that shed load under sustained overload. Nodes and the SDK use them for calls that are
// waiting for a concurrency limit or for a key.

import { KvError, withoutStackTraces } from '../errors.js';
import {
  QUEUE_GROWTH_FACTOR,
  OVERLOAD_INTERVALS,
  QUEUE_INTERVAL_MS,
  MAX_WAIT_FRACTION,
} from './tuning.js';

/** A queued call. All times are from a monotonic clock. */
export interface Waiter {
  readonly arrivedMs: number;
  readonly deadlineMs: number;
  /** When the call began to wait for anything, if that was before it arrived at this queue. */
  readonly startedMs?: number;
  /** The timeout of the application's whole call, if this may be only one step of it. */
  readonly callTimeoutMs?: number;
  /** Called when the call has been shed: it was removed from its queue, and will not be served. */
  refuse(): void;
}

/**
 * A queue of waiting calls that sheds load. A subclass decides their order.
 *
 * If calls arrive faster than they complete, an ordinary queue grows until every call spends its
 * whole timeout waiting, and none succeeds. But calls differ too much to predict the wait. So a
 * queue counts as overloaded only after arrivals have exceeded completions in several consecutive
 * intervals. It then rejects calls that have waited for a fraction of their timeout, until an
 * interval passes with no growth and no rejections. This is called *shedding*. Once the queue has
 * shed a call, {@link rejects} also tells callers to turn away new calls that would make the queue
 * grow.
 */
export abstract class SheddingQueue<T extends Waiter> {
  #intervalStartMs: number;
  #arrivedCount = 0;
  #servedCount = 0;
  #hasShedInInterval = false;
  #growingIntervals = 0;
  /** The longest `callTimeoutMs` that has been shed in the current overload, or 0. */
  #shedTimeoutMs = 0;
  /**
   * How many more calls may be added before the queue counts as growing. Each arrival uses up one,
   * and each served call adds `QUEUE_GROWTH_FACTOR`.
   */
  #room = 0;

  constructor(nowMs: number) {
    this.#intervalStartMs = nowMs;
  }

  abstract get size(): number;
  abstract get first(): T | undefined;
  /** Must call {@link countArrival}. */
  abstract add(call: T): void;
  abstract delete(call: T): boolean;

  protected countArrival(): void {
    this.#arrivedCount++;
    this.#room--;
  }

  /**
   * Counts a call that has ended. `wasServed` is false if it timed out. Intervals advance only
   * here, so a period without completions counts as one interval however long it lasts, and does
   * not look like overload.
   */
  countEnd(wasServed: boolean, nowMs: number): void {
    if (nowMs - this.#intervalStartMs >= QUEUE_INTERVAL_MS) {
      const hasGrown = this.#arrivedCount > QUEUE_GROWTH_FACTOR * this.#servedCount;
      this.#growingIntervals = hasGrown || this.#hasShedInInterval ? this.#growingIntervals + 1 : 0;
      if (this.#growingIntervals === 0) this.#shedTimeoutMs = 0;
      // Carry over no deficit, and at most one interval's worth of room.
      this.#room = Math.min(Math.max(this.#room, 0), this.#servedCount);
      this.#intervalStartMs = nowMs;
      this.#arrivedCount = this.#servedCount = 0;
      this.#hasShedInInterval = false;
    }
    if (!wasServed) return;
    this.#servedCount++;
    this.#room += QUEUE_GROWTH_FACTOR;
  }

  /**
   * Returns whether a new call must be rejected instead of added, and counts that rejection.
   * `expectedCount` is the number of calls that were accepted earlier, but have not been added yet.
   *
   * A call whose timeout is longer than that of every shed call is never rejected here, because it
   * may be able to wait long enough.
   */
  rejects(timeoutMs: number, expectedCount = 0): boolean {
    if (timeoutMs > this.#shedTimeoutMs || this.#room > expectedCount || this.size === 0)
      return false;
    this.#hasShedInInterval = true;
    return true;
  }

  /**
   * If the queue is overloaded, sheds the calls at its front that have waited too long. Call this
   * before serving `first`.
   */
  shedOldCalls(nowMs: number): void {
    for (let call = this.first; call !== undefined; call = this.first) {
      const isOverloaded = this.#growingIntervals >= OVERLOAD_INTERVALS;
      if (!isOverloaded) return;
      // A late step has little time left. Judging it by that would shed the calls that are nearly
      // done, while the queue is still short enough for all others.
      const timeoutMs = Math.max(call.deadlineMs - call.arrivedMs, call.callTimeoutMs ?? 0);
      if (nowMs - call.arrivedMs <= MAX_WAIT_FRACTION * timeoutMs) return;
      this.delete(call);
      this.#hasShedInInterval = true;
      this.#shedTimeoutMs = Math.max(this.#shedTimeoutMs, call.callTimeoutMs ?? 0);
      call.refuse();
    }
  }
}

/** Serves calls in the order in which they were added. */
export class WaitQueue<T extends Waiter> extends SheddingQueue<T> {
  #first: T | undefined;
  /** The calls after the first. Most per-key queues never have any, and so need no Set. */
  #rest: Set<T> | undefined;
  /**
   * A persistent iterator over `#rest`. A new iterator would have to skip all deleted entries, so
   * emptying a long queue would take quadratic time.
   */
  #restIterator: Iterator<T, undefined> | undefined;

  get size(): number {
    return this.#first === undefined ? 0 : 1 + (this.#rest?.size ?? 0);
  }

  get first(): T | undefined {
    return this.#first;
  }

  *values(): IterableIterator<T, undefined> {
    if (this.#first !== undefined) yield this.#first;
    if (this.#rest !== undefined) yield* this.#rest;
  }

  add(call: T): void {
    if (this.#first === undefined) this.#first = call;
    else (this.#rest ??= new Set()).add(call);
    this.countArrival();
  }

  delete(call: T): boolean {
    const rest = this.#rest;
    if (call !== this.#first) return rest?.delete(call) ?? false;
    // Promote the oldest call in `#rest`, if there is one, to be the first.
    this.#first = rest?.size ? (this.#restIterator ??= rest.values()).next().value : undefined;
    if (this.#first !== undefined) rest?.delete(this.#first);
    return true;
  }
}

/** Creates the error for a shed call. */
export function createOverloadedError(message: string, advice: string): KvError {
  return withoutStackTraces(() => new KvError('OVERLOADED', message, { advice }));
}
