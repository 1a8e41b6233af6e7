import { KvError } from '../errors.js';
import { GROWTH, OVERLOAD_SLICES, SLICE_MS, WAITING_SHARE } from './tuning.js';

/** Times are those of a monotonic clock. */
export interface Waiter {
  readonly arrivedMs: number;
  readonly deadlineMs: number;
  /** When the call began to wait for anything, if that was before it arrived at this queue. */
  readonly startedMs?: number;
  /** The call has been taken out of its queue, and will not be served. */
  refuse(): void;
}

/**
 * Calls that wait. A subclass keeps them in order.
 *
 * If more arrive than end, a plain queue grows until each call spends its whole timeout in it, and
 * none succeeds. But calls differ too much to predict the wait. So a queue is overloaded only when
 * it has seen more arrive than end, slice after slice. It then refuses those that have waited for a
 * share of their timeout, until a slice has neither growth nor a refusal.
 */
export abstract class SheddingQueue<T extends Waiter> {
  #sliceStartMs: number;
  #arrived = 0;
  #served = 0;
  #hasRefused = false;
  #growingSlices = 0;

  constructor(nowMs: number) {
    this.#sliceStartMs = nowMs;
  }

  abstract get size(): number;
  abstract get first(): T | undefined;
  /** Must call {@link countArrival}. */
  abstract add(call: T): void;
  abstract delete(call: T): boolean;

  protected countArrival(): void {
    this.#arrived++;
  }

  /**
   * Counts a call that has ended; one that timed out was not served. Slices advance only here, when
   * a call ends. So a stall counts as one slice, however long it lasts, and does not look like
   * overload.
   */
  countEnd(wasServed: boolean, nowMs: number): void {
    if (nowMs - this.#sliceStartMs >= SLICE_MS) {
      const hasGrown = this.#arrived > GROWTH * this.#served;
      this.#growingSlices = hasGrown || this.#hasRefused ? this.#growingSlices + 1 : 0;
      this.#sliceStartMs = nowMs;
      this.#arrived = this.#served = 0;
      this.#hasRefused = false;
    }
    if (wasServed) this.#served++;
  }

  /** Call this before the first call is served. */
  refuseLate(nowMs: number): void {
    for (let call; (call = this.first) && this.#growingSlices >= OVERLOAD_SLICES;) {
      if (nowMs - call.arrivedMs <= WAITING_SHARE * (call.deadlineMs - call.arrivedMs)) return;
      this.delete(call);
      this.#hasRefused = true;
      call.refuse();
    }
  }
}

/** Serves calls in the order in which they were added. */
export class WaitQueue<T extends Waiter> extends SheddingQueue<T> {
  #first: T | undefined;
  /** The calls behind the first. Most queues of keys never have any, and so need no Set. */
  #behind: Set<T> | undefined;
  /** A new iterator would pass all deleted entries again, for each call of a long queue. */
  #next: Iterator<T, undefined> | undefined;

  get size(): number {
    return this.#first === undefined ? 0 : 1 + (this.#behind?.size ?? 0);
  }

  get first(): T | undefined {
    return this.#first;
  }

  *values(): IterableIterator<T, undefined> {
    if (this.#first !== undefined) yield this.#first;
    if (this.#behind !== undefined) yield* this.#behind;
  }

  add(call: T): void {
    if (this.#first === undefined) this.#first = call;
    else (this.#behind ??= new Set()).add(call);
    this.countArrival();
  }

  delete(call: T): boolean {
    const behind = this.#behind;
    if (call !== this.#first) return behind?.delete(call) ?? false;
    this.#first = behind?.size ? (this.#next ??= behind.values()).next().value : undefined;
    if (this.#first !== undefined) behind?.delete(this.#first);
    return true;
  }
}

/** The error of a refused call. It has no stack, which would cost as much as to serve the call. */
export function overloaded(message: string, advice: string): KvError {
  const limit = Error.stackTraceLimit;
  // Unlike an assignment, this does not throw under --frozen-intrinsics.
  Reflect.set(Error, 'stackTraceLimit', 0);
  const error = new KvError('OVERLOADED', message, { advice });
  Reflect.set(Error, 'stackTraceLimit', limit);
  return error;
}
