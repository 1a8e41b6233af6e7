import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';
import { Permit, Window, type Ticket } from '../../core/load/window.js';
import { REQUEST_WINDOW, SWEEP_MS } from '../tuning.js';
import { OpenWrites, type KeyWrite } from '../ordering/open-writes.js';

/**
 * A request that is in flight or waiting in a {@link RequestWindow}. `previous` and `next` make it
 * a node of the window's linked list, so it needs no extra object.
 */
export interface Queued extends Ticket, KeyWrite {
  /** Whether this is a LINEARIZABLE write. */
  readonly isLinearWrite: boolean;
  /**
   * False until `RequestWindow.add` returns, so that `start` can tell whether the request waited.
   */
  hasWaited: boolean;
  /** When {@link WindowedRequest.wake} is due, on the monotonic clock. */
  wakeAtMs: number;
  previous: Queued | undefined;
  next: Queued | undefined;
  /**
   * Registers the request in its key's call order. Returns false if it must wait for earlier calls,
   * in which case it calls `RequestWindow.admit` itself later.
   */
  joinOrder(): boolean;
  wake(nowMs: number): void;
  abort(cause: unknown, message: string): void;
  /** Called when the first node has completed the connection's handshake. */
  greeted(nowMs: number): void;
  /** Called when the endpoints turn out to belong to a different cluster. */
  clusterReplaced(): void;
}

/**
 * Limits the requests that one connection has in flight, and queues the rest. Without a limit, a
 * loop that starts a million writes would overload the nodes, and most would time out.
 *
 * It also serves as the timer of all requests: while there are any, a periodic *sweep* wakes those
 * whose deadline, backoff or hedging check is due.
 */
export class RequestWindow {
  readonly #window = new Window(REQUEST_WINDOW);
  /** An additional per-key limit, which LINEARIZABLE writes must pass first. */
  readonly openWrites = new OpenWrites();
  /** A linked list of all requests: those in flight, then the waiting ones, oldest first. */
  #first: Queued | undefined;
  #last: Queued | undefined;
  #lastInFlight: Queued | undefined;
  #count = 0;
  /** No request has to be woken before this time. */
  #wakeAtMs = Infinity;
  /**
   * The earliest wake time of the waiting requests. There may be many, so sweeps skip them until
   * then.
   */
  #waitingWakeAtMs = Infinity;
  #sweeping = false;
  #onIdle: (() => void) | undefined;
  /** The number of running calls that make several requests in sequence, such as `atomic`. */
  #tasks = 0;

  constructor(
    private readonly clock: Clock,
    private readonly timers: Timers,
  ) {}

  add(operation: Queued, nowMs: number): void {
    this.#link(operation, this.#last);
    this.#count++;
    if (operation.wakeAtMs < this.#wakeAtMs) this.#wakeAtMs = operation.wakeAtMs;
    this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, operation.wakeAtMs);
    if (!this.#sweeping) this.#sweepLater();
    if (operation.joinOrder()) this.admit(operation, nowMs);
    operation.hasWaited = true;
  }

  /** Starts a request that was added earlier, as soon as a slot is free. */
  admit(operation: Queued, nowMs: number): void {
    if (operation.isLinearWrite) {
      const start = () => this.#window.enter(operation, this.clock.monotonicMs());
      const permit = new Permit(nowMs, operation.deadlineMs);
      this.openWrites.enter(operation, permit, start, () => operation.refuse());
    } else this.#window.enter(operation, nowMs);
  }

  /** Moves a request that has received a slot to the in-flight part of the list. */
  started(operation: Queued): void {
    if (operation.previous !== this.#lastInFlight) {
      this.#unlink(operation);
      this.#link(operation, this.#lastInFlight);
    }
    this.#lastInFlight = operation;
  }

  /**
   * Frees the slot of a request that is still running. Only the retry budget limits it afterwards.
   */
  release(operation: Queued, nowMs: number): void {
    this.#window.leave(operation, nowMs);
  }

  /** Called when a request has ended. */
  remove(operation: Queued): void {
    this.#unlink(operation);
    this.#count--;
    const nowMs = this.clock.monotonicMs();
    this.#window.leave(operation, nowMs);
    if (operation.isLinearWrite) this.openWrites.leave(operation, nowMs);
    this.#tellIdle();
  }

  /** Runs `task`, and counts the connection as busy until it ends, even between its requests. */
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
    let isLate = false;
    const cancel = this.timers.after(graceMs, () => {
      isLate = true;
      this.#onIdle?.();
    });
    // A request that ends may start another, so check again after every notification.
    const isOver = () => isLate || this.#isIdle;
    while (!isOver()) await new Promise<void>((resolve) => (this.#onIdle = resolve));
    cancel();
  }

  /**
   * Aborts all requests, newest first. Each abort frees a slot, so going oldest first would send
   * waiting requests that are about to be aborted.
   */
  abortAll(message: string): void {
    while (this.#last !== undefined) this.#last.abort(undefined, message);
  }

  all(): Queued[] {
    const all: Queued[] = [];
    for (let one = this.#first; one !== undefined; one = one.next) all.push(one);
    return all;
  }

  #link(operation: Queued, previous: Queued | undefined): void {
    const next = previous === undefined ? this.#first : previous.next;
    operation.previous = previous;
    operation.next = next;
    if (previous === undefined) this.#first = operation;
    else previous.next = operation;
    if (next === undefined) this.#last = operation;
    else next.previous = operation;
  }

  #unlink(operation: Queued): void {
    const { previous, next } = operation;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    if (this.#lastInFlight === operation) this.#lastInFlight = previous;
    operation.previous = undefined;
    operation.next = undefined;
  }

  get #isIdle(): boolean {
    return this.#count + this.#tasks === 0;
  }

  #tellIdle(): void {
    if (this.#isIdle) this.#onIdle?.();
  }

  #sweepLater(): void {
    this.#sweeping = true;
    this.timers.after(SWEEP_MS, () => this.#sweepNow());
  }

  #sweepNow(): void {
    this.#sweeping = false;
    const nowMs = this.clock.monotonicMs();
    if (nowMs >= this.#wakeAtMs) this.#wakeDue(nowMs);
    if (this.#count > 0 && !this.#sweeping) this.#sweepLater();
  }

  /** Waking a request changes the list, so first collect all that are due. */
  #wakeDue(nowMs: number): void {
    const due: Queued[] = [];
    const end = nowMs < this.#waitingWakeAtMs ? this.#lastInFlight?.next : undefined;
    if (end === undefined) this.#waitingWakeAtMs = Infinity;
    let nextMs = this.#waitingWakeAtMs;
    for (let one = this.#first; one !== undefined && one !== end; one = one.next) {
      if (one.wakeAtMs <= nowMs) due.push(one);
      else if (one.wakeAtMs < nextMs) nextMs = one.wakeAtMs;
      if (one.state !== 'running')
        this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, one.wakeAtMs);
    }
    this.#wakeAtMs = nextMs;
    for (const operation of due) if (!operation.hasEnded) operation.wake(nowMs);
  }
}
