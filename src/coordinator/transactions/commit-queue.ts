import { latin1Of } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { AimdWindow } from '../../core/load/aimd-window.js';
import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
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
 * leaves at most one competitor per node. It enters the queues of all its keys at once, so no later
 * commit takes one of them first, and commits never wait for each other in a circle.
 *
 * It then waits for a permit to run, which goes to the commit that arrived first. A commit that takes
 * over a second can be aborted by the next one on its keys, so a slow node that ran too many at once
 * would finish few of them. The limit therefore starts small, grows with each commit that finishes
 * in time, and halves when one does not. A commit that waits for unresponsive replicas uses no CPU,
 * so it returns its permit early.
 */
export class CommitQueue {
  readonly #keys = new KeyWindows<string>({ calls: 1, bytes: Infinity });
  readonly #limit = new AimdWindow(FIRST_COMMITS, COMMIT_WINDOW.calls);
  readonly #size = { ...COMMIT_WINDOW, calls: FIRST_COMMITS };
  readonly #running = new Window(this.#size, OldestFirstQueue);

  constructor(private readonly context: Context) {}

  async run<T>(
    request: StepwiseRequest,
    parts: readonly Part[],
    commit: () => Promise<T>,
  ): Promise<T> {
    const { clock, timers } = this.context;
    const names = parts.map(({ key }) => latin1Of(key));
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
      permits.forEach((permit, at) => this.#keys.enter(names[at] as string, permit, arrivedMs));
      while (this.#mustWait(request, permits)) await nextChange(request, permits);
      this.#running.enter(place, clock.monotonicMs());
      while (this.#mustWait(request, [place])) await nextChange(request, [place]);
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

  /** Whether any of the permits is still waiting. Throws if one was refused, or the request has ended. */
  #mustWait(request: StepwiseRequest, permits: readonly Permit[]): boolean {
    if (!request.isInFlight || permits.some(({ state }) => state === 'outside'))
      throw this.#reportOverload(request);
    return permits.some(({ state }) => state === 'waiting');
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

/** Resolves when one of the permits is granted or refused, or the request ends. */
function nextChange(request: StepwiseRequest, permits: readonly Permit[]): Promise<void> {
  return new Promise((resolve) => {
    request.onEnd = resolve;
    for (const permit of permits) permit.onDecided = resolve;
  });
}
