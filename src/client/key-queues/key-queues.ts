import { WaitQueue } from '../../core/load/wait-queue.js';
import type { Connection } from '../connection.js';
import { Call, Group, type BatchStrategy } from './group.js';
import type { RetryContext } from './retry-context.js';

const byConnection = new WeakMap<Connection, KeyQueues>();

/**
 * Carries out `task` when no other call of the connection uses one of the names, together with the
 * calls of the same strategy that wait right behind it. A name is usually a key.
 */
export function enqueue<T, R>(
  retry: RetryContext,
  names: readonly string[],
  strategy: BatchStrategy<T, R>,
  task: T,
): Promise<R> {
  const { connection } = retry;
  if (retry.isOver()) return Promise.reject(retry.failure());
  const queues = byConnection.get(connection) ?? new KeyQueues(connection);
  byConnection.set(connection, queues);
  return queues.add(retry, [...new Set(names)], strategy, task);
}

const ALONE: BatchStrategy<() => Promise<unknown>, unknown> = {
  startBatch: () => () => false,
  run: async ({ first }) => first.done(await first.task()),
};

/** Runs `work` while no other call uses the names. It must end by the deadline and the signal of `retry`. */
export function exclusively<R>(
  retry: RetryContext,
  names: readonly string[],
  work: () => Promise<R>,
): Promise<R> {
  return names.length === 0 ? work() : (enqueue(retry, names, ALONE, work) as Promise<R>);
}

/**
 * The queues of one connection. Its concurrent changes of a key would only make each other fail, so
 * they are queued, first come, first served. A call enters the queues of all its names at once, so
 * none waits in a circle.
 */
class KeyQueues {
  readonly #queues = new Map<string, Queue>();
  /** Queues whose first call may now be ready to run. */
  readonly #changed = new Set<Queue>();

  constructor(private readonly connection: Connection) {}

  add<T, R>(
    retry: RetryContext,
    names: string[],
    strategy: BatchStrategy<T, R>,
    task: T,
  ): Promise<R> {
    const { connection } = this;
    const queues = names.map(
      (name) => this.#queues.get(name) ?? new Queue(name, connection.nowMs()),
    );
    const call: Call<T, R> = new Call(retry, names, strategy, task, () => {
      const wasServed = call.group !== undefined && retry.leftMs > 0;
      for (const queue of queues) {
        queue.delete(call as Call);
        queue.countEnd(wasServed, connection.nowMs());
        this.#markChanged(queue);
      }
    });
    for (const queue of queues) {
      this.#queues.set(queue.name, queue);
      queue.add(call as Call);
      this.#markChanged(queue);
    }
    return call.result.promise;
  }

  /** Not at once: callers that are about to call, or to call again, shall join the group. */
  #markChanged(queue: Queue): void {
    if (queue.isBusy) return;
    if (this.#changed.size === 0) this.connection.timers.turn(() => this.#beginGroups());
    this.#changed.add(queue);
  }

  #beginGroups(): void {
    // A refusal changes the other queues of its call. A Set also iterates over those.
    for (const queue of this.#changed) if (!queue.isBusy) queue.refuseLate(this.connection.nowMs());
    const changed = [...this.#changed];
    this.#changed.clear();
    const groups: [Call[], Queue[]][] = [];
    for (const queue of changed) {
      if (queue.isBusy) continue;
      if (queue.size === 0) this.#queues.delete(queue.name);
      else groups.push(this.#takeFrom(queue));
    }
    for (const [calls, queues] of groups) if (calls.length > 0) void this.#run(calls, queues);
  }

  /** Takes calls that fit together and that no other call is ahead of, and makes their queues busy. */
  #takeFrom(start: Queue): [Call[], Queue[]] {
    const calls: Call[] = [];
    const fronts = new Map<Queue, Front>([[start, new Front(start)]]);
    let fits: ((call: Call) => boolean) | undefined;
    // A Map also iterates over what is added meanwhile.
    for (const front of fronts.values()) {
      for (let call; (call = front.call);) {
        const own = call.names.map((name) => {
          const queue = this.#queues.get(name) as Queue;
          return fronts.get(queue) ?? new Front(queue);
        });
        if (own.some((one) => one.queue.isBusy || one.call !== call)) break;
        if (fits === undefined) fits = startBatch(call);
        else if (!fits(call)) break;
        calls.push(call);
        for (const one of own) fronts.set(one.queue, one.next());
      }
    }
    const queues = calls.length > 0 ? [...fronts.keys()] : [];
    for (const queue of queues) queue.isBusy = true;
    return [calls, queues];
  }

  async #run(calls: readonly Call[], queues: readonly Queue[]): Promise<void> {
    await new Group(calls).run();
    for (const queue of queues) {
      queue.isBusy = false;
      this.#markChanged(queue);
    }
  }
}

function startBatch(first: Call): (next: Call) => boolean {
  const fits = first.strategy.startBatch(first.task);
  return ({ strategy, task, isAlone }) =>
    strategy === first.strategy && !isAlone && !first.isAlone && fits(task);
}

/** The first call of a queue that has not been taken. */
class Front {
  call: Call | undefined;
  readonly #rest: Iterator<Call, undefined>;

  constructor(readonly queue: Queue) {
    this.#rest = queue.values();
    this.next();
  }

  next(): this {
    this.call = this.#rest.next().value;
    return this;
  }
}

/** The calls for one name, also those of the group that runs. */
class Queue extends WaitQueue<Call> {
  isBusy = false;

  constructor(
    readonly name: string,
    nowMs: number,
  ) {
    super(nowMs);
  }
}
