import type { KvError } from '../../core/errors.js';
import type { Connection } from '../connection.js';
import { overloaded } from '../../core/load/admission.js';
import { Call, Group, type Kind } from './group.js';
import type { RetryContext } from './retry-context.js';

/** A call that finds a backlog is refused if it would wait for more than this share of its timeout. */
const WAITING_SHARE = 0.25;
/** The first turns may be small and slow. So a burst is judged by its pace only after this time. */
const BURST_MS = 1_000;
/** So many turns of a key tell how long the next ones will take. */
const TURNS_TIMED = 8;
/** The calls that wait for a key are counted at most this often. */
const COUNT_MS = 20;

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
    const queues = names.map((name) => this.#queues.get(name) ?? new Queue(name));
    const call: Call<T, R> = new Call(retry, names, kind, task, () => {
      for (const queue of queues) {
        queue.calls.delete(call as Call);
        this.#look(queue);
      }
    });
    for (const queue of queues) {
      this.#queues.set(queue.name, queue);
      queue.calls.add(call as Call);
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
    const changed = [...this.#changed];
    this.#changed.clear();
    const turns: [Call[], Queue[]][] = [];
    for (const queue of changed) {
      if (queue.isBusy) continue;
      if (queue.calls.size === 0) this.#queues.delete(queue.name);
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
    for (const queue of queues) queue.begin(this.connection.nowMs());
    return [calls, queues];
  }

  async #run(calls: readonly Call[], queues: readonly Queue[]): Promise<void> {
    const group = new Group(calls);
    await group.run();
    const ended = calls.length - group.open;
    for (const queue of queues) {
      queue.end(this.connection.nowMs(), ended, group.open === 0);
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
    this.#rest = queue.calls.values();
    this.next();
  }

  next(): this {
    this.call = this.#rest.next().value;
    return this;
  }
}

/**
 * The calls for one name, also those that have the turn.
 *
 * If more come than the key can take, all would wait until their time is nearly over, and then use
 * their turn to time out. So after each turn, those are refused that would wait too long.
 */
class Queue {
  readonly calls = new Set<Call>();
  isBusy = false;
  /** How long the last turns took. Turns in which no call ended count with the next one. */
  readonly #turnsMs: number[] = [];
  #beganMs: number | undefined;
  #mostInTurn = Infinity;
  #countedMs = -Infinity;
  /** Since when more has been waiting than one turn can take. */
  #backlogSinceMs: number | undefined;

  constructor(readonly name: string) {}

  begin(nowMs: number): void {
    this.isBusy = true;
    this.#beganMs ??= nowMs;
  }

  /** `ended` calls have ended in this turn. Unless these are all, a turn cannot take more. */
  end(nowMs: number, ended: number, areAll: boolean): void {
    this.isBusy = false;
    const tookMs = nowMs - (this.#beganMs ?? nowMs);
    if (ended > 0) {
      if (this.#turnsMs.push(tookMs) > TURNS_TIMED) this.#turnsMs.shift();
      this.#beganMs = undefined;
      this.#mostInTurn = areAll ? Infinity : ended;
    }
    if (nowMs - this.#countedMs < COUNT_MS) return;
    this.#countedMs = nowMs;
    // While other clients keep coming first, the wait for this success is all that is known.
    this.#refuseLate(nowMs, Math.max(this.#turnMs, ended > 0 ? 0 : tookMs / 2));
  }

  /** The mean without the longest, since one stall says nothing about the next turn. */
  get #turnMs(): number {
    const all = this.#turnsMs;
    return (
      (all.reduce((sum, ms) => sum + ms, 0) - Math.max(0, ...all)) / Math.max(all.length - 1, 1)
    );
  }

  /**
   * The burst that began a backlog may use all its time. Later calls may use only a share of it, so
   * that the queue is short, and soon gone when the storm is over.
   */
  #refuseLate(nowMs: number, turnMs: number): void {
    const sinceMs = this.#backlogSinceMs ?? nowMs;
    let turnsAhead = -1;
    let sharing = 0;
    let fits: ((call: Call) => boolean) | undefined;
    for (const call of this.calls) {
      const isNextTurn = sharing >= this.#mostInTurn || fits?.(call) !== true;
      const waitMs = (turnsAhead + Number(isNextTurn)) * turnMs;
      const { deadlineMs, plan } = call.retry;
      const isOfBurst = deadlineMs - plan.timeoutMs <= sinceMs;
      const isLate =
        nowMs + (isOfBurst && nowMs - sinceMs < BURST_MS ? 0 : waitMs) + 2 * turnMs > deadlineMs ||
        (!isOfBurst && waitMs > WAITING_SHARE * plan.timeoutMs);
      if (waitMs > 0 && isLate) call.fail(refusal(this.name, waitMs, plan.timeoutMs));
      else if (isNextTurn) [turnsAhead, sharing, fits] = [turnsAhead + 1, 1, roomOf(call)];
      else sharing++;
    }
    this.#backlogSinceMs = turnsAhead > 0 ? sinceMs : undefined;
  }
}

function refusal(name: string, waitMs: number, timeoutMs: number): KvError {
  const key = JSON.stringify(Buffer.from(name, 'latin1').toString());
  return overloaded(
    `this connection has more calls for ${key} than one key can take: this one would wait about ` +
      `${Math.ceil(waitMs)} ms, too much of its timeout of ${timeoutMs} ms; nothing was written`,
    'Try again after a pause, raise timeoutMs, or spread the work over more keys. For atomic of several keys, see shareCommit.',
  );
}
