import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { LONG_SILENCE_MS, COMMIT_WINDOW } from '../../core/load/tuning.js';
import { KeyWindows, Permit, Window } from '../../core/load/window.js';
import type { Part } from '../../core/transactions/transaction.js';
import type { Context } from '../context.js';
import type { StepwiseRequest } from './stepwise-request.js';

/**
 * Commits that meet on a key abort each other, and in a crowd few get through. So those of one
 * coordinator are queued, and a key has at most one rival from each node. A commit takes its keys
 * in their order, so none waits in a circle. Safety does not depend on this.
 *
 * A commit that has its keys then waits for a permit to run. Each SDK bounds its own
 * commits, but only the node sees those of all.
 */
export class CommitQueue {
  readonly #keys = new KeyWindows<string>({ calls: 1, bytes: Infinity });
  readonly #running = new Window(COMMIT_WINDOW);

  constructor(private readonly context: Context) {}

  async run<T>(
    request: StepwiseRequest,
    parts: readonly Part[],
    commit: () => Promise<T>,
  ): Promise<T> {
    const { clock, timers } = this.context;
    const names = parts.map(({ key }) => latin1Of(key)).sort();
    const arrivedMs = clock.monotonicMs();
    const permits = names.map(() => new Permit(arrivedMs, request.deadlineMs));
    const place = new Permit(arrivedMs, request.deadlineMs);
    const release = (): void => {
      const nowMs = clock.monotonicMs();
      this.#running.leave(place, nowMs);
      permits.forEach((permit, at) => this.#keys.leave(names[at] as string, permit, nowMs));
    };
    let cancelHold;
    try {
      for (const [at, permit] of [...permits, place].entries()) {
        if (permit === place) this.#running.enter(permit, clock.monotonicMs());
        else this.#keys.enter(names[at] as string, permit, clock.monotonicMs());
        if (permit.state === 'waiting')
          await new Promise<void>((resolve) => (permit.onDecided = request.onEnd = resolve));
        if (permit.state !== 'running' || !request.isInFlight) throw this.#refusal(request);
      }
      request.onEnd = () => this.#running.leave(place, clock.monotonicMs());
      // It may be stuck. The next commit of its keys then begins, and can abort it.
      cancelHold = timers.after(LONG_SILENCE_MS, release);
      return await commit();
    } finally {
      cancelHold?.();
      release();
    }
  }

  #refusal(request: StepwiseRequest): KvError {
    if (request.isInFlight) this.context.counters.shed++;
    return new KvError(
      'OVERLOADED',
      'more transactions keep coming than end, on its keys or on this node',
    );
  }
}
