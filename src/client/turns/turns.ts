import { WaitQueue } from '../../core/load/wait-queue.js';
import type { Connection } from '../connection.js';
import { Call, Group, type Kind } from './group.js';
import type { RetryContext } from './retry-context.js';

const byConnection = new WeakMap<Connection, Turns>();

/**
 * Carries out `task` when no other call of the connection uses one of the names, together with the
 * calls of the same kind that wait right behind it. A name is usually a key.
 */
export function inTurn<T, R>(
  retry: RetryContext,
  names: readonly string[],
  kind: Kind<T, R>,
  task: T,
): Promise<R> {
  const { connection } = retry;
  if (retry.isOver()) return Promise.reject(retry.failure());
  const turns = byConnection.get(connection) ?? new Turns(connection);
  byConnection.set(connection, turns);
  return turns.add(retry, [...new Set(names)], kind, task);
}

const ALONE: Kind<() => Promise<unknown>, unknown> = {
  room: () => () => false,
  run: async ({ first }) => first.done(await first.task()),
};

/** Runs `work` in a turn of its own. It must end by the deadline and the signal of `retry`. */
export function exclusively<R>(
  retry: RetryContext,
  names: readonly string[],
  work: () => Promise<R>,
): Promise<R> {
  return names.length === 0 ? work() : (inTurn(retry, names, ALONE, work) as Promise<R>);
}

/**
 * The queues of one connection. Its concurrent changes of a key would only make each other fail, so
 * they take turns, first come, first served. A call enters the queues of all its names at once, so
 * none waits in a circle.
 */
class Turns {
  readonly #queues = new Map<string, Queue>();
  /** Their first call may be able to begin. */
  readonly #changed = new Set<Queue>();

  constructor(private readonly connection: Connection) {}

  add<T, R>(retry: RetryContext, names: string[], kind: Kind<T, R>, task: T): Promise<R> {
    const { connection } = this;
    const queues = names.map(
      (name) => this.#queues.get(name) ?? new Queue(name, connection.nowMs()),
    );
    const call: Call<T, R> = new Call(retry, names, kind, task, () => {
      const wasServed = call.group !== undefined && retry.leftMs > 0;
      for (const queue of queues) {
        queue.delete(call as Call);
        queue.countEnd(wasServed, connection.nowMs());
        this.#look(queue);
      }
    });
    for (const queue of queues) {
      this.#queues.set(queue.name, queue);
      queue.add(call as Call);
      this.#look(queue);
    }
    return call.result.promise;
  }

  /** Not at once: callers that are about to call, or to call again, shall share the turn. */
  #look(queue: Queue): void {
    if (queue.isBusy) return;
    if (this.#changed.size === 0) this.connection.timers.turn(() => this.#beginTurns());
    this.#changed.add(queue);
  }

  #beginTurns(): void {
    // A refusal changes the other queues of its call. A Set also iterates over those.
    for (const queue of this.#changed) if (!queue.isBusy) queue.refuseLate(this.connection.nowMs());
    const changed = [...this.#changed];
    this.#changed.clear();
    const turns: [Call[], Queue[]][] = [];
    for (const queue of changed) {
      if (queue.isBusy) continue;
      if (queue.size === 0) this.#queues.delete(queue.name);
      else turns.push(this.#takeFrom(queue));
    }
    for (const [calls, queues] of turns) if (calls.length > 0) void this.#run(calls, queues);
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
        if (fits === undefined) fits = roomOf(call);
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
      this.#look(queue);
    }
  }
}

function roomOf(first: Call): (next: Call) => boolean {
  const fits = first.kind.room(first.task);
  return ({ kind, task, isAlone }) =>
    kind === first.kind && !isAlone && !first.isAlone && fits(task);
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

/** The calls for one name, also those that have the turn. */
class Queue extends WaitQueue<Call> {
  isBusy = false;

  constructor(
    readonly name: string,
    nowMs: number,
  ) {
    super(nowMs);
  }
}
