// Per-key FIFO queues for a connection's read-modify-write calls (`atomic`, counters and
// transactions). If they ran concurrently, calls on the same key would only make each other fail.
// So they take turns, and adjacent compatible calls are executed together as a `CallGroup`.
//
// A queue is identified by a *name*, which is usually a key's bytes as a Latin-1 string.

import { WaitQueue } from '../../../core/load/wait-queue.js';
import { type Connection, perConnection } from '../../connection/connection.js';
import { rejectAfterTurn } from '../../requests/admission.js';
import { BlockedCalls } from './blocked-calls.js';
import {
  QueuedCall,
  CallGroup,
  createRejection,
  rejectIfCommitsFull,
  type GroupStrategy,
} from './call-group.js';
import type { RetryContext } from './retry-context.js';

const getKeyQueues = perConnection((connection) => new KeyQueues(connection));

/** The calls of a new group, and the queues that the group occupies while it runs. */
type TakenGroup = { readonly calls: readonly QueuedCall[]; readonly queues: readonly Queue[] };

/**
 * Executes `task` once this connection's earlier calls for any of `names` have ended. Adjacent
 * calls with the same `strategy` run as one group. `retry` holds the call's deadline and signal.
 */
export function enqueue<T, R>(
  retry: RetryContext,
  names: readonly string[],
  strategy: GroupStrategy<T, R>,
  task: T,
): Promise<R> {
  const { connection } = retry;
  if (retry.mustStop()) return Promise.reject(retry.buildError());
  const queues = getKeyQueues(connection);
  const { timeoutMs } = retry.plan;
  // Under overload, reject the call now: if too many commits are waiting, or one of its queues is
  // full.
  const rejection = strategy.isCommit ? rejectIfCommitsFull(connection, retry.plan) : undefined;
  if (rejection !== undefined) return rejection;
  const fullName = names.find((name) => queues.rejects(name, timeoutMs));
  if (fullName !== undefined)
    return rejectAfterTurn(connection, createRejection([fullName], /* waitedMs */ 0));
  return queues.add(retry, [...new Set(names)], strategy, task);
}

/** Whether calls of this connection are using, or waiting for, any of the names. */
export function isQueued(connection: Connection, names: readonly string[]): boolean {
  const queues = getKeyQueues(connection);
  return names.some((name) => queues.has(name));
}

/**
 * Suspends a transaction whose callback is slow. The call keeps its place, but joins no group until
 * `ended` resolves, which must happen by the call's deadline. Meanwhile, later calls may pass it,
 * unless they conflict with it.
 */
export function suspend(call: QueuedCall, ended: Promise<void>): void {
  void getKeyQueues(call.retry.connection).suspend(call, ended);
}

/** A strategy that never groups calls, and whose task is simply a function to run. */
const UNGROUPED: GroupStrategy<() => Promise<unknown>, unknown> = {
  createJoinPredicate: () => () => false,
  run: async ({ first }) => first.done(await first.task()),
};

/**
 * Runs `work` while no other call uses the names. `work` itself must stop when `retry` times out or
 * is canceled.
 */
export function runExclusively<R>(
  retry: RetryContext,
  names: readonly string[],
  work: () => Promise<R>,
): Promise<R> {
  return names.length === 0 ? work() : (enqueue(retry, names, UNGROUPED, work) as Promise<R>);
}

/**
 * The queues of one connection. Each queue runs one group at a time. A call enters the queues of
 * all its names at once, so calls cannot deadlock.
 *
 * For example, if the queue of `x` holds the calls A, B, C and that of `y` holds D, C, then A and B
 * run as one group if their strategy allows it. C does not join them, because D is ahead of it in
 * `y`.
 *
 * Groups start only in `#beginGroups`, at the end of an event loop turn. Whatever may let a call
 * run (an arrival, or the end of a call, a group or a suspension) adds its queues to
 * `#queuesToCheck`.
 *
 * The order has one exception. A transaction whose callback is slow is *suspended*. That call, and
 * the calls that conflict with it directly or indirectly, are *blocked*: they keep their places,
 * but new groups skip them.
 */
class KeyQueues {
  readonly #queues = new Map<string, Queue>();
  /** Queues whose first call may now be ready to run. */
  readonly #queuesToCheck = new Set<Queue>();
  /** Numbers the calls in arrival order. */
  #callCount = 0;
  /** The transactions whose slow callbacks are still running. See {@link suspend}. */
  readonly #suspended = new Set<QueuedCall>();
  /** Caches the suspended calls and the calls that wait for them. Undefined if it is outdated. */
  #blocked: BlockedCalls | undefined;

  constructor(private readonly connection: Connection) {}

  has(name: string): boolean {
    // An empty queue is deleted only at the end of the event loop turn.
    return (this.#queues.get(name)?.size ?? 0) > 0;
  }

  /** Whether the queue is too overloaded to accept a call with this timeout. */
  rejects(name: string, timeoutMs: number): boolean {
    return this.#queues.get(name)?.rejects(timeoutMs) === true;
  }

  add<T, R>(
    retry: RetryContext,
    names: string[],
    strategy: GroupStrategy<T, R>,
    task: T,
  ): Promise<R> {
    const { connection } = this;
    const queues = names.map(
      (name) => this.#queues.get(name) ?? new Queue(name, connection.nowMs()),
    );
    const call: QueuedCall<T, R> = new QueuedCall(retry, names, strategy, task, () => {
      // This runs when the call ends. A queue detects overload by comparing the calls that arrive
      // with those that are served. A call was served if it had started (it is in a group, or is or
      // was suspended) and has ended before its deadline.
      const wasServed =
        (call.group !== undefined || call.suspension !== 'none') && retry.remainingMs > 0;
      if (this.#blocked?.calls.has(call as QueuedCall)) this.#invalidateBlocked();
      for (const queue of queues) {
        queue.delete(call as QueuedCall);
        // A queue grows behind a suspended call, although there is no overload. So overload
        // detection pauses while the first call is suspended.
        if (queue.first?.suspension !== 'suspended') queue.countEnd(wasServed, connection.nowMs());
        this.#scheduleCheck(queue);
      }
    });
    for (const queue of queues) {
      this.#queues.set(queue.name, queue);
      queue.add(call as QueuedCall);
      this.#scheduleCheck(queue);
    }
    call.sequence = this.#callCount++;
    this.#blocked?.onArrival(call as QueuedCall);
    return call.result.promise;
  }

  async suspend(call: QueuedCall, ended: Promise<void>): Promise<void> {
    call.suspension = 'suspended';
    this.#suspended.add(call);
    this.#invalidateBlocked();
    await ended;
    call.suspension = 'resumed';
    this.#suspended.delete(call);
    this.#invalidateBlocked();
    for (const queue of this.#queuesOf([call])) this.#scheduleCheck(queue);
    if (!call.hasEnded && call.retry.mustStop()) call.stopWaiting();
  }

  /** Discards `#blocked`, and rechecks the queues of its calls, which may now be able to run. */
  #invalidateBlocked(): void {
    for (const queue of this.#queuesOf(this.#blocked?.calls ?? [])) this.#scheduleCheck(queue);
    this.#blocked = undefined;
  }

  /** Returns all calls in arrival order. */
  #listCalls(): QueuedCall[] {
    const calls = new Set([...this.#queues.values()].flatMap((queue) => [...queue.values()]));
    return [...calls].toSorted((a, b) => a.sequence - b.sequence);
  }

  #queuesOf(calls: Iterable<QueuedCall>): Queue[] {
    return [...calls].flatMap(({ queueNames }) =>
      queueNames.flatMap((name) => this.#queues.get(name) ?? []),
    );
  }

  /**
   * Schedules a check of the queue for the end of this event loop turn, so that all calls made in
   * the turn can join one group.
   */
  #scheduleCheck(queue: Queue): void {
    if (queue.isRunningGroup) return;
    if (this.#queuesToCheck.size === 0) this.connection.timers.turn(() => this.#beginGroups());
    this.#queuesToCheck.add(queue);
  }

  /** Starts a group in each of `#queuesToCheck` that has a call ready to run. */
  #beginGroups(): void {
    // In an overloaded queue, reject the calls that have waited too long. A rejected call also
    // leaves its other queues, which adds those queues to `#queuesToCheck` and so to this loop. A
    // call that is or was suspended has begun its work, and is not rejected.
    for (const queue of this.#queuesToCheck)
      if (!queue.isRunningGroup && queue.first?.suspension === 'none')
        queue.shedOldCalls(this.connection.nowMs());
    // Find the calls that must wait for suspended calls. The new groups skip them.
    if (this.#suspended.size > 0 && this.#blocked === undefined) {
      this.#blocked = new BlockedCalls(this.#suspended, this.#listCalls());
      for (const queue of this.#queuesOf(this.#blocked.calls)) this.#queuesToCheck.add(queue);
    }
    const changed = [...this.#queuesToCheck];
    this.#queuesToCheck.clear();
    const groups: TakenGroup[] = [];
    for (const queue of changed) {
      if (queue.isRunningGroup) continue;
      if (queue.size === 0) this.#queues.delete(queue.name);
      else groups.push(this.#takeGroup(queue));
    }
    for (const group of groups) if (group.calls.length > 0) void this.#run(group);
  }

  /**
   * Collects the next group, beginning with the first call of `startQueue`, and marks the group's
   * queues as running. A call joins if it is next in all its queues and is compatible with the
   * calls before it. The group is empty if the first call must still wait in another queue.
   */
  #takeGroup(startQueue: Queue): TakenGroup {
    const calls: QueuedCall[] = [];
    const cursors = new Map<Queue, Cursor>([[startQueue, new Cursor(startQueue, this.#blocked)]]);
    // Undefined until the group has its first call.
    let canJoin: ((call: QueuedCall) => boolean) | undefined;
    // A call that joins adds its other queues to the Map, and so to this loop.
    for (const cursor of cursors.values()) {
      for (let call = cursor.call; call !== undefined; call = cursor.call) {
        const callCursors = call.queueNames.map((name) => {
          const queue = this.#queues.get(name) as Queue;
          return cursors.get(queue) ?? new Cursor(queue, this.#blocked);
        });
        const mustWait = callCursors.some(
          (other) => other.queue.isRunningGroup || other.call !== call,
        );
        if (mustWait) break;
        if (canJoin === undefined) canJoin = createCallJoinPredicate(call);
        else if (!canJoin(call)) break;
        calls.push(call);
        for (const other of callCursors) cursors.set(other.queue, other.next());
      }
    }
    const queues = calls.length > 0 ? [...cursors.keys()] : [];
    for (const queue of queues) queue.isRunningGroup = true;
    return { calls, queues };
  }

  async #run({ calls, queues }: TakenGroup): Promise<void> {
    await new CallGroup(calls).run();
    for (const queue of queues) {
      queue.isRunningGroup = false;
      this.#scheduleCheck(queue);
    }
  }
}

/** Returns the test of whether a later call may join the group that begins with `first`. */
function createCallJoinPredicate(first: QueuedCall): (next: QueuedCall) => boolean {
  const canJoin = first.strategy.createJoinPredicate(first.task);
  return ({ strategy, task, mustRunAlone }) =>
    strategy === first.strategy && !mustRunAlone && !first.mustRunAlone && canJoin(task);
}

/**
 * A position in a queue while a group is collected. `call` is the queue's first call that is
 * neither blocked nor already in the group.
 */
class Cursor {
  call: QueuedCall | undefined;
  /** The calls after `call`. */
  readonly #rest: Iterator<QueuedCall, undefined>;

  constructor(
    readonly queue: Queue,
    private readonly blocked: BlockedCalls | undefined,
  ) {
    this.#rest = queue.values();
    this.next();
  }

  next(): this {
    do this.call = this.#rest.next().value;
    while (this.call !== undefined && this.blocked?.calls.has(this.call));
    return this;
  }
}

/** The calls for one name, both running and waiting. `WaitQueue` adds the overload detection. */
class Queue extends WaitQueue<QueuedCall> {
  isRunningGroup = false;

  constructor(
    readonly name: string,
    nowMs: number,
  ) {
    super(nowMs);
  }
}
