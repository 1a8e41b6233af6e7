import { Permit, type WindowTicket } from '../../core/load/window.js';
import { compareVersions } from '../../core/records/version.js';
import type { Connection } from '../connection/connection.js';
import { SWEEP_MS } from '../connection/tuning.js';
import { OpenWrites, type KeyWrite } from './ordering/open-writes.js';
import type { RequestLimits } from './request-limits.js';

/**
 * A request that is in flight or waiting in a {@link RequestWindow}. `previous` and `next` make it
 * a node of the window's linked list, so it needs no extra object. The window calls its inherited
 * `start` when it gets a slot, or `refuse` if it is rejected because of overload.
 */
export interface WindowedRequest extends WindowTicket, KeyWrite {
  readonly limits: RequestLimits;
  /** Whether this is a LINEARIZABLE write that counts against its key's limit. */
  readonly needsKeyWindow: boolean;
  /** False until `RequestWindow.add` returns. A request whose `start` sees true has had to wait. */
  hasWaited: boolean;
  /** When {@link WindowedRequest.wake} is due, on the monotonic clock. */
  wakeAtMs: number;
  previous: WindowedRequest | undefined;
  next: WindowedRequest | undefined;
  /**
   * Registers the request in its key's call order. Returns false if it must wait for earlier calls,
   * in which case it calls `RequestWindow.admit` itself later.
   */
  joinKeyOrder(): boolean;
  /** Called when `wakeAtMs` has passed, so that the request can time out, retry or hedge. */
  wake(nowMs: number): void;
  abort(cause: unknown, message: string): void;
  onConnected(nowMs: number): void;
  onClusterReplaced(): void;
}

/**
 * Limits the requests that one connection has in flight, and queues the rest. Without a limit, a
 * loop that starts a million writes would overload the nodes, and most would time out.
 *
 * This class also serves as the timer of all requests: while there are any, a periodic *sweep*
 * wakes those whose deadline, backoff or hedging check is due.
 */
export class RequestWindow {
  /** An additional per-key limit, which LINEARIZABLE writes must pass first. */
  readonly openWrites = new OpenWrites();
  /** A linked list of all requests: those in flight, then the waiting ones, oldest first. */
  #first: WindowedRequest | undefined;
  #last: WindowedRequest | undefined;
  #lastInFlight: WindowedRequest | undefined;
  /** No request has to be woken before this time. */
  #wakeAtMs = Infinity;
  /**
   * The earliest wake time of the requests without a slot. There may be a million of them, so
   * sweeps skip the waiting part of the list until this time.
   */
  #waitingWakeAtMs = Infinity;
  #isSweepScheduled = false;

  constructor(private readonly connection: Connection) {}

  /** Registers a new request, and starts it once its key's call order and the limits allow. */
  add(operation: WindowedRequest, nowMs: number): void {
    this.#link(operation, this.#last);
    this.connection.pending.begin();
    if (operation.wakeAtMs < this.#wakeAtMs) this.#wakeAtMs = operation.wakeAtMs;
    this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, operation.wakeAtMs);
    if (!this.#isSweepScheduled) this.#sweepLater();
    if (operation.joinKeyOrder()) this.admit(operation, nowMs);
    operation.hasWaited = true;
  }

  /** Starts a request that was added earlier, as soon as a slot is free. */
  admit(operation: WindowedRequest, nowMs: number): void {
    const { slots } = operation.limits;
    if (operation.needsKeyWindow) {
      const start = () => slots.enter(operation, this.connection.nowMs());
      const permit = new Permit(nowMs, operation.deadlineMs);
      this.openWrites.enter(operation, permit, start, () => operation.refuse());
    } else slots.enter(operation, nowMs);
  }

  /** Moves a request that has received a slot to the in-flight part of the list. */
  markInFlight(operation: WindowedRequest): void {
    if (operation.previous !== this.#lastInFlight) {
      this.#unlink(operation);
      this.#link(operation, this.#lastInFlight);
    }
    this.#lastInFlight = operation;
  }

  /**
   * Frees a request's slot before the request ends, so that a stuck request does not hold up
   * others. Its further attempts are limited only by the connection's retry budget.
   */
  release(operation: WindowedRequest, nowMs: number): void {
    operation.limits.slots.leave(operation, nowMs);
  }

  /** Called when a request has ended. */
  remove(operation: WindowedRequest): void {
    this.#unlink(operation);
    const nowMs = this.connection.nowMs();
    operation.limits.slots.leave(operation, nowMs);
    if (operation.needsKeyWindow) this.openWrites.leave(operation, nowMs);
    this.connection.pending.end();
  }

  /** Calls `operation.wake` at `atMs` or shortly after. */
  wakeAt(operation: WindowedRequest, atMs: number): void {
    operation.wakeAtMs = atMs;
    if (atMs < this.#wakeAtMs) this.#wakeAtMs = atMs;
  }

  /**
   * Aborts all requests, newest first. Each abort frees a slot, so going oldest first would send
   * waiting requests that are about to be aborted.
   */
  abortAll(message: string): void {
    while (this.#last !== undefined) this.#last.abort(undefined, message);
  }

  /** Requests made before the first handshake get new versions, in the order of their old ones. */
  onConnected(): void {
    const early = this.all().sort((a, b) => compareVersions(a.version, b.version));
    for (const operation of early) operation.onConnected(this.connection.nowMs());
  }

  onClusterReplaced(): void {
    for (const operation of this.all()) operation.onClusterReplaced();
  }

  all(): WindowedRequest[] {
    const all: WindowedRequest[] = [];
    for (let request = this.#first; request !== undefined; request = request.next)
      all.push(request);
    return all;
  }

  #link(operation: WindowedRequest, previous: WindowedRequest | undefined): void {
    const next = previous === undefined ? this.#first : previous.next;
    operation.previous = previous;
    operation.next = next;
    if (previous === undefined) this.#first = operation;
    else previous.next = operation;
    if (next === undefined) this.#last = operation;
    else next.previous = operation;
  }

  #unlink(operation: WindowedRequest): void {
    const { previous, next } = operation;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    if (this.#lastInFlight === operation) this.#lastInFlight = previous;
    operation.previous = undefined;
    operation.next = undefined;
  }

  #sweepLater(): void {
    this.#isSweepScheduled = true;
    this.connection.deadlines.after(SWEEP_MS, () => this.#sweepNow());
  }

  #sweepNow(): void {
    this.#isSweepScheduled = false;
    const nowMs = this.connection.nowMs();
    if (nowMs >= this.#wakeAtMs) this.#wakeDue(nowMs);
    if (this.#first !== undefined && !this.#isSweepScheduled) this.#sweepLater();
  }

  /** Waking a request changes the list, so first collect all that are due. */
  #wakeDue(nowMs: number): void {
    const due: WindowedRequest[] = [];
    // If no waiting request is due yet, the scan stops where the waiting requests begin. Otherwise
    // `stopAt` is undefined: the scan covers the whole list, and recomputes `#waitingWakeAtMs`.
    const stopAt = nowMs < this.#waitingWakeAtMs ? this.#lastInFlight?.next : undefined;
    if (stopAt === undefined) this.#waitingWakeAtMs = Infinity;
    let nextMs = this.#waitingWakeAtMs;
    for (
      let request = this.#first;
      request !== undefined && request !== stopAt;
      request = request.next
    ) {
      if (request.wakeAtMs <= nowMs) due.push(request);
      else if (request.wakeAtMs < nextMs) nextMs = request.wakeAtMs;
      // 'running' means that the request holds a slot.
      if (request.state !== 'running')
        this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, request.wakeAtMs);
    }
    this.#wakeAtMs = nextMs;
    for (const operation of due) if (!operation.hasEnded) operation.wake(nowMs);
  }
}
