// Write coalescing. Calls such as `atomic` and transactions wait in per-key queues (key-queues.ts),
// and adjacent compatible calls are executed as a group that shares its reads and one write.
//
// - A `QueuedCall` is one call of the application. It stays in its queues until `done` or `fail`
//   ends it, so a call that one group leaves unfinished is retried by the next group.
// - A `CallGroup` is one attempt to execute adjacent calls together.
// - A `GroupStrategy` has the rules for one kind of call, such as transactions.
//
// A group of transactions also needs a permit from the *commit window*, which limits the commits
// that the connection has in flight.

import { AsyncResource } from 'node:async_hooks';
import { KvError } from '../../../core/errors.js';
import { LONG_SILENCE_MS } from '../../../core/load/tuning.js';
import { createOverloadedError, type Waiter } from '../../../core/load/wait-queue.js';
import { Permit } from '../../../core/load/window.js';
import { hash32 } from '../../../core/records/hash.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { isTransient } from '../../api/failures.js';
import type { Connection } from '../../connection/connection.js';
import { rejectAfterTurn } from '../../requests/admission.js';
import type { ClientOperation } from '../../requests/operation.js';
import { BASE_PROFILE, type RequestPlan } from '../../requests/request-plan.js';
import { getRequestState } from '../../requests/request-state.js';
import { PromisedResult } from '../../requests/requests.js';
import { linkToSignal, unlinkFromSignal, type Abortable } from '../../../core/signals.js';
import { LazyAbort, RetryContext } from './retry-context.js';
import { REQUEST_TICK_MS } from '../../connection/tuning.js';

const OVERLOAD_ADVICE =
  'Try again after a pause, raise timeoutMs, or spread the work over more keys. For kv.atomic on several keys, see shareCommit.';

/**
 * Returns a promise that rejects with OVERLOADED if the commit window accepts no new calls, and
 * otherwise undefined. `expectedCount` commits were accepted earlier, and have yet to reach the
 * window. A commit that ends a lease needs no permit.
 */
export function rejectIfCommitsFull(
  connection: Connection,
  { timeoutMs, keepsLease }: Pick<RequestPlan, 'timeoutMs' | 'keepsLease'>,
  expectedCount = 0,
): Promise<never> | undefined {
  if (keepsLease || !getRequestState(connection).commits.rejects(timeoutMs, expectedCount))
    return undefined;
  return rejectAfterTurn(connection, createRejection(/* keyNames */ [], /* waitedMs */ 0));
}

/**
 * Creates the OVERLOADED error for a call that the queues of `keyNames` have rejected. Empty
 * `keyNames` mean that the commit window has rejected the call.
 */
export function createRejection(keyNames: readonly string[], waitedMs: number): KvError {
  const resource =
    keyNames.length === 0
      ? 'transactions than the cluster'
      : `calls for ${formatNames(keyNames)} than one key`;
  const message = `this connection is being given more ${resource} can handle; this call waited ${waitedMs} ms, and nothing was written`;
  return createOverloadedError(message, OVERLOAD_ADVICE);
}

function formatNames(names: readonly string[]): string {
  return names.map((name) => JSON.stringify(Buffer.from(name, 'latin1').toString())).join(', ');
}

/**
 * Defines which calls can be grouped, and how to execute a group. `T` is the task that describes a
 * call's work, and `R` is its result.
 */
export interface GroupStrategy<T, R> {
  /** Whether a group is a transaction commit, which needs a permit from the commit window. */
  readonly isCommit?: boolean;
  /** Whether a task reads the key `name` without writing it. By default, it writes every key. */
  onlyReads?(task: T, name: string): boolean;
  /**
   * Returns the predicate that decides which calls join the group that begins with `first`. The
   * predicate is called with each following task in turn. It may keep totals, such as the number of
   * keys so far.
   */
  createJoinPredicate(first: T): (next: T) => boolean;
  /**
   * Executes a group and completes its calls, or throws. Calls that it does not complete stay in
   * their queues and are retried in the next group.
   */
  run(group: CallGroup<T, R>): Promise<void>;
}

/**
 * One application call. The call waits in each of the queues `queueNames` (usually keys, as Latin-1
 * strings), and has its own deadline and abort signal even while it is in a group.
 */
export class QueuedCall<T = unknown, R = unknown> implements Abortable, Waiter {
  readonly result = new PromisedResult<R>();
  /** The caller's AsyncLocalStorage and active span. */
  readonly scope = new AsyncResource('QuorateCall');
  /** The call's position in the connection's arrival order. */
  sequence = 0;
  hasEnded = false;
  /**
   * A transaction whose callback is too slow for its group is *suspended*: the call keeps its place
   * in its queues, but joins no group until the callback has ended. It is then `resumed`.
   */
  suspension: 'none' | 'suspended' | 'resumed' = 'none';
  /** Whether the call must run in a group by itself. */
  mustRunAlone = false;
  /**
   * How long application callbacks may run in a group that starts with this call. It shrinks after
   * a conflict; see {@link CallGroup.recordConflict}.
   */
  maxCallbackMs = Infinity;
  readonly arrivedMs: number;
  readonly deadlineMs: number;
  /** The group that is executing the call. Undefined while the call waits in its queues. */
  group: CallGroup<T, R> | undefined;
  /**
   * The write request that contains this call's change. Undefined if no write has been sent, or if
   * the write is known to have had no effect.
   */
  write: ClientOperation | undefined;
  readonly #cancelTimer: CancelTimer;

  constructor(
    /** The call's deadline, signal, options and count of conflicts. */
    readonly retry: RetryContext,
    readonly queueNames: readonly string[],
    readonly strategy: GroupStrategy<T, R>,
    readonly task: T,
    private readonly onEnded: () => void,
  ) {
    const { connection, signal, remainingMs } = retry;
    this.arrivedMs = connection.nowMs();
    this.deadlineMs = retry.deadlineMs;
    this.#cancelTimer = connection.deadlines.after(remainingMs, () => {
      // A suspended call's callback times out by itself.
      if (this.suspension === 'suspended') return;
      // If the group's request will time out within two timer ticks too, wait for the error of that
      // request, which is more informative.
      if (this.group?.retry.mustStop(2 * REQUEST_TICK_MS) !== true) this.stopWaiting();
    });
    if (signal !== undefined) linkToSignal(signal, this);
  }

  get callTimeoutMs(): number {
    return this.retry.plan.timeoutMs;
  }

  onlyReads(name: string): boolean {
    return this.strategy.onlyReads?.(this.task, name) ?? false;
  }

  /**
   * Cancels the call. If no other call of its group is unfinished, cancels the group's request
   * instead, whose error reports the outcome more precisely.
   */
  abort(cause: unknown): void {
    if (this.group?.unfinishedCallCount === 1) this.group.cancel(cause);
    else this.stopWaiting();
  }

  /** Resolves the caller's promise, and removes the call from its queues. */
  done(result: R): void {
    if (this.#end()) this.result.onSuccess(/* index */ 0, result);
  }

  /** Rejects the caller's promise, and removes the call from its queues. */
  fail(error: unknown): void {
    // Only a KvError gets the caller's stack. A callback may throw anything, even null.
    const isAsync = error instanceof KvError;
    if (this.#end()) this.result.onFailure(/* index */ 0, error as KvError, isAsync);
  }

  formatKeys(): string {
    return formatNames(this.queueNames);
  }

  /** Rejects the call with OVERLOADED. Called when a queue sheds load. */
  refuse(): void {
    const waitedMs = Math.round(this.retry.connection.nowMs() - this.arrivedMs);
    // A call that is in a group has passed its key queues, so the commit window has rejected it.
    this.fail(createRejection(this.group ? [] : this.queueNames, waitedMs));
  }

  /** Fails the call with TIMED_OUT or CANCELLED. A shared write continues for the other calls. */
  stopWaiting(): void {
    const { write, group, retry } = this;
    // The error gives the caller the write's request id, with which it may query the outcome later.
    // Two things keep that query working:
    // - The id contains the write's version, so the version is *pinned*: retries must keep it.
    // - A key remembers only the last serial request of each writer id, so the connection switches
    //   to a new writer id.
    if (write !== undefined && !write.isVersionPinned) {
      write.isVersionPinned = true;
      retry.connection.changeWriter();
    }
    this.fail(retry.buildError(write && { version: write.version, requestId: write.requestId }));
    group?.stopIfUnwanted();
  }

  /** Marks the call as ended. Returns false if it had already ended. */
  #end(): boolean {
    if (this.hasEnded) return false;
    this.hasEnded = true;
    this.#cancelTimer();
    const { signal } = this.retry;
    if (signal !== undefined) unlinkFromSignal(signal, this);
    if (this.group !== undefined) this.group.unfinishedCallCount--;
    this.onEnded();
    return true;
  }
}

/**
 * Calls that are executed together. The shared requests use the latest of the calls' deadlines.
 *
 * `run` waits for the connection's earlier writes of the keys, takes a commit permit if it needs
 * one, and then calls the strategy. The group is in one of two phases:
 *
 * - It is *reading* while `#writers` is undefined. Its requests serve all calls, so an error
 *   affects all of them. The group may also split up, so that each call retries alone.
 * - It is *writing* from `writeUnlessAbandoned` on. The request serves only `#writers`, so only
 *   they are affected by an error. `recordConflict` returns the group to reading.
 *
 * In both phases, the group stops once all calls that its request serves have ended. Calls that are
 * unfinished when `run` ends stay in their queues for the next group.
 */
export class CallGroup<T = unknown, R = unknown> {
  readonly retry: RetryContext;
  readonly first: QueuedCall<T, R>;
  unfinishedCallCount: number;
  readonly #allCalls: readonly QueuedCall<T, R>[];
  readonly #cancelled = new LazyAbort();
  /**
   * The latest write request. `cancel` aborts the request directly, which saves a group that only
   * writes the cost of an AbortSignal.
   */
  #write: ClientOperation | undefined;
  /** The calls whose changes are being written; undefined while the group reads. */
  #writers: readonly QueuedCall<T, R>[] | undefined;
  /** When the latest write was sent. */
  #writtenAtMs = 0;
  /** The group's permit from the commit window. Only commits need one. */
  #permit: Permit | undefined;
  /** Set by `#stop`. The error of the canceled request is then not passed to the calls. */
  #isStopped = false;

  constructor(calls: readonly QueuedCall<T, R>[]) {
    this.#allCalls = calls;
    this.first = calls[0] as QueuedCall<T, R>;
    this.unfinishedCallCount = calls.length;
    let latestRetry = this.first.retry;
    for (const call of calls) {
      call.group = this;
      if (call.retry.deadlineMs > latestRetry.deadlineMs) latestRetry = call.retry;
    }
    const { connection, startedWallMs, conflicts } = this.first.retry;
    // Start from the default options, so that one call's options cannot affect the other calls.
    // Taking a call's zone is harmless, because the zone only affects which node is chosen.
    const plan: RequestPlan = {
      ...BASE_PROFILE.write,
      level: 'LINEARIZABLE',
      zone: latestRetry.plan.zone,
      traceparent: this.first.retry.plan.traceparent,
      isIndependent: this.first.retry.plan.isIndependent,
      keepsLease: this.first.retry.plan.keepsLease,
      timeoutMs: latestRetry.plan.timeoutMs,
      // A group that cannot reach its replicas must not hold up the commits of other keys.
      onWaitingForReplicas: (hasNoQuorum) => {
        for (const call of this.#allCalls) call.retry.plan.onWaitingForReplicas?.(hasNoQuorum);
        this.#releasePermit();
        if (hasNoQuorum) this.#splitIfReading();
      },
    };
    this.retry = new RetryContext(
      connection,
      plan,
      startedWallMs,
      latestRetry.deadlineMs,
      this.#cancelled,
    );
    this.retry.conflicts = conflicts;
  }

  /** The calls that have not ended, in arrival order. */
  get calls(): QueuedCall<T, R>[] {
    return this.#allCalls.filter(({ hasEnded }) => !hasEnded);
  }

  cancel(cause: unknown): void {
    this.#write?.abort(cause);
    this.#cancelled.abort(cause);
  }

  /**
   * Stops the group if no caller is waiting for its request. A read serves all calls of the group,
   * and a write serves only the calls whose changes it contains.
   */
  stopIfUnwanted(): void {
    const interestedCalls = this.#writers ?? this.#allCalls;
    // Search from the end, because the oldest calls end first.
    if (interestedCalls.findLast(({ hasEnded }) => !hasEnded) === undefined) this.#stop();
  }

  /** Ends the group without failing its calls. Unfinished calls stay in their queues. */
  #stop(): void {
    this.#isStopped = true;
    this.cancel(undefined);
  }

  /** Executes the group with its strategy. Never rejects: errors are passed to the calls. */
  async run(): Promise<void> {
    const { first } = this;
    const work = () => first.scope.runInAsyncScope(() => first.strategy.run(this));
    try {
      const earlierWrites = this.#waitForEarlierWrites();
      if (earlierWrites !== undefined) await earlierWrites;
      const needsPermit = first.strategy.isCommit === true && !first.retry.plan.keepsLease;
      await (needsPermit ? this.#runWithCommitPermit(work) : work());
    } catch (error) {
      if (!this.#isStopped) this.#handleFailure(error);
    }
    // The remaining calls return to their queues, unless they have timed out or been canceled.
    for (const call of this.calls) {
      call.group = call.write = undefined;
      if (call.retry.mustStop()) call.stopWaiting();
    }
  }

  /**
   * Returns a promise that resolves when the connection's earlier puts and deletes of the group's
   * keys have ended, or undefined if there are none.
   */
  #waitForEarlierWrites(): Promise<void> | undefined {
    const { connection, plan } = this.retry;
    const { order, backlog } = getRequestState(connection);
    // `order` has the unfinished writes, and `backlog` the batch items that have not started.
    // `isIndependent` means that calls come from separate callers, and so need no order.
    if (plan.isIndependent || (order.isEmpty && backlog.isEmpty)) return undefined;
    // Aborting `allWritesEnded` cuts the pause below short.
    const allWritesEnded = new AbortController();
    let blockedKeyCount = 0;
    const follower = {
      onWritesEnded: () => {
        blockedKeyCount--;
        // The reason is unused. Passing one saves creating an AbortError.
        if (blockedKeyCount === 0) allWritesEnded.abort(blockedKeyCount);
      },
    };
    for (const name of new Set(this.#allCalls.flatMap(({ queueNames }) => queueNames))) {
      const key = Buffer.from(name, 'latin1');
      // Batch items for this key were called earlier, so start them first.
      backlog.startBefore(key);
      // `follow` returns undefined, and ignores the follower, if the key has no unfinished write.
      if (order.follow(key, hash32(key), follower) !== undefined) blockedKeyCount++;
    }
    if (blockedKeyCount === 0) return undefined;
    return connection
      .pause(this.retry.remainingMs, this.#cancelled.signal, allWritesEnded.signal)
      .then(() => this.#throwIfMustStop());
  }

  /** Throws if the group has timed out or been canceled, or if the connection is closed. */
  #throwIfMustStop(): void {
    // Computing the next timeout makes those checks.
    this.retry.nextTimeoutMs();
  }

  /**
   * Runs `work` with a permit from the commit window. The group's priority is the arrival time of
   * its oldest call, so neither waiting for its keys nor a conflict sends it to the back of the
   * queue.
   */
  async #runWithCommitPermit(work: () => Promise<void>): Promise<void> {
    const { connection, deadlineMs } = this.retry;
    const permit = (this.#permit = new Permit(
      connection.nowMs(),
      deadlineMs,
      /* startedMs */ this.first.arrivedMs,
      this.retry.plan.timeoutMs,
    ));
    getRequestState(connection).commits.enter(permit, permit.arrivedMs);
    if (permit.state === 'waiting')
      await connection.waitForPermit(permit, deadlineMs, this.#cancelled.signal);
    // A permit that is neither waiting nor running was shed because of overload.
    if (permit.state === 'outside') return this.calls.forEach((call) => call.refuse());
    // A slow commit frees its permit early, so that it does not hold up commits of other keys.
    const timers = [connection.timers.after(LONG_SILENCE_MS, () => this.#releasePermit())];
    // If the group is still reading after half of its time, let its calls retry separately.
    if (this.#allCalls.length > 1)
      timers.push(
        connection.timers.after(this.retry.remainingMs / 2, () => this.#splitIfReading()),
      );
    try {
      this.#throwIfMustStop();
      await work();
    } finally {
      for (const cancel of timers) cancel();
      this.#releasePermit();
    }
  }

  #releasePermit(): void {
    const { connection } = this.retry;
    if (this.#permit !== undefined)
      getRequestState(connection).commits.leave(this.#permit, connection.nowMs());
  }

  /**
   * One unavailable key blocks the reads of the whole group, including the calls that do not use
   * that key. So this stops a group that has not written yet, and lets each call retry alone.
   * Splitting does not help, and is skipped, if every call uses every key.
   */
  #splitIfReading(): void {
    const { calls } = this;
    // Include the calls that have ended, because their keys are still being read.
    const names = new Set(this.#allCalls.flatMap((call) => call.queueNames));
    if (this.#writers !== undefined) return;
    if (calls.every((call) => call.queueNames.length === names.size)) return;
    for (const call of calls) call.mustRunAlone = true;
    this.#stop();
  }

  /**
   * Sends one write that contains the changes of `writers`, and returns its result. `latestWallMs`
   * is for a write that relies on a read which is valid only until that time.
   *
   * Returns undefined, having written nothing, in two cases. The strategy should then leave the
   * calls unfinished, so that they are retried.
   *
   * - One of the writers has timed out or been canceled, so its change must not be written.
   * - The write has failed without effect, and `latestWallMs` has passed.
   */
  async writeUnlessAbandoned<A>(
    writers: readonly QueuedCall<T, R>[],
    createRequest: (plan: RequestPlan, result: PromisedResult<A>) => ClientOperation,
    latestWallMs?: number,
  ): Promise<A | undefined> {
    const { connection, plan } = this.retry;
    for (const call of writers) if (!call.hasEnded && call.retry.mustStop()) call.stopWaiting();
    if (writers.some(({ hasEnded }) => hasEnded)) return undefined;
    this.#writers = writers;
    this.#writtenAtMs = connection.nowMs();
    const result = new PromisedResult<A>();
    const timeoutMs = this.retry.nextTimeoutMs();
    const callTimeoutMs = plan.timeoutMs;
    const writePlan = { ...plan, timeoutMs, callTimeoutMs, skipsKeyOrder: true, latestWallMs };
    // A call may have a limit of its own, after which it times out.
    for (const { retry } of writers) {
      const limitMs = retry.plan.latestWallMs ?? Infinity;
      if (limitMs < (writePlan.latestWallMs ?? Infinity)) writePlan.latestWallMs = limitMs;
    }
    this.#write = createRequest(writePlan, result);
    for (const call of writers) call.write = this.#write;
    this.#write.submit();
    if (latestWallMs === undefined) return result.promise;
    return result.promise.catch((error: KvError) => {
      if (error.outcome !== 'none' || connection.wallMs() <= latestWallMs) throw error;
      return undefined;
    });
  }

  /**
   * Records that the write had no effect because another client changed a key first. Slow callbacks
   * make a conflict more likely, so the next attempt limits the callbacks to half the time that
   * this write took.
   */
  recordConflict(): void {
    const maxCallbackMs = (this.retry.connection.nowMs() - this.#writtenAtMs) / 2;
    this.#writers = undefined;
    for (const call of this.#allCalls) {
      call.write = undefined;
      call.retry.conflicts++;
      call.maxCallbackMs = maxCallbackMs;
    }
  }

  /** Records a conflict and then pauses. Does nothing if no write was sent. */
  async backOff(): Promise<void> {
    if (this.#writers === undefined) return;
    this.recordConflict();
    this.#releasePermit();
    await this.retry.backOff();
  }

  /** Pauses while still blocking the group's key queues, but frees its commit permit for others. */
  async pause(delayMs: number): Promise<void> {
    const { connection, remainingMs, signal } = this.retry;
    this.#releasePermit();
    await connection.pause(Math.min(delayMs, remainingMs), signal);
  }

  /** Fails the calls that an error affects, or leaves them queued for a retry. */
  #handleFailure(error: unknown): void {
    const affected = this.#writers ?? this.calls;
    const { outcome } = error as Partial<KvError>;
    // `outcome` is 'none' if the request had no effect, and 'unknown' if it may have had one. The
    // callers may query an unknown outcome, which needs a new writer id as in `stopWaiting`.
    if (outcome === 'unknown') {
      this.retry.connection.changeWriter();
    } else if (affected[0]?.write?.isVersionPinned === true) {
      // The version is pinned, so one caller has stopped waiting, and may have queried the write's
      // outcome. A query makes a pending write fail, which is no fault of the other calls. Leave
      // them queued for a retry.
      return;
    }
    // A single call may have caused this error, for example with a key that it may not write. Retry
    // each call by itself, so that only the faulty call fails.
    const retryIndividually =
      outcome === 'none' &&
      !isTransient(error) &&
      affected.length > 1 &&
      this.first.strategy.isCommit === true;
    for (const call of affected) {
      if (retryIndividually) call.mustRunAlone = true;
      else if (call.hasEnded) continue;
      else call.fail(affected.length > 1 && error instanceof KvError ? copyError(error) : error);
    }
  }
}

/** Copies an error, so that each caller gets one with its own stack trace. */
function copyError(error: KvError): KvError {
  return Object.assign(new KvError(error.code, error.message, { cause: error.cause }), error);
}
