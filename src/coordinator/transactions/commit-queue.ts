import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { AimdWindow } from '../../core/load/aimd-window.js';
import {
  LONG_SILENCE_MS,
  COMMIT_WINDOW,
  FIRST_COMMITS,
  STUCK_CALL_MS,
} from '../../core/load/tuning.js';
import { KeyWindows, Permit, Window } from '../../core/load/window.js';
import { hash32 } from '../../core/records/hash.js';
import type { Part } from '../../core/transactions/transaction.js';
import type { Context } from '../context.js';
import { routeOf } from '../routes.js';
import type { StepwiseRequest } from './stepwise-request.js';

/**
 * Limits which commits of one coordinator run at the same time. Safety does not depend on it.
 *
 * A commit first waits for its keys. Commits that share a key abort each other, so queueing them
 * leaves at most one competitor per node. Keys are acquired in sorted order to avoid deadlocks.
 *
 * It then waits for a permit to run. A commit that takes over a second can be aborted by the next
 * one on its keys, so a slow node that ran too many at once would finish few of them. The limit
 * therefore starts small, grows with each commit that finishes in time, and halves when one does
 * not. A commit that waits for unresponsive replicas uses no CPU, so it returns its permit early.
 */
export class CommitQueue {
  readonly #keys = new KeyWindows<string>({ calls: 1, bytes: Infinity });
  readonly #limit = new AimdWindow(FIRST_COMMITS, COMMIT_WINDOW.calls);
  readonly #size = { ...COMMIT_WINDOW, calls: FIRST_COMMITS };
  readonly #running = new Window(this.#size);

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
    const leave = (): void => {
      this.#size.calls = this.#limit.size;
      this.#running.leave(place, clock.monotonicMs());
    };
    const release = (): void => {
      leave();
      const nowMs = clock.monotonicMs();
      permits.forEach((permit, at) => this.#keys.leave(names[at] as string, permit, nowMs));
    };
    let cancelHold;
    try {
      for (const [at, permit] of [...permits, place].entries()) {
        if (permit === place) this.#running.enter(permit, clock.monotonicMs());
        else this.#keys.enter(names[at] as string, permit, clock.monotonicMs());
        if (permit.state === 'waiting')
          await new Promise<void>((resolve) => (permit.onDecided = request.onEnd = resolve));
        if (permit.state !== 'running' || !request.isInFlight) throw this.#reportOverload(request);
      }
      const beganMs = clock.monotonicMs();
      const giveUp = (): void => {
        if (place.state === 'running') this.#limit.cut(beganMs, clock.monotonicMs());
        leave();
      };
      request.onEnd = () => (clock.monotonicMs() < request.deadlineMs ? leave() : giveUp());
      cancelHold = timers.after(STUCK_CALL_MS, () => {
        if (this.#lacksMajority(parts)) leave();
        // The commit may be stuck. The next commit of its keys then begins, and can abort it.
        cancelHold = timers.after(LONG_SILENCE_MS - STUCK_CALL_MS, () => {
          giveUp();
          release();
        });
      });
      const answer = await commit();
      if (place.state === 'running') this.#limit.grow();
      return answer;
    } finally {
      cancelHold?.();
      release();
    }
  }

  /**
   * Whether some key has no responsive majority. False if all peers are silent: the cause may then be
   * this node, and no other commit would do better.
   */
  #lacksMajority(parts: readonly Part[]): boolean {
    const nowMs = this.context.clock.monotonicMs();
    const table = this.context.routes();
    if (table.members.every((one) => one.local || one.isAvoided(nowMs))) return false;
    return parts.some(({ key }) => {
      const { peers } = routeOf(table, hash32(key));
      return 2 * peers.filter((one) => !one.local && one.isAvoided(nowMs)).length >= peers.length;
    });
  }

  #reportOverload(request: StepwiseRequest): KvError {
    if (request.isInFlight) this.context.counters.shed++;
    return new KvError(
      'OVERLOADED',
      'more transactions keep coming than end, on its keys or on this node',
    );
  }
}
