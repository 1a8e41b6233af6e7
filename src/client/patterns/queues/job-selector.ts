import { CombinedSignal } from '../../../core/signals.js';
import type { QueueKeys } from './job-record.js';
import { JobRanges } from './job-ranges.js';
import { FULL_SCAN_INTERVAL_MS } from './full-scan-schedule.js';
import { JobCache, PAGE_JOBS, type NextJob } from './job-cache.js';
import { JobWatch } from './job-watch.js';
import { STEAL_AFTER_MS, type JobSharding } from './job-sharding.js';
import { getWorkerScheduler } from './worker-scheduler.js';

/** A fast worker switches to claiming ranges when at least this many jobs are due. */
const MIN_JOBS_FOR_RANGES = 128;
/** How long a worker that has become too slow for ranges stays with the watch. */
const RANGES_COOLDOWN_MS = FULL_SCAN_INTERVAL_MS;
/** The longest that one call of `runWatch` sleeps. A change of strategy ends the sleep early. */
const WATCH_SLEEP_MS = FULL_SCAN_INTERVAL_MS;

/** How the taker of the next job wants it to be selected. */
export interface Urgency {
  /** Whether the taker runs jobs at a high rate. */
  readonly isFast: boolean;
  /** Whether a job that is assigned to another worker may be left to it for a short time. */
  readonly mayWait: boolean;
  /** Whether a job must be found even if the watch has not reported it yet. */
  readonly mustScan: boolean;
}

/**
 * Selects the job that a queue worker should try to claim next, using one of two strategies:
 *
 * - By default, `JobWatch` watches the queue to see new jobs and other workers' claims.
 * - With a backlog of short jobs, the watch would cost more than the jobs themselves. A fast worker
 *   (one with a high job rate) then stops it and uses `JobRanges`, which divides the backlog into
 *   ranges of consecutive jobs.
 */
export class JobSelector<T> {
  /** The worker's cache of the oldest jobs, which both strategies pick from. */
  readonly #cache: JobCache<T>;
  readonly #watch: JobWatch<T>;
  /** Set while the worker claims ranges. */
  #ranges: JobRanges<T> | undefined;
  /** Aborted and replaced whenever `#ranges` is set or cleared. */
  #switched = new AbortController();
  /**
   * Ranges are not used again before this time, so that a borderline worker does not switch
   * strategies with every job.
   */
  #noRangesUntilMs = 0;

  constructor(
    private readonly keys: QueueKeys<T>,
    /** Tells the watch strategy which jobs to leave to other workers. */
    sharding: JobSharding,
  ) {
    this.#cache = new JobCache(keys);
    this.#watch = new JobWatch(keys, this.#cache, sharding);
  }

  /** Whether a new job would be the next to run. */
  get isDrained(): boolean {
    return this.#ranges === undefined && this.#watch.isDrained;
  }

  /**
   * Returns a due job, or the milliseconds to wait before calling again. Only a fast worker uses
   * ranges. For a slow worker, ranges would keep old jobs waiting and save little.
   */
  async next({ isFast, mayWait, mustScan }: Urgency, signal: AbortSignal): Promise<NextJob<T>> {
    const { connection } = this.keys;
    if (this.#ranges !== undefined && !isFast) {
      this.#switchTo(undefined);
      this.#noRangesUntilMs = connection.nowMs() + RANGES_COOLDOWN_MS;
      // No watch has kept the cache current, so start over with a scan of the whole queue.
      this.#cache.reset();
    }
    if (this.#ranges === undefined) {
      await this.#watch.refresh(isFast, signal);
      const mayUseRanges = isFast && connection.nowMs() >= this.#noRangesUntilMs;
      if (mayUseRanges && this.#cache.hasDue(MIN_JOBS_FOR_RANGES))
        this.#switchTo(new JobRanges(connection, this.#cache));
    }
    if (this.#ranges !== undefined) {
      const job = await this.#ranges.next(signal);
      if (job !== undefined) return job;
      // The backlog is gone.
      this.#switchTo(undefined);
    }
    const stealAfterMs = mayWait ? STEAL_AFTER_MS : 0;
    const next = await this.#watch.next(signal, stealAfterMs);
    if (typeof next !== 'number' || !mustScan) return next;
    const reload = () => this.#cache.reload(PAGE_JOBS, signal);
    await getWorkerScheduler(connection).runScan(reload, signal);
    return this.#watch.next(signal, stealAfterMs);
  }

  /** Records whether this worker won the claim of the job, or lost it to another worker. */
  onClaimResult(name: string, hasWon: boolean): void {
    this.#ranges?.onClaimResult(name, hasWon);
    this.#watch.onClaimResult(hasWon);
  }

  /**
   * Records that the worker will claim this job only later. `JobRanges` may be holding back the
   * rest of a range until that claim's result, and now stops doing so. The cache still counts the
   * job as taken, so the worker must call {@link onJobEnded} later.
   */
  onJobDeferred(name: string): void {
    this.#ranges?.onJobEnded(name);
  }

  /** Must be called for each job that `next` returned, once the worker is done with it. */
  onJobEnded(name: string, isDeleted = false): void {
    this.#cache.onJobEnded(name, isDeleted);
    this.#ranges?.onJobEnded(name);
  }

  /**
   * Runs the watch, or sleeps while ranges are in use. Call it repeatedly until `stopping` fires.
   * It calls `onChange` when `next` may have a new job.
   */
  async runWatch(stopping: AbortSignal, onChange: () => void): Promise<void> {
    const switched = this.#switched.signal;
    if (this.#ranges !== undefined)
      return this.keys.connection.pause(WATCH_SLEEP_MS, stopping, switched);
    const ending = new CombinedSignal(stopping, switched);
    try {
      await this.#watch.runWatch(ending.signal, onChange);
    } catch (error) {
      // A change of strategy aborts the watch on purpose, which is not an error.
      if (!switched.aborted) throw error;
    } finally {
      ending.release();
    }
  }

  /**
   * Changes the strategy to `ranges`, or to the watch if that is undefined. Interrupts `runWatch`,
   * so that it starts or stops the watch.
   */
  #switchTo(ranges: JobRanges<T> | undefined): void {
    this.#ranges = ranges;
    this.#watch.onInterrupted();
    this.#switched.abort();
    this.#switched = new AbortController();
  }
}
