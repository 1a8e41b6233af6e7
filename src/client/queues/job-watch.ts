import { KvError } from '../../core/errors.js';
import { FIRST_KEY, textOf, type QueueKeys } from './job-record.js';
import {
  claimOf,
  MAX_JOBS,
  PAGE_JOBS,
  type Candidate,
  type JobView,
  type NextJob,
} from './job-view.js';
import { STEAL_AFTER_MS, type JobSharding } from './job-sharding.js';
import { schedulerOf } from './scheduler.js';

/**
 * With more jobs in view, the watch pauses between pages. It then needs fewer pages, and several
 * changes of one job arrive as one.
 */
const BACKLOG_JOBS = 64;
const BACKLOG_PAUSE_MS = 100;
/** A lost claim shows that the view is stale. The watch pauses again after this many wins. */
const CALM_WINS = 8;
/** Nodes without watches may have been upgraded after this time. */
const WATCH_AGAIN_MS = 60_000;
/** A healthy watch sends `resolved` about once a second. After this long without, scans resume. */
const MAX_SILENCE_MS = 5_000;

/**
 * Chooses jobs one by one, from a view that a watch keeps current. The watch tells of new jobs, and
 * of those that other workers have claimed. Unless it is known to report every change, the queue is
 * also swept periodically.
 */
export class JobWatch<T> {
  /** The next job is drawn at random from this many of the oldest. */
  #spread = 1;
  /** Jobs that came between the last look and the start of the watch need another look. */
  #gap: 'open' | 'ended' | undefined;
  /** The wall time at which the first `resolved` arrived, since the watch began or was reset. */
  #startedAtMs = Infinity;
  /** Until this monotonic time the watch replaces periodic sweeps. Undefined until it is confirmed. */
  #trustedUntilMs: number | undefined;

  constructor(
    private readonly keys: QueueKeys<T>,
    private readonly view: JobView<T>,
    private readonly sharding: JobSharding,
  ) {}

  /** The watch has been ended on purpose, and misses changes until it runs again. */
  interrupted(): void {
    this.#gap = 'open';
    this.#distrust();
  }

  /** Scans the queue if the watch cannot have told everything. */
  async refresh(isFast: boolean, signal: AbortSignal): Promise<void> {
    if (this.#refreshInMs() > 0) return;
    const count = isFast ? MAX_JOBS : PAGE_JOBS;
    await schedulerOf(this.keys.connection).scanInTurn(() => {
      const hasGap = this.#gap === 'ended';
      if (hasGap) this.#gap = undefined;
      return hasGap || this.#trustedForMs() <= 0
        ? this.view.look(count, signal)
        : this.view.catchUp(count, signal);
    }, signal);
  }

  async next(signal: AbortSignal): Promise<NextJob<T>> {
    this.sharding.forgetIdle();
    for (;;) {
      let job = this.#choose(Infinity);
      if (typeof job === 'number' && (await this.view.extend(signal))) continue;
      if (typeof job === 'number') job = this.#choose(STEAL_AFTER_MS);
      if (typeof job === 'number') return Math.max(Math.min(job, this.#refreshInMs()), 0);
      const found = await this.view.take(job, signal);
      if (found !== undefined) return found;
    }
  }

  /** Workers that all try the oldest job would mostly lose. So one loss spreads them out. */
  claimed(hasWon: boolean): void {
    this.#spread = hasWon ? Math.max(this.#spread - 1, 1) : PAGE_JOBS;
  }

  /** Follows the changes of the queue until `signal` fires, or it is time to try again. */
  async follow(signal: AbortSignal, onChange: () => void): Promise<void> {
    const { connection, jobs } = this.keys;
    let token = '';
    try {
      for await (const change of jobs.watch({ gte: FIRST_KEY, from: 'now', signal })) {
        if (signal.aborted) return;
        if (change.type === 'resolved' && this.#resolved(change.atMs)) onChange();
        if (change.type === 'reset') {
          this.#distrust();
          onChange();
        }
        if (change.type !== 'put' && change.type !== 'delete') continue;
        const job = change.type === 'put' ? change : undefined;
        const claim = job && claimOf(job.value);
        if (claim) this.sharding.saw(claim);
        if (this.view.changed(textOf(change.key), job)) onChange();
        const isCalm = this.#spread < PAGE_JOBS - CALM_WINS;
        // Only the last change of a page has a new token.
        if (change.token !== token && this.view.jobs.size > BACKLOG_JOBS && isCalm)
          await connection.pause(BACKLOG_PAUSE_MS, signal);
        ({ token } = change);
      }
    } catch (error) {
      this.#distrust();
      onChange();
      // With nodes that cannot be watched, the scans do all the work.
      if (!(error instanceof KvError && error.code === 'NOT_SUPPORTED')) throw error;
      await connection.pause(WATCH_AGAIN_MS, signal);
    }
  }

  /**
   * Returns whether a scan has become necessary.
   *
   * A watch does not report a job that was on its feeder's disk when it began, and a scan misses that
   * job until it reaches other replicas. A resolved timestamp after the start proves that it has, so
   * it confirms the watch, and one more sweep completes the view.
   */
  #resolved(atMs: number): boolean {
    const { connection } = this.keys;
    const hasGap = this.#gap === 'open';
    if (hasGap) this.#gap = 'ended';
    // The minimum also follows a clock that is set back.
    this.#startedAtMs = Math.min(this.#startedAtMs, connection.wallMs());
    const wasConfirmed = this.#trustedUntilMs !== undefined;
    if (!wasConfirmed && atMs <= this.#startedAtMs) return hasGap;
    this.#trustedUntilMs = connection.nowMs() + MAX_SILENCE_MS;
    if (!wasConfirmed) this.view.invalidate();
    return !wasConfirmed;
  }

  #distrust(): void {
    this.#startedAtMs = Infinity;
    this.#trustedUntilMs = undefined;
  }

  #trustedForMs(): number {
    return (this.#trustedUntilMs ?? -Infinity) - this.keys.connection.nowMs();
  }

  /** The time until `refresh` may have to scan; 0 or less if that is now. */
  #refreshInMs(): number {
    if (this.#gap === 'ended') return 0;
    const { view } = this;
    return Math.min(view.catchUpInMs(), Math.max(this.#trustedForMs(), view.sweepAllowedInMs()));
  }

  /** Jobs of other workers count when they have been due for `stealAfterMs`. */
  #choose(stealAfterMs: number): Candidate<T> | number {
    const nowMs = this.view.nowMs();
    const due: Candidate<T>[] = [];
    let waitMs = Infinity;
    for (const job of this.view.jobs.values()) {
      const inMs = job.dueAtMs - nowMs + (this.sharding.isOwn(job.hash) ? 0 : stealAfterMs);
      if (inMs > 0) waitMs = Math.min(waitMs, inMs);
      else if (due.push(job) >= this.#spread) break;
    }
    return due[this.keys.connection.anyHash() % due.length] ?? waitMs;
  }
}
