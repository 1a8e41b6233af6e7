import { KvError } from '../errors.js';

/** A refusal takes this long, or a caller that tries again at once would block the event loop. */
export const REFUSAL_MS = 10;
/** Rates and latencies are taken over a slice: this time, and at least so many requests. */
const SLICE_MS = 500;
const SLICE_REQUESTS = 4;
/** After a slower slice this share of the rate still counts, so a short stall refuses nobody. */
const RATE_DECAY = 0.85;
/** While more arrives than is done, the work ahead of a request may take this share of its timeout. */
const BACKLOG_SHARE = 0.25;
/** The running requests should be done within this share of their timeout. */
const RUNNING_SHARE = 0.2;
/** No distance explains such a latency. If even the fastest request has it, it stood in a queue. */
const QUEUED_MS = 1_000;

/** A request that may have to wait. Its fields hold its state, so that it needs no second object. */
export interface Ticket {
  place: 'outside' | 'waiting' | 'running';
  startedAtMs: number;
  readonly deadlineMs: number;
  /** The time from its arrival to its deadline. */
  readonly wholeMs: number;
  readonly bytes: number;
  start(nowMs: number): void;
  /** It will not be started. The work ahead of it takes about `backlogMs`. */
  refuse(backlogMs: number): void;
}

/** How many run at a time: `first` at first, then what their latency allows. */
export interface AdmissionBounds {
  readonly least: number;
  readonly first: number;
  readonly most: number;
  readonly bytes: number;
}

export type Ending = 'succeeded' | 'timed out' | 'failed';

/**
 * Runs a bounded number of requests at a time, first come, first served.
 *
 * If more arrives than can be done, a plain queue grows until each request spends its whole timeout
 * in it. All then start too late, and nothing succeeds. Three rules prevent that:
 *
 * 1. A request is refused on arrival if the work ahead of it takes too long.
 * 2. A request that has waited is refused if it has too little time left to succeed.
 * 3. Fewer run at a time if they only queue further on, where nobody can refuse them cheaply.
 *
 * Nothing is refused before the backlog has stood for a second, with requests ending. So a burst is accepted whole,
 * and an outage is not mistaken for overload.
 */
export class Admission {
  #limit: number;
  #running = 0;
  #runningBytes = 0;
  #waiting = 0;
  /** Holds also tickets that have left. They are skipped. */
  #queue: Ticket[] = [];
  #head = 0;
  #isStarting = false;
  #slice: Slice | undefined;
  /** Successes a millisecond. */
  #rate = 0;
  /** For how many slices in a row it was full. */
  #full = 0;
  /** For how many slices in a row it was full, and more arrived than ended. */
  #growing = 0;

  constructor(private readonly bounds: AdmissionBounds) {
    this.#limit = bounds.first;
  }

  get isEmpty(): boolean {
    return this.#running + this.#waiting === 0;
  }

  /** Starts the request, queues it, or refuses it. */
  enter(ticket: Ticket, nowMs: number): void {
    const backlogMs = this.refusal(ticket.wholeMs, nowMs);
    if (backlogMs !== undefined) return ticket.refuse(backlogMs);
    // Most keys never have a second request, and need no figures.
    if (this.#running > 0) this.#sliceAt(nowMs).arrived++;
    if (this.#waiting === 0 && this.#hasRoom) return this.#start(ticket, nowMs);
    ticket.place = 'waiting';
    this.#waiting++;
    this.#queue.push(ticket);
    this.#startWaiting(nowMs);
  }

  /**
   * The backlog in ms, if a request with this timeout must be refused; it then counts as arrived.
   * Callers may ask before {@link enter}, to save the work of making the request.
   */
  refusal(wholeMs: number, nowMs: number): number | undefined {
    if (this.#waiting === 0 && this.#hasRoom) return undefined;
    const slice = this.#sliceAt(nowMs);
    slice.wasFull = true;
    const backlogMs = this.#timeFor(this.#running + this.#waiting);
    if (backlogMs <= wholeMs * (this.#isOverloaded ? BACKLOG_SHARE : 1)) return undefined;
    slice.arrived++;
    return backlogMs;
  }

  /** Called when a request has ended, wherever it was. */
  leave(ticket: Ticket, ending: Ending, nowMs: number): void {
    const { place } = ticket;
    ticket.place = 'outside';
    if (place === 'waiting') this.#waiting--;
    if (place !== 'running') return;
    if (this.#slice !== undefined) this.#sliceAt(nowMs).count(ticket, ending, nowMs);
    this.#running--;
    this.#runningBytes -= ticket.bytes;
    if (this.#queue.length > 0) this.#startWaiting(nowMs);
    if (this.isEmpty) this.#forget();
  }

  get #hasRoom(): boolean {
    return this.#running < this.#limit && this.#runningBytes < this.bounds.bytes;
  }

  get #isOverloaded(): boolean {
    return this.#growing >= 2;
  }

  /** How long so many requests take; 0 while that is not known. */
  #timeFor(count: number): number {
    return this.#full >= 2 && this.#rate > 0 ? count / this.#rate : 0;
  }

  #start(ticket: Ticket, nowMs: number): void {
    ticket.place = 'running';
    ticket.startedAtMs = nowMs;
    this.#running++;
    this.#runningBytes += ticket.bytes;
    ticket.start(nowMs);
  }

  #startWaiting(nowMs: number): void {
    // A request may end as it starts, which calls this again. The outer loop then goes on.
    if (this.#isStarting) return;
    this.#isStarting = true;
    while (this.#head < this.#queue.length && this.#hasRoom) {
      const ticket = this.#queue[this.#head++] as Ticket;
      if (ticket.place !== 'waiting') continue;
      ticket.place = 'outside';
      this.#waiting--;
      if (this.#isTooLate(ticket, nowMs))
        ticket.refuse(this.#timeFor(this.#running + this.#waiting));
      else this.#start(ticket, nowMs);
    }
    if (2 * this.#head >= this.#queue.length) {
      this.#queue = this.#queue.slice(this.#head);
      this.#head = 0;
    }
    this.#isStarting = false;
  }

  #isTooLate({ deadlineMs, wholeMs }: Ticket, nowMs: number): boolean {
    // What was accepted before the overload was known must not keep the backlog long.
    if (this.#isOverloaded && deadlineMs - nowMs < wholeMs * (1 - BACKLOG_SHARE)) return true;
    // Those that run beside it end first, and their time varies.
    return deadlineMs - nowMs < 1.2 * this.#timeFor(this.#running + 1);
  }

  #sliceAt(nowMs: number): Slice {
    const slice = (this.#slice ??= new Slice(nowMs));
    if (nowMs < slice.startMs + SLICE_MS || slice.ended < SLICE_REQUESTS) return slice;
    const rate = slice.succeeded / (nowMs - slice.startMs);
    slice.wasFull ||= this.#waiting > 0;
    this.#rate = rate === 0 ? 0 : Math.max(rate, this.#rate * RATE_DECAY);
    this.#full = slice.wasFull ? this.#full + 1 : 0;
    this.#growing = slice.wasFull && slice.arrived > slice.ended * 1.02 + 1 ? this.#growing + 1 : 0;
    const { least, most } = this.bounds;
    this.#limit = Math.min(Math.max(this.#limitAfter(slice, rate), least), most);
    return (this.#slice = new Slice(nowMs));
  }

  #limitAfter({ wasFull, succeeded, timedOut, fastestMs, wholeMs }: Slice, rate: number): number {
    if (wasFull && timedOut > succeeded) return Math.min(this.#limit, this.#running) / 2;
    if (succeeded === 0) return this.#limit;
    const wantedMs = wholeMs * RUNNING_SHARE;
    if (fastestMs > Math.max(wantedMs, QUEUED_MS)) return (rate * wantedMs) / 2;
    if (!wasFull) return this.#limit;
    return this.#limit * Math.min(Math.max(wantedMs / 2 / fastestMs, 1.05), 4);
  }

  #forget(): void {
    this.#slice = undefined;
    this.#limit = this.bounds.first;
    this.#rate = this.#full = this.#growing = 0;
  }
}

class Slice {
  /** Whether a request could not start at once. */
  wasFull = false;
  arrived = 0;
  ended = 0;
  succeeded = 0;
  timedOut = 0;
  /** Latency and timeout of the fastest success. */
  fastestMs = Infinity;
  wholeMs = 0;

  constructor(readonly startMs: number) {}

  count(ticket: Ticket, ending: Ending, nowMs: number): void {
    this.ended++;
    if (ending === 'timed out') this.timedOut++;
    if (ending !== 'succeeded') return;
    this.succeeded++;
    if (nowMs - ticket.startedAtMs >= this.fastestMs) return;
    this.fastestMs = nowMs - ticket.startedAtMs;
    this.wholeMs = ticket.wholeMs;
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

/** An {@link Admission} for each key that has requests. */
export class KeyAdmissions<K> {
  readonly #ofKey = new Map<K, Admission>();

  constructor(private readonly bounds: AdmissionBounds) {}

  enter(key: K, ticket: Ticket, nowMs: number): void {
    let admission = this.#ofKey.get(key);
    if (admission === undefined) this.#ofKey.set(key, (admission = new Admission(this.bounds)));
    admission.enter(ticket, nowMs);
  }

  leave(key: K, ticket: Ticket, ending: Ending, nowMs: number): void {
    const admission = this.#ofKey.get(key);
    admission?.leave(ticket, ending, nowMs);
    if (admission?.isEmpty === true) this.#ofKey.delete(key);
  }
}
