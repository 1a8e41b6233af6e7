import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';

/** Requests in flight at a time. Others wait, and are sent in the order in which they came. */
const WINDOW_OPERATIONS = 2_048;
/**
 * Bytes of keys and records in flight, so that many large values do not fill the memory of the
 * nodes.
 */
const WINDOW_BYTES = 16 * 1024 * 1024;
/** Deadlines and retry times are checked this often. */
const SWEEP_MS = 10;

/**
 * A request in the window or waiting for it. Its `previous` and `next` fields form the list, so
 * that a request needs no extra object.
 */
export interface Queued {
  readonly key: Uint8Array;
  readonly record: Uint8Array;
  readonly settled: boolean;
  /** When {@link Queued.wake} is due, on the monotonic clock. */
  wakeAtMs: number;
  previous: Queued | undefined;
  next: Queued | undefined;
  /** Whether it is in the window. */
  admitted: boolean;
  /** Called when it enters the window. */
  attempt(nowMs: number): void;
  wake(nowMs: number): void;
  abort(cause: unknown, message: string): void;
  clusterReplaced(): void;
}

/**
 * Limits what one connection sends at a time. Without a limit, a loop that starts a million writes
 * would overload the nodes, and most would time out. So only a window of requests is in flight, and
 * the others wait here. One timer checks the deadlines of all of them. It runs only while there are
 * any.
 */
export class RequestWindow {
  readonly #clock: Clock;
  readonly #timers: Timers;
  /**
   * The list of all requests, the oldest first. Those in the window come before those that wait.
   */
  #first: Queued | undefined;
  #last: Queued | undefined;
  #nextWaiting: Queued | undefined;
  #count = 0;
  #admitted = 0;
  #admittedBytes = 0;
  #admitting = false;
  /** No request has to be woken before this time. */
  #wakeAtMs = Infinity;
  /** The same for those that wait. They may be many, and need no look until their deadlines. */
  #waitingWakeAtMs = Infinity;
  #sweeping = false;
  readonly #sweep = (): void => this.#sweepNow();
  #onIdle: (() => void) | undefined;
  /** Calls such as `atomic`, which make several requests one after the other. */
  #tasks = 0;

  constructor(clock: Clock, timers: Timers) {
    this.#clock = clock;
    this.#timers = timers;
  }

  add(operation: Queued, nowMs: number): void {
    operation.previous = this.#last;
    if (this.#last === undefined) this.#first = operation;
    else this.#last.next = operation;
    this.#last = operation;
    this.#count++;
    if (operation.wakeAtMs < this.#wakeAtMs) this.#wakeAtMs = operation.wakeAtMs;
    this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, operation.wakeAtMs);
    if (!this.#sweeping) this.#sweepLater();
    this.#nextWaiting ??= operation;
    if (this.#nextWaiting === operation) this.#admit(nowMs);
  }

  /** Called when a request has settled. */
  remove(operation: Queued): void {
    const { previous, next } = operation;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    if (this.#nextWaiting === operation) this.#nextWaiting = next;
    operation.previous = undefined;
    operation.next = undefined;
    this.#count--;
    if (operation.admitted) {
      this.#admitted--;
      this.#admittedBytes -= bytesOf(operation);
      if (this.#nextWaiting !== undefined) this.#admit(this.#clock.monotonicMs());
    }
    this.#tellIdle();
  }

  /**
   * Counts `task` as in flight until it settles. Between its requests there may be none in the
   * window.
   */
  async during<T>(task: () => Promise<T>): Promise<T> {
    this.#tasks++;
    try {
      return await task();
    } finally {
      this.#tasks--;
      this.#tellIdle();
    }
  }

  /** Calls `operation.wake` at `atMs` or shortly after. */
  wakeAt(operation: Queued, atMs: number): void {
    operation.wakeAtMs = atMs;
    if (atMs < this.#wakeAtMs) this.#wakeAtMs = atMs;
  }

  /** Resolves when nothing is in flight, or after `graceMs`. */
  async idle(graceMs: number): Promise<void> {
    if (this.#isIdle) return;
    await new Promise<void>((resolve) => {
      const cancel = this.#timers.after(graceMs, resolve);
      this.#onIdle = () => {
        cancel();
        resolve();
      };
    });
  }

  /**
   * Aborts all requests, the newest first. Each one that ends frees its place, and an older-first
   * order would send those that are about to be aborted.
   */
  abortAll(message: string): void {
    while (this.#last !== undefined) this.#last.abort(undefined, message);
  }

  all(): Queued[] {
    const all: Queued[] = [];
    for (let one = this.#first; one !== undefined; one = one.next) all.push(one);
    return all;
  }

  get #isIdle(): boolean {
    return this.#count + this.#tasks === 0;
  }

  #tellIdle(): void {
    if (this.#isIdle) this.#onIdle?.();
  }

  /** Lets waiting requests enter the window, in order. */
  #admit(nowMs: number): void {
    // An attempt may settle its request at once, which calls this again. The outer loop then goes
    // on.
    if (this.#admitting) return;
    this.#admitting = true;
    let operation = this.#nextWaiting;
    while (
      operation !== undefined &&
      this.#admitted < WINDOW_OPERATIONS &&
      (this.#admittedBytes < WINDOW_BYTES || this.#admitted === 0)
    ) {
      this.#nextWaiting = operation.next;
      this.#admitted++;
      this.#admittedBytes += bytesOf(operation);
      operation.admitted = true;
      operation.attempt(nowMs);
      operation = this.#nextWaiting;
    }
    this.#admitting = false;
  }

  #sweepLater(): void {
    this.#sweeping = true;
    this.#timers.after(SWEEP_MS, this.#sweep);
  }

  #sweepNow(): void {
    this.#sweeping = false;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs >= this.#wakeAtMs) this.#wakeDue(nowMs);
    if (this.#count > 0 && !this.#sweeping) this.#sweepLater();
  }

  /** Waking a request changes the list, so first collect all that are due. */
  #wakeDue(nowMs: number): void {
    const due: Queued[] = [];
    const end = nowMs < this.#waitingWakeAtMs ? this.#nextWaiting : undefined;
    if (end === undefined) this.#waitingWakeAtMs = Infinity;
    let nextMs = this.#waitingWakeAtMs;
    for (let one = this.#first; one !== undefined && one !== end; one = one.next) {
      if (one.wakeAtMs <= nowMs) due.push(one);
      else if (one.wakeAtMs < nextMs) nextMs = one.wakeAtMs;
      if (!one.admitted) this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, one.wakeAtMs);
    }
    this.#wakeAtMs = nextMs;
    for (const operation of due) if (!operation.settled) operation.wake(nowMs);
  }
}

/** Does not change when a request gets a new version. */
function bytesOf(operation: Queued): number {
  return operation.key.length + operation.record.length;
}
