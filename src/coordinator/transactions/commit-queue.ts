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
 * Limits which transaction commits of one coordinator run concurrently. Safety does not depend on
 * it.
 *
 * A commit first waits for its keys. Commits that share a key abort each other, so queueing them
 * leaves at most one competitor per node. A commit enters the queues of all its keys at once, so no
 * later commit overtakes it, and commits never deadlock.
 *
 * It then waits for a permit to run, which goes to the commit that arrived first. A commit that
 * takes over a second can be aborted by the next one on its keys, so a slow node that ran too many
 * at once would finish few of them. The limit therefore starts small, grows with each commit that
 * finishes in time, and halves when one does not. A commit that waits for unresponsive replicas
 * uses no CPU, so it returns its permit early.
 */
export class CommitQueue {
  /** One semaphore (window) per key, each with a single permit. */
  readonly #keys = new KeyWindows<string>({ calls: 1, bytes: Infinity });
  readonly #limit = new AimdWindow(FIRST_COMMITS, COMMIT_WINDOW.calls);
  /** The size of `#running`. It is updated from `#limit` whenever a run permit is released. */
  readonly #size = { ...COMMIT_WINDOW, calls: FIRST_COMMITS };
  readonly #running = new Window(this.#size, OldestFirstQueue);

  constructor(private readonly context: Context) {}

  /**
   * Runs `commit` once it has its keys and a run permit. Rejects with OVERLOADED if a queue sheds
   * it.
   */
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
        // The commit is slow. If it is waiting for unresponsive replicas, let another one run.
        if (this.#lacksMajority(parts)) leave();
        // The commit may be stuck. Release its keys, so that the next commit on them can abort it.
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
   * Whether any of the permits is still waiting. Throws if one was refused (its state is
   * 'outside'), or if the request has ended.
   */
  #mustWait(request: StepwiseRequest, permits: readonly Permit[]): boolean {
    if (!request.isInFlight || permits.some(({ state }) => state === 'outside'))
      throw this.#reportOverload(request);
    return permits.some(({ state }) => state === 'waiting');
  }

  /**
   * Whether some key has no responsive majority. Returns false if all peers are unresponsive,
   * because the cause may then be this node, and no other commit would do better.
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
