import type { ErrorCode, KvError } from '../../core/errors.js';
import type { CallKind } from '../../io/messages/link.js';
import type { Clock } from '../../io/ports/clock.js';
import type { Timers } from '../../io/ports/timers.js';
import { Admission, KeyAdmissions, overloaded, type Ticket } from '../../core/load/admission.js';

/** Requests in flight. The bytes are bounded so that large values do not fill the nodes' memory. */
const WINDOW = { least: 32, first: 2_048, most: 2_048, bytes: 16 * 1024 * 1024 };
/**
 * LINEARIZABLE writes of one key in flight. A node decides them in turn, so those of a hot key
 * would fill the window, and requests for all other keys would wait behind them.
 */
const KEY_WINDOW = { least: 2, first: 32, most: 128, bytes: Infinity };
/**
 * A commit costs as much as thirty puts, and ten times more on a node whose code is not compiled
 * yet. A full window of them would outlast their timeouts.
 */
const COMMIT_WINDOW = { least: 4, first: 64, most: 512, bytes: Infinity };
/** Deadlines and retry times are checked this often. */
const SWEEP_MS = 10;
const ADVICE =
  'Start fewer requests at once, or retry after a pause. `kvctl top` shows busy nodes, and `kvctl slow` hot keys.';

/**
 * A request in the window or waiting for it. Its `previous` and `next` fields form the list, so
 * that a request needs no extra object.
 */
export interface Queued extends Ticket {
  readonly keyHash: number;
  /** Whether nodes decide it in turn with the other requests of its key. */
  readonly needsKeyTurn: boolean;
  readonly kind: CallKind;
  /** Its place among the commits, or among the writes of its key. */
  firstTicket: Ticket | undefined;
  readonly settled: boolean;
  /** When {@link Queued.wake} is due, on the monotonic clock. */
  wakeAtMs: number;
  previous: Queued | undefined;
  next: Queued | undefined;
  /** Ends it unsent. */
  shed(error: KvError): void;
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
  readonly #admission = new Admission(WINDOW);
  readonly #keyAdmissions = new KeyAdmissions<number>(KEY_WINDOW);
  readonly #commits = new Admission(COMMIT_WINDOW);
  /** The list of all requests: those in flight, then those that wait, the oldest first. */
  #first: Queued | undefined;
  #last: Queued | undefined;
  #lastInFlight: Queued | undefined;
  #count = 0;
  #refused: Queued[] = [];
  #backlogMs = 0;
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
    this.#link(operation, this.#last);
    this.#count++;
    if (operation.wakeAtMs < this.#wakeAtMs) this.#wakeAtMs = operation.wakeAtMs;
    this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, operation.wakeAtMs);
    if (!this.#sweeping) this.#sweepLater();
    const isCommit = operation.kind === 'commit';
    if (!isCommit && !operation.needsKeyTurn) return this.#admission.enter(operation, nowMs);
    const ticket = (operation.firstTicket = new FirstTicket(operation, this.#admission));
    if (isCommit) this.#commits.enter(ticket, nowMs);
    else this.#keyAdmissions.enter(operation.keyHash, ticket, nowMs);
  }

  /** Called when a request has its place in the window. */
  started(operation: Queued): void {
    if (operation.previous !== this.#lastInFlight) {
      this.#unlink(operation);
      this.#link(operation, this.#lastInFlight);
    }
    this.#lastInFlight = operation;
  }

  /**
   * Ends a request at the next sweep. If it ended at once, a caller that retries in a loop would
   * never let the event loop read the answers that make room.
   */
  refuse(operation: Queued, backlogMs: number): void {
    this.#refused.push(operation);
    this.#backlogMs = backlogMs;
  }

  /** Why a commit would be refused now. Making one only to refuse it costs as much as ten puts. */
  refusalOfCommit(timeoutMs: number): KvError | undefined {
    const backlogMs = this.#commits.refusal(timeoutMs, this.#clock.monotonicMs());
    return backlogMs === undefined ? undefined : notAdmitted(backlogMs);
  }

  /** Called when a request has settled, with the code of its error. */
  remove(operation: Queued, code: ErrorCode | undefined): void {
    this.#unlink(operation);
    this.#count--;
    const nowMs = this.#clock.monotonicMs();
    const ending = code === undefined ? 'succeeded' : code === 'TIMED_OUT' ? 'timed out' : 'failed';
    this.#admission.leave(operation, ending, nowMs);
    const { firstTicket } = operation;
    if (firstTicket !== undefined) {
      if (operation.kind === 'commit') this.#commits.leave(firstTicket, ending, nowMs);
      else this.#keyAdmissions.leave(operation.keyHash, firstTicket, ending, nowMs);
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

  #shedRefused(): void {
    const refused = this.#refused;
    this.#refused = [];
    for (const operation of refused)
      if (!operation.settled) operation.shed(notAdmitted(this.#backlogMs));
  }

  #sweepLater(): void {
    this.#sweeping = true;
    this.#timers.after(SWEEP_MS, this.#sweep);
  }

  #sweepNow(): void {
    this.#sweeping = false;
    if (this.#refused.length > 0) this.#shedRefused();
    const nowMs = this.#clock.monotonicMs();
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
      if (one.place !== 'running')
        this.#waitingWakeAtMs = Math.min(this.#waitingWakeAtMs, one.wakeAtMs);
    }
    this.#wakeAtMs = nextMs;
    for (const operation of due) if (!operation.settled) operation.wake(nowMs);
  }
}

function notAdmitted(backlogMs: number): KvError {
  const backlog = `about ${Math.round(backlogMs)} ms of work`;
  const message = `not sent: this connection is given more than the cluster or one key can take, and has ${backlog} ahead`;
  return overloaded(message, ADVICE);
}

/** The place of a request in a queue before the window. When its turn comes, it enters the window. */
class FirstTicket implements Ticket {
  place: Ticket['place'] = 'outside';
  startedAtMs = 0;
  readonly deadlineMs: number;
  readonly wholeMs: number;
  readonly bytes = 0;

  constructor(
    private readonly operation: Queued,
    private readonly window: Admission,
  ) {
    this.deadlineMs = operation.deadlineMs;
    this.wholeMs = operation.wholeMs;
  }

  start(nowMs: number): void {
    this.window.enter(this.operation, nowMs);
  }

  refuse(backlogMs: number): void {
    this.operation.refuse(backlogMs);
  }
}
