// The default strategy by which a queue worker selects jobs. It chooses from the *view*, the
// worker's cache of the oldest jobs.
//
// A `resolved` event says that the watch has delivered all writes up to a given time. While these
// events keep arriving, the watch is *trusted*, and no periodic sweeps are needed.

import { KvError } from '../../../core/errors.js';
import { FIRST_KEY, jobKeyToText, type QueueKeys } from './job-record.js';
import {
  claimOf,
  MAX_VIEW_JOBS,
  PAGE_JOBS,
  type CandidateJob,
  type JobView,
  type NextJob,
} from './job-cache.js';
import { STEAL_AFTER_MS, type JobSharding } from './job-sharding.js';
import { getWorkerScheduler } from './worker-scheduler.js';

/**
 * With more jobs than this in the view, the watch pauses between its pages of changes. The pause
 * saves requests, and several changes to one job arrive as one.
 */
const BACKLOG_JOBS = 64;
const BACKLOG_PAUSE_MS = 100;
/**
 * A failed claim shows that the view is stale, so the watch stops pausing until this many claims
 * have succeeded.
 */
const WINS_BEFORE_PAUSING = 8;
/**
 * How long to wait before trying again if the nodes do not support watches. They may have been
 * upgraded by then.
 */
const UNSUPPORTED_RETRY_MS = 60_000;
/**
 * A healthy watch sends `resolved` about once a second. After this long without one, periodic
 * sweeps resume.
 */
const MAX_SILENCE_MS = 5_000;
const NEVER_STEAL = Infinity;

/** Selects jobs one at a time. The watch reports new jobs, and the claims of other workers. */
export class JobWatch<T> {
  /** The next job is chosen at random from this many of the oldest. */
  #choiceWidth = 1;
  /**
   * Set after the watch was stopped and missed changes. 'watch-stopped' lasts until the watch runs
   * again. 'needs-sweep' then lasts until a sweep starts.
   */
  #gap: 'watch-stopped' | 'needs-sweep' | undefined;
  /** The wall time at which the first `resolved` arrived after the watch started or was reset. */
  #startedAtMs = Infinity;
  /** The monotonic time until which the watch is trusted. Undefined until it is first trusted. */
  #trustedUntilMs: number | undefined;

  constructor(
    private readonly keys: QueueKeys<T>,
    private readonly view: JobView<T>,
    /** Assigns each job to one of the active workers, to reduce conflicting claims. */
    private readonly sharding: JobSharding,
  ) {}

  /** Records that the watch was stopped deliberately, and misses changes until it runs again. */
  onInterrupted(): void {
    this.#gap = 'watch-stopped';
    this.#markUnconfirmed();
  }

  /** Scans the queue if the view may be missing jobs. Fast workers scan more jobs at once. */
  async refresh(isFast: boolean, signal: AbortSignal): Promise<void> {
    if (this.#refreshInMs() > 0) return;
    const count = isFast ? MAX_VIEW_JOBS : PAGE_JOBS;
    await getWorkerScheduler(this.keys.connection).runScan(() => {
      const hasGap = this.#gap === 'needs-sweep';
      if (hasGap) this.#gap = undefined;
      // `rebuild` always scans. `catchUp` relies on the watch, and scans only if a job outside the
      // view may be due soon.
      return hasGap || this.#trustedForMs() <= 0
        ? this.view.rebuild(count, signal)
        : this.view.catchUp(count, signal);
    }, signal);
  }

  /**
   * Returns a due job, or the milliseconds to wait before calling again. Prefers jobs that are
   * assigned to this worker, and otherwise steals one that has been due for `stealAfterMs`.
   */
  async next(signal: AbortSignal, stealAfterMs = STEAL_AFTER_MS): Promise<NextJob<T>> {
    this.sharding.forgetIdleWorkers();
    for (;;) {
      // Prefer this worker's own jobs, even if finding one takes a scan for more jobs.
      let jobOrWaitMs = this.#chooseJob(NEVER_STEAL);
      if (typeof jobOrWaitMs === 'number') {
        const hasExtendedView = await this.view.extend(signal);
        if (hasExtendedView) continue;
        jobOrWaitMs = this.#chooseJob(stealAfterMs);
      }
      if (typeof jobOrWaitMs === 'number')
        return Math.max(Math.min(jobOrWaitMs, this.#refreshInMs()), 0);
      const found = await this.view.take(jobOrWaitMs, signal);
      if (found !== undefined) return found;
    }
  }

  /**
   * Widens the random choice after a failed claim, because workers that all try the oldest job
   * would mostly conflict. Each success narrows it again.
   */
  onClaimResult(hasWon: boolean): void {
    this.#choiceWidth = hasWon ? Math.max(this.#choiceWidth - 1, 1) : PAGE_JOBS;
  }

  /**
   * Applies the queue's changes to the view, and calls `onChange` to wake the worker. Returns when
   * `signal` fires or the watch should be restarted.
   */
  async runWatch(signal: AbortSignal, onChange: () => void): Promise<void> {
    const { connection, jobs } = this.keys;
    let token = '';
    try {
      for await (const change of jobs.watch({ gte: FIRST_KEY, from: 'now', signal })) {
        if (signal.aborted) return;
        if (change.type === 'resolved' && this.#onResolved(change.atMs)) onChange();
        if (change.type === 'reset') {
          this.#markUnconfirmed();
          onChange();
        }
        if (change.type !== 'put' && change.type !== 'delete') continue;
        const job = change.type === 'put' ? change : undefined;
        const claim = job && claimOf(job.value);
        if (claim) this.sharding.recordClaim(claim);
        if (this.view.applyChange(jobKeyToText(change.key), job)) onChange();
        // A failed claim sets `#choiceWidth` to `PAGE_JOBS`, and each success lowers it by one.
        const isUncontended = this.#choiceWidth < PAGE_JOBS - WINS_BEFORE_PAUSING;
        // Pause only at the end of a page, which is where the resume token changes.
        if (change.token !== token && this.view.jobs.size > BACKLOG_JOBS && isUncontended)
          await connection.pause(BACKLOG_PAUSE_MS, signal);
        ({ token } = change);
      }
    } catch (error) {
      this.#markUnconfirmed();
      onChange();
      // If the nodes do not support watches, periodic sweeps find all jobs.
      if (!(error instanceof KvError && error.code === 'NOT_SUPPORTED')) throw error;
      await connection.pause(UNSUPPORTED_RETRY_MS, signal);
    }
  }

  /**
   * Handles a `resolved` event, and returns whether a sweep has become necessary.
   *
   * A job that was being written when the watch started can be missed by both the watch and a
   * sweep:
   *
   * - n1 has stored the job before the watch starts on n1, so the watch does not report it.
   * - n2 and n3 do not have the job yet, so a sweep that reads from them does not find it.
   *
   * Once `atMs` is later than the start of the watch, a sweep does find such a job. Only then is
   * the watch trusted, and one more sweep completes the view.
   */
  #onResolved(atMs: number): boolean {
    const { connection } = this.keys;
    const hasResumed = this.#gap === 'watch-stopped';
    if (hasResumed) this.#gap = 'needs-sweep';
    // Taking the minimum also handles a clock that is set back.
    this.#startedAtMs = Math.min(this.#startedAtMs, connection.wallMs());
    const wasTrusted = this.#trustedUntilMs !== undefined;
    const isTooEarlyToTrust = !wasTrusted && atMs <= this.#startedAtMs;
    if (isTooEarlyToTrust) return hasResumed;
    this.#trustedUntilMs = connection.nowMs() + MAX_SILENCE_MS;
    if (wasTrusted) return false;
    // The watch has just become trusted. Force the final sweep.
    this.view.invalidate();
    return true;
  }

  #markUnconfirmed(): void {
    this.#startedAtMs = Infinity;
    this.#trustedUntilMs = undefined;
  }

  #trustedForMs(): number {
    return (this.#trustedUntilMs ?? -Infinity) - this.keys.connection.nowMs();
  }

  /** Returns the time until `refresh` may have to scan, or 0 or less if that is now. */
  #refreshInMs(): number {
    if (this.#gap === 'needs-sweep') return 0;
    const { view } = this;
    const catchUpInMs = view.catchUpInMs();
    // No sweep is due while the watch is trusted, or too soon after the previous sweep.
    const sweepInMs = Math.max(this.#trustedForMs(), view.sweepAllowedInMs());
    return Math.min(catchUpInMs, sweepInMs);
  }

  /**
   * Returns a due job, or the milliseconds until one is due. A job that is assigned to another
   * worker qualifies once it has been due for `stealAfterMs`.
   */
  #chooseJob(stealAfterMs: number): CandidateJob<T> | number {
    const nowMs = this.view.nowMs();
    const due: CandidateJob<T>[] = [];
    let waitMs = Infinity;
    for (const job of this.view.jobs.values()) {
      const qualifiesInMs =
        job.dueAtMs - nowMs + (this.sharding.isAssignedToSelf(job.hash) ? 0 : stealAfterMs);
      if (qualifiesInMs > 0) {
        waitMs = Math.min(waitMs, qualifiesInMs);
        continue;
      }
      due.push(job);
      if (due.length >= this.#choiceWidth) break;
    }
    if (due.length === 0) return waitMs;
    return due[this.keys.connection.randomHash() % due.length] as CandidateJob<T>;
  }
}
