import { FirstOf } from '../requests/signals.js';
import type { QueueKeys } from './job-record.js';
import { JobRanges } from './job-ranges.js';
import { JobView, SWEEP_MS, type NextJob } from './job-view.js';
import { JobWatch } from './job-watch.js';
import type { JobSharding } from './job-sharding.js';

/** A fast worker switches to claiming ranges when at least this many jobs are due. */
const RANGES_FROM_JOBS = 128;

/**
 * Selects the job that a queue worker should try to claim next, using one of two strategies:
 *
 * - By default, `JobWatch` watches the queue to see new jobs and other workers' claims.
 * - With a backlog of short jobs, the watch would cost more than the jobs themselves. A fast worker
 *   (one with a high job rate) then stops it and uses `JobRanges`, which divides the backlog into
 *   ranges of consecutive jobs.
 */
export class DueJobs<T> {
  readonly #view: JobView<T>;
  readonly #watch: JobWatch<T>;
  /** Set while the worker claims ranges. */
  #ranges: JobRanges<T> | undefined;
  /** Fires when `#ranges` is set or cleared. */
  #switched = new AbortController();
  /**
   * Ranges are not used again before this time, so that a borderline worker does not switch
   * strategies with every job.
   */
  #slowUntilMs = 0;

  constructor(
    private readonly keys: QueueKeys<T>,
    sharding: JobSharding,
  ) {
    this.#view = new JobView(keys);
    this.#watch = new JobWatch(keys, this.#view, sharding);
  }

  /**
   * Returns a due job, or the milliseconds to wait before calling again. Slow workers never use
   * ranges, which would keep old jobs waiting and save little.
   */
  async next(isFast: boolean, signal: AbortSignal): Promise<NextJob<T>> {
    const { connection } = this.keys;
    if (this.#ranges !== undefined && !isFast) {
      this.#switchTo(undefined);
      this.#slowUntilMs = connection.nowMs() + SWEEP_MS;
      this.#view.forget();
    }
    if (this.#ranges === undefined) {
      await this.#watch.refresh(isFast, signal);
      if (isFast && connection.nowMs() >= this.#slowUntilMs && this.#view.hasDue(RANGES_FROM_JOBS))
        this.#switchTo(new JobRanges(connection, this.#view));
    }
    if (this.#ranges !== undefined) {
      const job = await this.#ranges.next(signal);
      if (job !== undefined) return job;
      this.#switchTo(undefined);
    }
    return this.#watch.next(signal);
  }

  claimed(name: string, hasWon: boolean): void {
    this.#ranges?.claimed(name, hasWon);
    this.#watch.claimed(hasWon);
  }

  /**
   * Records that the worker has postponed its claim of this job. `onJobEnded` must still be called
   * later.
   */
  deferred(name: string): void {
    this.#ranges?.ended(name);
  }

  /** Must be called for each job that `next` returned, once the worker is done with it. */
  ended(name: string, isDeleted = false): void {
    this.#view.ended(name, isDeleted);
    this.#ranges?.ended(name);
  }

  /**
   * Runs the watch, or sleeps while ranges are in use. Call it repeatedly until `stopping` fires.
   */
  async follow(stopping: AbortSignal, onChange: () => void): Promise<void> {
    const switched = this.#switched.signal;
    if (this.#ranges !== undefined) return this.keys.connection.pause(SWEEP_MS, stopping, switched);
    const ending = new FirstOf(stopping, switched);
    try {
      await this.#watch.follow(ending.signal, onChange);
    } catch (error) {
      if (!switched.aborted) throw error;
    } finally {
      ending.release();
    }
  }

  #switchTo(ranges: JobRanges<T> | undefined): void {
    this.#ranges = ranges;
    this.#watch.interrupted();
    this.#switched.abort();
    this.#switched = new AbortController();
  }
}
