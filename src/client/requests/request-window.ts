import { Permit, type WindowTicket } from '../../core/load/window.js';
import { compareVersions } from '../../core/records/version.js';
import type { Connection } from '../connection/connection.js';
import { REQUEST_TICK_MS } from '../connection/tuning.js';
import { OpenWrites, type KeyWrite } from './ordering/open-writes.js';
import type { RequestLimits } from './request-limits.js';

/**
 * A request that is in flight or waiting in a {@link RequestWindow}. `previous` and `next` make it
 * a node of the window's linked list, so it needs no extra object. The window calls its inherited
 * `start` when the request gets a permit, or `refuse` if the request is rejected because of
 * overload.
 */
export interface WindowedRequest extends WindowTicket, KeyWrite {
  /** `limits.permits` is the connection's limit on requests of this kind. */
  readonly limits: RequestLimits;
  /** Whether this is a LINEARIZABLE write that counts against its key's limit. */
  readonly needsKeyWindow: boolean;
  /** Tells `start` whether the request had to wait. */
  hasWaited: boolean;
  /** When {@link WindowedRequest.wake} is due, on the monotonic clock. */
  wakeAtMs: number;
  previous: WindowedRequest | undefined;
  next: WindowedRequest | undefined;
  /**
   * Registers the request in its key's call order. Returns false if it must wait for earlier calls,
   * in which case it calls `RequestWindow.acquirePermit` itself later.
   */
  joinKeyOrder(): boolean;
  /** Called when `wakeAtMs` has passed, so that the request can time out, retry or hedge. */
  wake(nowMs: number): void;
  /** Fails the request. */
  abort(cause: unknown, message: string): void;
  /** Called at the connection's first handshake with a node. */
  onConnected(nowMs: number): void;
  /** Called when the connection finds that its endpoints now belong to another cluster. */
  onClusterReplaced(): void;
}

/**
 * Limits the requests that one connection has in flight, and queues the rest. Without a limit, a
 * loop that starts a million writes would overload the nodes, and most would time out.
 *
 * A request waits for up to three things: earlier writes of its key, the key's limit on
 * LINEARIZABLE writes, and a permit from the connection's limit.
 *
 * This class also serves as the timer of all requests: while there are any, a periodic tick wakes
 * the requests whose deadline, backoff or hedging check is due.
 */
export class RequestWindow {
  /** An additional per-key limit, which LINEARIZABLE writes must pass first. */
  readonly openWrites = new OpenWrites();
  /** A linked list of all requests: those in flight, then the waiting ones, oldest first. */
  #first: WindowedRequest | undefined;
  #last: WindowedRequest | undefined;
  /** The boundary between the two parts of the list. Undefined if no request is in flight. */
  #lastInFlight: WindowedRequest | undefined;
  /** No request has to be woken before this time. */
  #wakeAtMs = Infinity;
  /**
   * The earliest wake time of the requests without a permit. There may be a million of them, so
   * ticks skip the waiting part of the list until this time.
   */
  #waitingWakeAtMs = Infinity;
  #isTickScheduled = false;

  constructor(private readonly connection: Connection) {}

  /** Registers a new request, and starts it once its key's call order and the limits allow. */
  add(request: WindowedRequest, nowMs: number): void {
    this.#insertAfter(request, this.#last);
    // Closing the connection waits for the pending requests.
    this.connection.pending.begin();
    if (request.wakeAtMs < this.#wakeAtMs) this.#wakeAtMs = request.wakeAtMs;
    this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, request.wakeAtMs);
    if (!this.#isTickScheduled) this.#scheduleTick();
    if (request.joinKeyOrder()) this.acquirePermit(request, nowMs);
    // If the request could start at once, it has done so by now. Any later start follows a wait.
    request.hasWaited = true;
  }

  /**
   * Queues a request for its permits, once its key's call order allows. The request starts as soon
   * as it has them, which may be at once.
   */
  acquirePermit(request: WindowedRequest, nowMs: number): void {
    const { permits } = request.limits;
    if (request.needsKeyWindow) {
      const start = () => permits.enter(request, this.connection.nowMs());
      const permit = new Permit(nowMs, request.deadlineMs);
      this.openWrites.enter(request, permit, start, () => request.refuse());
    } else permits.enter(request, nowMs);
  }

  /** Moves a request that has received a permit to the in-flight part of the list. */
  markInFlight(request: WindowedRequest): void {
    if (request.previous !== this.#lastInFlight) {
      this.#unlink(request);
      this.#insertAfter(request, this.#lastInFlight);
    }
    this.#lastInFlight = request;
  }

  /**
   * Frees a request's permit before the request ends, so that a request that cannot reach its
   * replicas does not hold up others. Its further attempts are limited only by the retry budget.
   */
  releasePermit(request: WindowedRequest, nowMs: number): void {
    request.limits.permits.leave(request, nowMs);
  }

  /** Called when a request has ended. */
  remove(request: WindowedRequest): void {
    this.#unlink(request);
    const nowMs = this.connection.nowMs();
    request.limits.permits.leave(request, nowMs);
    if (request.needsKeyWindow) this.openWrites.leave(request, nowMs);
    this.connection.pending.end();
  }

  /** Calls `request.wake` at `atMs` or shortly after. */
  wakeAt(request: WindowedRequest, atMs: number): void {
    request.wakeAtMs = atMs;
    if (atMs < this.#wakeAtMs) this.#wakeAtMs = atMs;
  }

  /**
   * Aborts all requests, newest first. Each abort frees a permit, so going oldest first would send
   * waiting requests that are about to be aborted.
   */
  abortAll(message: string): void {
    while (this.#last !== undefined) this.#last.abort(undefined, message);
  }

  /**
   * Called at the first handshake. Earlier requests took their versions from the unverified local
   * clock, so they get new versions, in the same order.
   */
  onConnected(): void {
    const early = this.all().sort((a, b) => compareVersions(a.version, b.version));
    for (const request of early) request.onConnected(this.connection.nowMs());
  }

  onClusterReplaced(): void {
    for (const request of this.all()) request.onClusterReplaced();
  }

  all(): WindowedRequest[] {
    const all: WindowedRequest[] = [];
    for (let request = this.#first; request !== undefined; request = request.next)
      all.push(request);
    return all;
  }

  /** Inserts `request` after `previous`, or at the front if `previous` is undefined. */
  #insertAfter(request: WindowedRequest, previous: WindowedRequest | undefined): void {
    const next = previous === undefined ? this.#first : previous.next;
    request.previous = previous;
    request.next = next;
    if (previous === undefined) this.#first = request;
    else previous.next = request;
    if (next === undefined) this.#last = request;
    else next.previous = request;
  }

  #unlink(request: WindowedRequest): void {
    const { previous, next } = request;
    if (previous === undefined) this.#first = next;
    else previous.next = next;
    if (next === undefined) this.#last = previous;
    else next.previous = previous;
    if (this.#lastInFlight === request) this.#lastInFlight = previous;
    request.previous = undefined;
    request.next = undefined;
  }

  #scheduleTick(): void {
    this.#isTickScheduled = true;
    this.connection.deadlines.after(REQUEST_TICK_MS, () => this.#tick());
  }

  #tick(): void {
    this.#isTickScheduled = false;
    const nowMs = this.connection.nowMs();
    if (nowMs >= this.#wakeAtMs) this.#wakeDue(nowMs);
    if (this.#first !== undefined && !this.#isTickScheduled) this.#scheduleTick();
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
      // 'running' means that the request holds a permit.
      if (request.state !== 'running')
        this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, request.wakeAtMs);
    }
    this.#wakeAtMs = nextMs;
    for (const request of due) if (!request.hasEnded) request.wake(nowMs);
  }
}
