import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';
import { Permit, Window, type Ticket } from '../../core/load/window.js';
import { REQUEST_WINDOW, SWEEP_MS } from '../tuning.js';
import { OpenWrites, type KeyWrite } from '../ordering/open-writes.js';

/**
 * A request in the window or waiting for it. Its `previous` and `next` fields form the list, so
 * that a request needs no extra object.
 */
export interface Queued extends Ticket, KeyWrite {
  readonly isLinearWrite: boolean;
  /** False during the call that adds the request, so `start` can tell whether it had to wait. */
  hasWaited: boolean;
  /** When {@link Queued.wake} is due, on the monotonic clock. */
  wakeAtMs: number;
  previous: Queued | undefined;
  next: Queued | undefined;
  /** Puts the request in line with the calls of its key. If false, it must wait, and calls `admit` later. */
  joinOrder(): boolean;
  wake(nowMs: number): void;
  abort(cause: unknown, message: string): void;
  greeted(nowMs: number): void;
  clusterReplaced(): void;
}

/**
 * Limits what one connection sends at a time. Without a limit, a loop that starts a million writes
 * would overload the nodes, and most would time out. So only a window of requests is in flight, and
 * the others wait here. One timer checks the deadlines of all of them. It runs only while there are
 * any.
 */
export class RequestWindow {
  readonly #window = new Window(REQUEST_WINDOW);
  readonly openWrites = new OpenWrites();
  /** The list of all requests: those in flight, then those that wait, the oldest first. */
  #first: Queued | undefined;
  #last: Queued | undefined;
  #lastInFlight: Queued | undefined;
  #count = 0;
  /** No request has to be woken before this time. */
  #wakeAtMs = Infinity;
  /** `#wakeAtMs` of the requests that wait. They may be many, so a sweep skips them until then. */
  #waitingWakeAtMs = Infinity;
  #sweeping = false;
  #onIdle: (() => void) | undefined;
  /** Calls such as `atomic`, which make several requests one after the other. */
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

  /** Starts a request that was added, as soon as there is room for it. */
  admit(operation: Queued, nowMs: number): void {
    if (operation.isLinearWrite) {
      const start = () => this.#window.enter(operation, this.clock.monotonicMs());
      const permit = new Permit(nowMs, operation.deadlineMs);
      this.openWrites.enter(operation, permit, start, () => operation.refuse());
    } else this.#window.enter(operation, nowMs);
  }

  /** Called when a request has its place in the window. */
  started(operation: Queued): void {
    if (operation.previous !== this.#lastInFlight) {
      this.#unlink(operation);
      this.#link(operation, this.#lastInFlight);
    }
    this.#lastInFlight = operation;
  }

  /** Frees the place of `operation`, which goes on without one, within the retry budget. */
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

  /** Counts `task` as in flight until it ends, also between its requests. */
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
    // A request that ends may start another one, so the window can be empty for just an instant.
    const isOver = () => isLate || this.#isIdle;
    while (!isOver()) await new Promise<void>((resolve) => (this.#onIdle = resolve));
    cancel();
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
