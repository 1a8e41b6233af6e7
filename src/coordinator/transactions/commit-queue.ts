import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { Admission, type Ticket } from '../../core/load/admission.js';
import type { Part } from '../../core/transactions/transaction.js';
import type { Context } from '../context.js';
import type { StepwiseRequest } from './stepwise-request.js';

/** A commit that takes longer may be stuck. The next one then begins, and can abort it. */
const LONGEST_TURN_MS = 500;
/** A commit that has waited for more than this share of its time is refused, so that none times out. */
const WAITING_SHARE = 0.5;
/** Commits that run at a time. They proceed in step, so too many would all miss their deadlines. */
const RUNNING = { least: 16, first: 64, most: 256, bytes: Infinity };

interface Turn {
  /** Undefined if it began at once. */
  readonly begun: Promise<void> | undefined;
  readonly ended: Promise<unknown>;
}

/**
 * Commits that meet on a key abort each other, and in a crowd few get through. So those of one
 * coordinator take turns, first come, first served, and a key has at most one rival from each node.
 * A commit waits only for earlier ones, so none waits in a circle. Safety does not depend on this.
 *
 * A commit that has its turn then waits for a place among those that run. Each SDK bounds its own
 * commits, but only the node sees those of all.
 */
export class CommitQueue {
  /** By key, the commit that came last. */
  readonly #last = new Map<string, Turn>();
  readonly #running = new Admission(RUNNING);

  constructor(private readonly context: Context) {}

  async run<T>(
    request: StepwiseRequest,
    parts: readonly Part[],
    commit: () => Promise<T>,
  ): Promise<T> {
    const names = parts.map(({ key }) => latin1Of(key));
    const ahead = names.flatMap((name) => this.#last.get(name) ?? []);
    const ticket = new CommitTicket(request.deadlineMs, this.context.clock.monotonicMs());
    const enter = (): Promise<void> | undefined => this.#enter(request, ticket);
    const begun = ahead.length > 0 ? this.#after(ahead).then(enter) : enter();
    const begin = (): Promise<T> => (ticket.place === 'running' ? commit() : this.#refuse(request));
    const turn = { begun, ended: begun ? begun.then(begin) : begin() };
    for (const name of names) this.#last.set(name, turn);
    try {
      return await turn.ended;
    } finally {
      for (const name of names) if (this.#last.get(name) === turn) this.#last.delete(name);
    }
  }

  /** Asks for a place. If the commit has to wait, resolves when it has one or will get none. */
  #enter(request: StepwiseRequest, ticket: CommitTicket): Promise<void> | undefined {
    const { clock } = this.context;
    const nowMs = clock.monotonicMs();
    const isLate = ticket.deadlineMs - nowMs < (1 - WAITING_SHARE) * ticket.wholeMs;
    if (isLate || !request.isInFlight) return undefined;
    request.onEnd = (code) => {
      const ending =
        code === undefined ? 'succeeded' : code === 'TIMED_OUT' ? 'timed out' : 'failed';
      this.#running.leave(ticket, ending, clock.monotonicMs());
      ticket.refuse();
    };
    this.#running.enter(ticket, nowMs);
    if (ticket.place !== 'waiting') return undefined;
    return new Promise((resolve) => (ticket.start = ticket.refuse = () => resolve()));
  }

  #refuse(request: StepwiseRequest): Promise<never> {
    if (request.isInFlight) this.context.counters.shed++;
    const message = 'more transactions wait than can end in time, on its keys or on this node';
    return Promise.reject(new KvError('OVERLOADED', message));
  }

  async #after(ahead: readonly Turn[]): Promise<void> {
    for (const { begun } of ahead) await begun;
    await new Promise<void>((resolve) => {
      const cancel = this.context.timers.after(LONGEST_TURN_MS, resolve);
      void Promise.allSettled(ahead.map(({ ended }) => ended)).finally(() => {
        cancel();
        resolve();
      });
    });
  }
}

class CommitTicket implements Ticket {
  place: Ticket['place'] = 'outside';
  startedAtMs = 0;
  readonly wholeMs: number;
  readonly bytes = 0;
  start = (): void => {};
  refuse = (): void => {};

  constructor(
    readonly deadlineMs: number,
    nowMs: number,
  ) {
    this.wholeMs = deadlineMs - nowMs;
  }
}
