import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import type { Part } from '../../core/transactions/transaction.js';
import type { Context } from '../context.js';
import type { StepwiseRequest } from './stepwise-request.js';

/** A commit that takes longer may be stuck. The next one then begins, and can abort it. */
const LONGEST_TURN_MS = 500;
/** A commit that has waited for more than this share of its time is refused, so that none times out. */
const WAITING_SHARE = 0.5;

interface Turn {
  /** Undefined if it began at once. */
  readonly begun: Promise<void> | undefined;
  readonly ended: Promise<unknown>;
}

/**
 * Commits that meet on a key abort each other, and in a crowd few get through. So those of one
 * coordinator take turns, first come, first served, and a key has at most one rival from each node.
 * A commit waits only for earlier ones, so none waits in a circle. Safety does not depend on this.
 */
export class CommitQueue {
  /** By key, the commit that came last. */
  readonly #last = new Map<string, Turn>();

  constructor(private readonly context: Context) {}

  async run<T>(
    request: StepwiseRequest,
    parts: readonly Part[],
    commit: () => Promise<T>,
  ): Promise<T> {
    const names = parts.map(({ key }) => latin1Of(key));
    const ahead = names.flatMap((name) => this.#last.get(name) ?? []);
    const begun = ahead.length > 0 ? this.#after(ahead) : undefined;
    const turn = { begun, ended: begun ? this.#unlessLate(begun, request, commit) : commit() };
    for (const name of names) this.#last.set(name, turn);
    try {
      return await turn.ended;
    } finally {
      for (const name of names) if (this.#last.get(name) === turn) this.#last.delete(name);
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
