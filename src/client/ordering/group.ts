import { AsyncResource } from 'node:async_hooks';
import { KvError } from '../../core/errors.js';
import { LONG_SILENCE_MS } from '../../core/load/tuning.js';
import { overloaded, type Waiter } from '../../core/load/wait-queue.js';
import { Permit } from '../../core/load/window.js';
import { hash32 } from '../../core/records/hash.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { isTransient } from '../pattern-context.js';
import type { ClientOperation } from '../requests/operation.js';
import { BASE_PROFILE, type Plan } from '../requests/request-options.js';
import { PromisedResult } from '../requests/requests.js';
import { abortWith, releaseFrom, type Abortable } from '../requests/signals.js';
import { LazyAbort, RetryContext } from './retry-context.js';
import { SWEEP_MS } from '../tuning.js';

const OVERLOAD_ADVICE =
  'Try again after a pause, raise timeoutMs, or spread the work over more keys. For atomic of several keys, see shareCommit.';

/** How calls whose tasks have the type `T` are carried out together. */
export interface BatchStrategy<T, R> {
  /** Whether a group needs a permit from the commit window of its connection. */
  readonly isCommit?: boolean;
  /**
   * Begins a group with `first`. The returned function is asked for each further task, and counts
   * the task in if it fits.
   */
  startBatch(first: T): (next: T) => boolean;
  /** Ends calls, or throws. Calls that it leaves open stay in their queues, for the next group. */
  run(group: Group<T, R>): Promise<void>;
}

/** One call of the user. It waits in the queues of its keys, and ends at its own deadline and by its own signal. */
export class Call<T = unknown, R = unknown> implements Abortable, Waiter {
  readonly result = new PromisedResult<R>();
  /** The caller's AsyncLocalStorage and active span. */
  readonly scope = new AsyncResource('QuorateCall');
  isOver = false;
  /** Whether the call needs a group of its own. */
  isAlone = false;
  /** How long users' functions may run in a group that this call leads: see {@link Group.lost}. */
  functionsMs = Infinity;
  readonly arrivedMs: number;
  readonly deadlineMs: number;
  group: Group<T, R> | undefined;
  /** The write that contains its change, unless that is known to have had no effect. */
  write: ClientOperation | undefined;
  readonly #cancelTimer: CancelTimer;

  constructor(
    readonly retry: RetryContext,
    readonly names: readonly string[],
    readonly strategy: BatchStrategy<T, R>,
    readonly task: T,
    private readonly onOver: () => void,
  ) {
    const { connection, signal, leftMs } = retry;
    this.arrivedMs = connection.nowMs();
    this.deadlineMs = retry.deadlineMs;
    this.#cancelTimer = connection.deadlines.after(leftMs, () => {
      // If the request of its group ends at about this time too, that has the better error.
      if (this.group?.retry.isOver(2 * SWEEP_MS) !== true) this.leave();
    });
    if (signal !== undefined) abortWith(signal, this);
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

  refuse(): void {
    const keys = this.names.map((name) => JSON.stringify(Buffer.from(name, 'latin1').toString()));
    const what = this.group
      ? 'transactions than the cluster'
      : `calls for ${keys.join(', ')} than one key`;
    const waitedMs = Math.round(this.retry.connection.nowMs() - this.arrivedMs);
    const message = `this connection keeps getting more ${what} can take; this one waited ${waitedMs} ms, and nothing was written`;
    this.fail(overloaded(message, OVERLOAD_ADVICE));
  }

  /** Stops waiting. A write that it shares goes on for the others. */
  leave(): void {
    const { write, group, retry } = this;
    if (write !== undefined && !write.isPinned) {
      write.isPinned = true;
      retry.connection.changeWriter();
    }
    this.fail(retry.failure(write && { version: write.version, requestId: write.requestId }));
    group?.stopIfUnwanted();
  }

  #end(): boolean {
    if (this.isOver) return false;
    this.isOver = true;
    this.#cancelTimer();
    const { signal } = this.retry;
    if (signal !== undefined) releaseFrom(signal, this);
    if (this.group !== undefined) this.group.open--;
    this.onOver();
    return true;
  }
}

/** Calls that are carried out together. Their requests may take as long as any of them waits. */
export class Group<T = unknown, R = unknown> {
  readonly retry: RetryContext;
  readonly first: Call<T, R>;
  /** How many of its calls have not ended. */
  open: number;
  readonly #all: readonly Call<T, R>[];
  readonly #cancelled = new LazyAbort();
  /** The last write. It is cancelled directly, so a group that only writes needs no signal. */
  #write: ClientOperation | undefined;
  /** The calls whose changes are being written; undefined while the group reads. */
  #writers: readonly Call<T, R>[] | undefined;
  #writtenAtMs = 0;
  #permit: Permit | undefined;
  #isStopped = false;

  constructor(calls: readonly Call<T, R>[]) {
    this.#all = calls;
    this.first = calls[0] as Call<T, R>;
    this.open = calls.length;
    let last = this.first.retry;
    for (const call of calls) {
      call.group = this;
      if (call.retry.deadlineMs > last.deadlineMs) last = call.retry;
    }
    const { connection, startedWallMs, conflicts } = this.first.retry;
    // No option of one call may change what the shared requests do. A zone only chooses the node.
    const plan: Plan = {
      ...BASE_PROFILE.write,
      level: 'LINEARIZABLE',
      zone: last.plan.zone,
      timeoutMs: last.plan.timeoutMs,
      onStuck: (hasNoQuorum) => {
        this.#release();
        if (hasNoQuorum) this.#dissolve();
      },
    };
    this.retry = new RetryContext(
      connection,
      plan,
      startedWallMs,
      last.deadlineMs,
      this.#cancelled,
    );
    this.retry.conflicts = conflicts;
  }

  /** The calls that have not ended, in the order in which they came. */
  get calls(): Call<T, R>[] {
    return this.#all.filter(({ isOver }) => !isOver);
  }

  cancel(cause: unknown): void {
    this.#write?.abort(cause);
    this.#cancelled.abort(cause);
  }

  /** Stops a read if all calls have ended, and a write if all its writers have. */
  stopIfUnwanted(): void {
    // From the end, because the oldest calls end first.
    if ((this.#writers ?? this.#all).findLast(({ isOver }) => !isOver) === undefined) this.#stop();
  }

  /** Ends the group without failing its calls. Those that are open stay in their queues. */
  #stop(): void {
    this.#isStopped = true;
    this.cancel(undefined);
  }

  /** Never rejects. */
  async run(): Promise<void> {
    const { first } = this;
    const work = () => first.scope.runInAsyncScope(() => first.strategy.run(this));
    try {
      const earlierWrites = this.#earlierWrites();
      if (earlierWrites !== undefined) await earlierWrites;
      await (first.strategy.isCommit === true ? this.#asCommit(work) : work());
    } catch (error) {
      if (!this.#isStopped) this.#failed(error);
    }
    for (const call of this.calls) {
      call.group = call.write = undefined;
      if (call.retry.isOver()) call.leave();
    }
  }

  /** Resolves when the open puts and deletes of its keys have ended. Undefined if there are none. */
  #earlierWrites(): Promise<void> | undefined {
    const { connection } = this.retry;
    const { order, backlog } = connection;
    if (order.isEmpty && backlog.isEmpty) return undefined;
    const ended = new AbortController();
    let open = 0;
    const follower = { onWritesEnded: () => void (--open === 0 && ended.abort(open)) };
    for (const name of new Set(this.#all.flatMap(({ names }) => names))) {
      const key = Buffer.from(name, 'latin1');
      backlog.startBefore(key);
      if (order.follow(key, hash32(key), follower) !== undefined) open++;
    }
    if (open === 0) return undefined;
    return connection
      .pause(this.retry.leftMs, this.#cancelled.signal, ended.signal)
      .then(() => void this.retry.nextTimeoutMs());
  }

  /**
   * Does `work` when the connection has room for another commit. The group waits in the position of
   * its oldest call, so that neither the wait for its keys nor a conflict sends it to the back.
   */
  async #asCommit(work: () => Promise<void>): Promise<void> {
    const { connection, deadlineMs } = this.retry;
    const permit = (this.#permit = new Permit(
      connection.nowMs(),
      deadlineMs,
      this.first.arrivedMs,
    ));
    connection.commits.enter(permit, permit.arrivedMs);
    if (permit.state === 'waiting')
      await connection.waitFor(permit, deadlineMs, this.#cancelled.signal);
    if (permit.state === 'outside') return this.calls.forEach((call) => call.refuse());
    const timers = [connection.timers.after(LONG_SILENCE_MS, () => this.#release())];
    if (this.#all.length > 1)
      timers.push(connection.timers.after(this.retry.leftMs / 2, () => this.#dissolve()));
    try {
      this.retry.nextTimeoutMs();
      await work();
    } finally {
      for (const cancel of timers) cancel();
      this.#release();
    }
  }

  #release(): void {
    const { connection } = this.retry;
    if (this.#permit !== undefined) connection.commits.leave(this.#permit, connection.nowMs());
  }

  /** A key that cannot be read must not hold up calls that do not name it. So each goes on alone. */
  #dissolve(): void {
    const { calls } = this;
    // The keys of calls that have ended are still being read.
    const names = new Set(this.#all.flatMap((call) => call.names));
    if (this.#writers !== undefined || calls.every((call) => call.names.length === names.size))
      return;
    for (const call of calls) call.isAlone = true;
    this.#stop();
  }

  /**
   * Sends one write with the changes of `writers`. If one of them has ended, its change must not be
   * written: then nothing is sent, and the result is undefined.
   */
  async write<A>(
    writers: readonly Call<T, R>[],
    make: (plan: Plan, result: PromisedResult<A>) => ClientOperation,
  ): Promise<A | undefined> {
    const { connection, plan } = this.retry;
    for (const call of writers) if (!call.isOver && call.retry.isOver()) call.leave();
    if (writers.some(({ isOver }) => isOver)) return undefined;
    this.#writers = writers;
    this.#writtenAtMs = connection.nowMs();
    const result = new PromisedResult<A>();
    const timeoutMs = this.retry.nextTimeoutMs();
    const own = { ...plan, timeoutMs, wholeTimeoutMs: plan.timeoutMs, hasHadItsTurn: true };
    this.#write = make(own, result);
    for (const call of writers) call.write = this.#write;
    connection.start(this.#write);
    return result.promise;
  }

  /**
   * The write has had no effect, because another client came first. The longer functions run, the
   * likelier that is. So from now on they add at most half of the time that the write took.
   */
  lost(): void {
    const functionsMs = (this.retry.connection.nowMs() - this.#writtenAtMs) / 2;
    this.#writers = undefined;
    for (const call of this.#all) {
      call.write = undefined;
      call.retry.conflicts++;
      call.functionsMs = functionsMs;
    }
  }

  /** As {@link Group.lost}, with a pause. Does nothing if no write was sent. */
  async backOff(): Promise<void> {
    if (this.#writers === undefined) return;
    this.lost();
    this.#release();
    await this.retry.backOff();
  }

  /** Keeps the queues busy for this time, but lets other groups commit. */
  async pause(delayMs: number): Promise<void> {
    const { connection, leftMs, signal } = this.retry;
    this.#release();
    await connection.pause(Math.min(delayMs, leftMs), signal);
  }

  #failed(error: unknown): void {
    const concerned = this.#writers ?? this.calls;
    const { outcome } = error as Partial<KvError>;
    // Callers may ask for this outcome. A later request of the same writer would replace what the
    // key remembers of it (SERIAL in core/paxos/dedup-table.ts).
    if (outcome === 'unknown') this.retry.connection.changeWriter();
    // A caller that has left may have stopped the write, by asking for its outcome.
    else if (concerned[0]?.write?.isPinned === true) return;
    // One call may have caused this error, as by a key that the role may not write. Each is retried
    // alone, so that only that one fails.
    const mayBeOfOne =
      outcome === 'none' &&
      !isTransient(error) &&
      concerned.length > 1 &&
      this.first.strategy.isCommit === true;
    for (const call of concerned) {
      if (mayBeOfOne) call.isAlone = true;
      else if (call.isOver) continue;
      else call.fail(concerned.length > 1 && error instanceof KvError ? copyOf(error) : error);
    }
  }
}

/** So that each caller gets an error with its own stack. */
function copyOf(error: KvError): KvError {
  return Object.assign(new KvError(error.code, error.message, { cause: error.cause }), error);
}
