import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { Admission, type Ending, type Ticket } from '../../core/load/admission.js';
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
    const begun = ahead.length > 0 ? this.#after(ahead) : undefined;
    const admitted = (): Promise<T> => this.#admitted(request, commit);
    const turn = { begun, ended: begun ? this.#unlessLate(begun, request, admitted) : admitted() };
    for (const name of names) this.#last.set(name, turn);
    try {
      return await turn.ended;
    } finally {
      for (const name of names) if (this.#last.get(name) === turn) this.#last.delete(name);
    }
  }

  async #admitted<T>(request: StepwiseRequest, commit: () => Promise<T>): Promise<T> {
    const { clock, counters, nodeId } = this.context;
    const { deadlineMs } = request;
    let ticket!: Ticket;
    const isStarted = new Promise<boolean>((resolve) => {
      const wholeMs = deadlineMs - clock.monotonicMs();
      const [start, refuse] = [() => resolve(true), () => resolve(false)];
      ticket = { place: 'outside', startedAtMs: 0, deadlineMs, wholeMs, bytes: 0, start, refuse };
    });
    this.#running.enter(ticket, clock.monotonicMs());
    let ending: Ending = 'failed';
    try {
      if (ticket.place !== 'running' && !((await isStarted) && request.isInFlight)) {
        if (request.isInFlight) counters.shed++;
        throw new KvError('OVERLOADED', `${nodeId} has more transactions than it can end in time`);
      }
      const result = await commit();
      ending = 'succeeded';
      return result;
    } catch (error) {
      if (error instanceof KvError && error.code === 'TIMED_OUT') ending = 'timed out';
      throw error;
    } finally {
      this.#running.leave(ticket, ending, clock.monotonicMs());
    }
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

  async #unlessLate<T>(
    begun: Promise<void>,
    request: StepwiseRequest,
    commit: () => Promise<T>,
  ): Promise<T> {
    const { clock, counters } = this.context;
    const cameMs = clock.monotonicMs();
    await begun;
    const isLate = clock.monotonicMs() - cameMs > WAITING_SHARE * (request.deadlineMs - cameMs);
    if (request.isInFlight && !isLate) return commit();
    if (request.isInFlight) counters.shed++;
    throw new KvError('OVERLOADED', 'it waited too long for other transactions on its keys');
  }
}
