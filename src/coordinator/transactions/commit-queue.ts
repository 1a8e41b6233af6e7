import { toLatin1 } from '../../core/bytes.js';
import { KvError } from '../../core/errors.js';
import { AimdWindow } from '../../core/load/aimd-window.js';
import { OldestFirstQueue } from '../../core/load/oldest-first-queue.js';
import {
  LONG_SILENCE_MS,
  MIN_SILENCE_MS,
  COMMIT_WINDOW,
  INITIAL_COMMIT_WINDOW,
  OVERDUE_CALL_MS,
} from '../../core/load/tuning.js';
import { Permit, Window } from '../../core/load/window.js';
import { hashKey } from '../../core/cluster/key-groups.js';
import type { TransactionItem } from '../../core/transactions/transaction.js';
import type { CoordinatorContext } from '../context.js';
import { routeOf } from '../peers/routes.js';
import { CommitKeys, KeysPermit } from './commit-keys.js';
import type { MultiStepRequest } from './multi-step-request.js';

/**
 * Limits which transaction commits of one coordinator run concurrently. Safety does not depend on
 * it. {@link run} takes a commit through these steps:
 *
 * 1. The commit waits for its keys ({@link CommitKeys}). Concurrent commits that share a key abort
 *    each other, so each node runs only one commit per key.
 * 2. It waits for a run permit. These go to the commit that arrived first.
 * 3. It runs. If it is still waiting for silent or suspected replicas after `OVERDUE_CALL_MS`, it
 *    uses no CPU, so it returns its run permit early.
 * 4. It returns all permits when it ends, or after `LONG_SILENCE_MS` (one second) at the latest.
 *
 * A commit that takes over a second can be aborted by the next commit on its keys. A slow node that
 * ran too many commits at once would thus finish few of them. The number of run permits therefore
 * starts small, grows with each commit that finishes in time, and halves when one does not.
 */
export class CommitQueue {
  readonly #keys = new CommitKeys();
  /** Computes how many commits may run at once: additive increase, multiplicative decrease. */
  readonly #limit = new AimdWindow(INITIAL_COMMIT_WINDOW, COMMIT_WINDOW.calls);
  /**
   * The capacity of `#runWindow`. The window reads it from this object, so it can be changed: each
   * release of a run permit copies the current `#limit` into it.
   */
  readonly #runWindowSize = { ...COMMIT_WINDOW, calls: INITIAL_COMMIT_WINDOW };
  /** The semaphore that grants run permits. */
  readonly #runWindow = new Window(this.#runWindowSize, OldestFirstQueue);

  constructor(private readonly context: CoordinatorContext) {}

  /**
   * Runs `commit` once it has its keys and a run permit. Rejects with OVERLOADED if a queue sheds
   * it.
   */
  async run<T>(
    request: MultiStepRequest,
    items: readonly TransactionItem[],
    commit: () => Promise<T>,
  ): Promise<T> {
    const { clock, timers } = this.context;
    const keyNames = items.map(({ key }) => toLatin1(key));
    const arrivedMs = clock.monotonicMs();
    const keysPermit = new KeysPermit(keyNames, arrivedMs, request.deadlineMs);
    const runPermit = new Permit(arrivedMs, request.deadlineMs);
    // Releasing a permit again does nothing, so whichever timer or exit comes first may do it.
    const releaseRunPermit = (): void => {
      this.#runWindowSize.calls = this.#limit.size;
      this.#runWindow.leave(runPermit, clock.monotonicMs());
    };
    const releaseKeys = (): void => this.#keys.leave(keysPermit, clock.monotonicMs());
    const releaseAll = (): void => {
      releaseRunPermit();
      releaseKeys();
    };
    request.releaseKeys = releaseKeys;
    let cancelTimer;
    try {
      this.#keys.enter(keysPermit, arrivedMs);
      while (this.#mustWait(request, keysPermit)) await waitForPermitChange(request, keysPermit);
      this.#runWindow.enter(runPermit, clock.monotonicMs());
      while (this.#mustWait(request, runPermit)) await waitForPermitChange(request, runPermit);
      const startedAtMs = clock.monotonicMs();
      const reduceLimitAndRelease = (): void => {
        if (runPermit.state === 'running') this.#limit.shrink(startedAtMs, clock.monotonicMs());
        releaseRunPermit();
      };
      // `onEnd` is called when the request responds, which may be before the commit is done. The
      // run permit is then freed. If the request has timed out, the limit is also lowered.
      request.onEnd = () =>
        clock.monotonicMs() < request.deadlineMs ? releaseRunPermit() : reduceLimitAndRelease();
      cancelTimer = timers.after(OVERDUE_CALL_MS, () => {
        // Step 3: the commit is slow. If it is waiting for silent or suspected replicas, let
        // another commit run.
        if (this.#lacksMajority(items)) releaseRunPermit();
        // Step 4: if the commit is still running after `LONG_SILENCE_MS` in total, it may never
        // finish. This timer then releases its keys, so that the next commit on them can abort it.
        cancelTimer = timers.after(LONG_SILENCE_MS - OVERDUE_CALL_MS, () => {
          reduceLimitAndRelease();
          releaseAll();
        });
      });
      const response = await commit();
      if (runPermit.state === 'running') this.#limit.grow();
      return response;
    } finally {
      cancelTimer?.();
      releaseAll();
    }
  }

  /**
   * If a commit of the key is running, resolves when it ends, or after `MIN_SILENCE_MS` at most.
   */
  afterRunningCommit(key: Uint8Array): Promise<void> | undefined {
    const holder = this.#keys.findHolder(key);
    if (holder === undefined) return undefined;
    return (holder.ended ??= new Promise((resolve) => {
      const cancelTimer = this.context.timers.after(MIN_SILENCE_MS, resolve);
      holder.onLeave = () => {
        cancelTimer();
        resolve();
      };
    }));
  }

  /**
   * Whether the permit is still waiting. Throws OVERLOADED if a queue has shed it, or if the
   * request has ended.
   */
  #mustWait(request: MultiStepRequest, { state }: Permit): boolean {
    // A permit that has entered a queue is `waiting` or `running`, or `outside` if it was shed.
    const wasShed = state === 'outside';
    if (!request.isInFlight || wasShed) throw this.#reportOverload(request);
    return state === 'waiting';
  }

  /** Whether some key cannot get a majority without a silent or suspected replica. */
  #lacksMajority(items: readonly TransactionItem[]): boolean {
    const nowMs = this.context.clock.monotonicMs();
    const table = this.context.routes();
    // If all other members are silent or suspected, the cause may be this node. No other commit
    // would do better.
    if (table.members.every((peer) => peer.local || peer.isSilentOrSuspected(nowMs))) return false;
    return items.some(({ key }) => {
      const { peers } = routeOf(table, hashKey(key, this.context.keyGroups));
      const slow = peers.filter((peer) => !peer.local && peer.isSilentOrSuspected(nowMs));
      return 2 * slow.length >= peers.length;
    });
  }

  #reportOverload(request: MultiStepRequest): KvError {
    if (request.isInFlight) this.context.counters.shed++;
    return new KvError(
      'OVERLOADED',
      'transactions are arriving faster than they complete, on these keys or on this node',
    );
  }
}

/** Resolves when the permit is granted or shed, or the request ends. */
function waitForPermitChange(request: MultiStepRequest, permit: Permit): Promise<void> {
  return new Promise((resolve) => {
    request.onEnd = resolve;
    permit.onDecided = resolve;
  });
}
