// Concurrency limits for nodes and the SDK. A window is a semaphore that bounds the calls and bytes
// in flight, and keeps excess calls in a load-shedding queue.

import { WaitQueue, type SheddingQueue, type Waiter } from './wait-queue.js';

/**
 * A call as a {@link Window} sees it. Frequent calls implement this interface themselves, to avoid
 * allocating a second object. Other calls use a {@link Permit}.
 */
export interface WindowTicket extends Waiter {
  /** `outside` means not in the window: the call has not entered yet, has left, or was shed. */
  state: 'outside' | 'waiting' | 'running';
  readonly bytes: number;
  /** Called when the window lets the call run. */
  start(nowMs: number): void;
}

export interface WindowSize {
  readonly calls: number;
  readonly bytes: number;
}

/** Runs a limited number of calls at a time. The others wait in a queue of the class `Queue`. */
export class Window {
  running = 0;
  #bytes = 0;
  /**
   * Exists only while calls are waiting, so that overload detection starts afresh for each backlog.
   */
  #queue: SheddingQueue<WindowTicket> | undefined;
  /** True while `#startWaiting` runs, to keep it from being reentered. */
  #isStarting = false;

  constructor(
    private readonly size: WindowSize,
    private readonly Queue: new (nowMs: number) => SheddingQueue<WindowTicket> = WaitQueue,
  ) {}

  get waiting(): number {
    return this.#queue?.size ?? 0;
  }

  /**
   * Whether the queue is so overloaded that a new call with this timeout must be rejected.
   * `expectedCount` is the number of calls that were accepted earlier, but have not entered yet.
   */
  rejects(timeoutMs: number, expectedCount = 0): boolean {
    return this.#queue?.rejects(timeoutMs, expectedCount) === true;
  }

  /**
   * Starts the call if the window has capacity and no other call is waiting. Otherwise queues it.
   */
  enter(ticket: WindowTicket, nowMs: number): void {
    if (this.#queue === undefined && this.#hasCapacity) return this.admit(ticket, nowMs);
    ticket.state = 'waiting';
    (this.#queue ??= new this.Queue(nowMs)).add(ticket);
  }

  /** Starts a call at once, even if the window is full. */
  admit(ticket: WindowTicket, nowMs: number): void {
    ticket.state = 'running';
    this.running++;
    this.#bytes += ticket.bytes;
    ticket.start(nowMs);
  }

  /** Starts the first waiting call, if there is one, even if the window is full. */
  admitFirst(nowMs: number): WindowTicket | undefined {
    const ticket = this.#queue?.first;
    if (ticket !== undefined) this.#queue?.delete(ticket);
    if (this.waiting === 0) this.#queue = undefined;
    if (ticket !== undefined) this.admit(ticket, nowMs);
    return ticket;
  }

  /**
   * Removes a running or waiting call, and starts any waiting calls that now fit. It is idempotent.
   * `wasServed` is false for a call that timed out, which the queue's overload detection does not
   * count as a completion.
   */
  leave(ticket: WindowTicket, nowMs: number, wasServed = nowMs < ticket.deadlineMs): void {
    const { state } = ticket;
    ticket.state = 'outside';
    if (state === 'waiting') this.#queue?.delete(ticket);
    if (state !== 'running') return;
    this.running--;
    this.#bytes -= ticket.bytes;
    this.#queue?.countEnd(wasServed, nowMs);
    // A call may end synchronously as it starts, which reenters this method. The outer loop then
    // continues.
    if (this.#queue !== undefined && !this.#isStarting) this.#startWaiting(this.#queue, nowMs);
  }

  get #hasCapacity(): boolean {
    return this.running < this.size.calls && this.#bytes < this.size.bytes;
  }

  #startWaiting(queue: SheddingQueue<WindowTicket>, nowMs: number): void {
    this.#isStarting = true;
    for (;;) {
      queue.shedOldCalls(nowMs);
      const ticket = queue.first;
      if (ticket === undefined || !this.#hasCapacity) break;
      queue.delete(ticket);
      this.admit(ticket, nowMs);
    }
    if (queue.size === 0) this.#queue = undefined;
    this.#isStarting = false;
  }
}

/** A separate window for each key. A key's window exists only while it has calls. */
export class KeyWindows<K> {
  readonly #windows = new Map<K, Window>();

  constructor(private readonly size: WindowSize) {}

  enter(key: K, ticket: WindowTicket, nowMs: number): void {
    let window = this.#windows.get(key);
    if (window === undefined) this.#windows.set(key, (window = new Window(this.size)));
    window.enter(ticket, nowMs);
  }

  leave(key: K, ticket: WindowTicket, nowMs: number): void {
    this.#windows.get(key)?.leave(ticket, nowMs);
    // Look the window up again: the calls that `leave` started may have ended, and others may have
    // arrived.
    const window = this.#windows.get(key);
    if (window?.running === 0 && window.waiting === 0) this.#windows.delete(key);
  }
}

/** A call's place in a window, for a call that does not implement {@link WindowTicket} itself. */
export class Permit implements WindowTicket {
  state: WindowTicket['state'] = 'outside';
  bytes = 0;
  /**
   * Called when the call starts or is shed. `state` is then `running` or `outside`, respectively.
   */
  onDecided: (() => void) | undefined;

  constructor(
    readonly arrivedMs: number,
    readonly deadlineMs: number,
    readonly startedMs = arrivedMs,
    readonly callTimeoutMs = 0,
  ) {}

  start(): void {
    this.onDecided?.();
  }

  refuse(): void {
    this.state = 'outside';
    this.onDecided?.();
  }
}
