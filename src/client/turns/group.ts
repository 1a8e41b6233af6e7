import { AsyncResource } from 'node:async_hooks';
import { KvError } from '../../core/errors.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { isTransient } from '../patterns/pattern-context.js';
import type { ClientOperation } from '../requests/operation.js';
import { BASE_PROFILE, type Plan } from '../requests/request-options.js';
import { PromisedResult } from '../requests/requests.js';
import { abortWith, releaseFrom, type Abortable } from '../requests/signals.js';
import { RetryContext } from './retry-context.js';

/** A call whose deadline is so near that of its group waits for the request's own, better error. */
const SAME_DEADLINE_MS = 20;
/** No write begins that is unlikely to be answered in time, within this last share of a call's time. */
const LAST_SHARE = 0.05;

/** How calls with tasks of type `T` are carried out together. */
export interface Kind<T, R> {
  /** Begins a group with `first`. The result says of each further task whether it fits, and adds it. */
  room(first: T): (next: T) => boolean;
  /** Ends calls, or throws. Calls that it leaves open keep their places, and get another turn. */
  run(group: Group<T, R>): Promise<void>;
}

/** One call of the user. It waits for its turn, and ends at its own deadline and by its own signal. */
export class Call<T = unknown, R = unknown> implements Abortable {
  readonly result = new PromisedResult<R>();
  /** The caller's AsyncLocalStorage and active span. */
  readonly scope = new AsyncResource('QuorateCall');
  isOver = false;
  /** Whether it must not share a turn. */
  isAlone = false;
  group: Group<T, R> | undefined;
  /** The write that contains its change, unless that is known to have had no effect. */
  write: ClientOperation | undefined;
  readonly #cancelTimer: CancelTimer;

  constructor(
    readonly retry: RetryContext,
    readonly names: readonly string[],
    readonly kind: Kind<T, R>,
    readonly task: T,
    private readonly onOver: () => void,
  ) {
    const { connection, plan, leftMs } = retry;
    this.#cancelTimer = connection.deadlines.after(leftMs, () => {
      if (this.group?.retry.isOver(SAME_DEADLINE_MS) !== true) this.leave();
    });
    if (plan.signal !== undefined) abortWith(plan.signal, this);
  }

  /** The last call of a group cancels the request, which knows its outcome best. */
  abort(cause: unknown): void {
    if (this.group?.open === 1) this.group.cancel(cause);
    else this.leave();
  }

  done(result: R): void {
    if (this.#end()) this.result.done(0, result);
  }

  fail(error: unknown): void {
    if (this.#end()) this.result.failed(0, error as KvError, true);
  }

  /** Stops waiting. A write that it shares goes on for the others. */
  leave(): void {
    const { write, group, retry } = this;
    if (write !== undefined && !write.isPinned) {
      write.isPinned = true;
      retry.connection.changeWriter();
    }
    this.fail(retry.failure(write && { version: write.version, requestId: write.requestId }));
    if (group?.open === 0) group.cancel(undefined);
  }

  #end(): boolean {
    if (this.isOver) return false;
    this.isOver = true;
    this.#cancelTimer();
    const { signal } = this.retry.plan;
    if (signal !== undefined) releaseFrom(signal, this);
    if (this.group !== undefined) this.group.open--;
    this.onOver();
    return true;
  }
}

/** The calls that share a turn. Their requests may take as long as any of them waits. */
export class Group<T = unknown, R = unknown> {
  readonly retry: RetryContext;
  readonly first: Call<T, R>;
  /** How many of its calls have not ended. */
  open: number;
  readonly #all: readonly Call<T, R>[];
  readonly #cancelled = new AbortController();
  /** Those whose changes are being written; undefined while the group reads. */
  #writers: readonly Call<T, R>[] | undefined;
  #askedAtMs: number;

  constructor(calls: readonly Call<T, R>[]) {
    this.#all = calls;
    this.first = calls[0] as Call<T, R>;
    this.open = calls.length;
    let last = this.first.retry;
    for (const call of calls) {
      call.group = this;
      if (call.retry.deadlineMs > last.deadlineMs) last = call.retry;
    }
    const { connection, sinceMs, conflicts } = this.first.retry;
    // No option of one call may change what the shared requests do. A zone only chooses the node.
    const plan: Plan = {
      ...BASE_PROFILE.write,
      level: 'LINEARIZABLE',
      zone: last.plan.zone,
      timeoutMs: last.plan.timeoutMs,
      signal: this.#cancelled.signal,
    };
    this.retry = new RetryContext(connection, plan, sinceMs, last.deadlineMs);
    this.retry.conflicts = conflicts;
    this.#askedAtMs = connection.nowMs();
  }

  /** Those that have not ended, in the order in which they came. */
  get calls(): Call<T, R>[] {
    return this.#all.filter(({ isOver }) => !isOver);
  }

  cancel(cause: unknown): void {
    this.#cancelled.abort(cause);
  }

  /** Never rejects. */
  async run(): Promise<void> {
    const { first } = this;
    try {
      await first.scope.runInAsyncScope(() => first.kind.run(this));
    } catch (error) {
      this.#failed(error);
    }
    for (const call of this.calls) {
      call.group = call.write = undefined;
      if (call.retry.isOver()) call.leave();
    }
  }

  /**
   * Sends one write with the changes of `writers`. If one of them has ended or has too little time
   * left, its change must not be written: then nothing is sent, and the result is undefined.
   */
  async write<A>(
    writers: readonly Call<T, R>[],
    make: (plan: Plan, result: PromisedResult<A>) => ClientOperation,
  ): Promise<A | undefined> {
    const { connection } = this.retry;
    const tookMs = connection.nowMs() - this.#askedAtMs;
    for (const call of writers) {
      const neededMs = Math.min(tookMs, LAST_SHARE * call.retry.plan.timeoutMs);
      if (!call.isOver && call.retry.isOver(neededMs)) call.leave();
    }
    if (writers.some(({ isOver }) => isOver)) return undefined;
    this.#writers = writers;
    this.#askedAtMs = connection.nowMs();
    const result = new PromisedResult<A>();
    const request = make(this.retry.next(), result);
    for (const call of writers) call.write = request;
    connection.start(request);
    return result.promise;
  }

  /** The write has had no effect, because another client came first. */
  lost(): void {
    this.#writers = undefined;
    for (const call of this.#all) {
      call.write = undefined;
      call.retry.conflicts++;
    }
  }

  /** As {@link Group.lost}, with a pause. Does nothing if no write was sent. */
  async backOff(): Promise<void> {
    if (this.#writers === undefined) return;
    this.lost();
    await this.retry.backOff();
  }

  #failed(error: unknown): void {
    const concerned = this.#writers ?? this.calls;
    const { outcome } = error as Partial<KvError>;
    // Callers may ask for this outcome. A later request of the same writer would replace what the
    // key remembers of it (IN_TURN in core/paxos/dedup-table.ts).
    if (outcome === 'unknown') this.retry.connection.changeWriter();
    // A caller that has left may have stopped the write, by asking for its outcome.
    else if (concerned[0]?.write?.isPinned === true) return;
    // Such as a key that the role may not write. Each must find out whether that is its own.
    const mayBeOfOne =
      outcome === 'none' &&
      !isTransient(error) &&
      concerned.length > 1 &&
      concerned.some(({ names }) => names.length > 1);
    for (const call of concerned) {
      if (mayBeOfOne) call.isAlone = true;
      else if (call.isOver) continue;
      else call.fail(concerned.length > 1 && error instanceof KvError ? copyOf(error) : error);
    }
  }
}

/** Each caller gets an error with its own stack. */
function copyOf(error: KvError): KvError {
  return Object.assign(new KvError(error.code, error.message, { cause: error.cause }), error);
}
