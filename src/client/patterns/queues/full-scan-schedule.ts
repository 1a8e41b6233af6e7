// Decides when a queue worker scans its queue from the beginning, to refill its cache of the jobs
// that are due now or soon (job-cache.ts). Such a *full scan* must skip the tombstones of all
// finished jobs, so it is expensive. The schedule answers two independent questions:
//
// - When is a full scan *allowed*? Once an interval has passed since the previous one.
// - When is a full scan *needed*? Once a job outside the cache may be due soon.

/**
 * The minimum interval between full scans. A job counts as due soon, and is cached, if it becomes
 * due within this time.
 */
export const FULL_SCAN_INTERVAL_MS = 1_000;
/** A worker may spend this fraction of its time on full scans. Slow scans lengthen the interval. */
const FULL_SCAN_TIME_FRACTION = 0.1;
const MAX_FULL_SCAN_INTERVAL_MS = 10_000;

export class FullScanSchedule {
  // These two fields determine when a full scan is allowed.
  #lastScanEndedAtMs = 0;
  #intervalMs = FULL_SCAN_INTERVAL_MS;

  // These three fields determine when a full scan is needed.
  /** Whether the cache may have missed or dropped a job since the last full scan began. */
  #isCacheIncomplete = true;
  /**
   * The earliest due time of the *postponed* jobs: those that are running or waiting for a retry.
   * The cache keeps a list of them, so this time can be recomputed.
   */
  #postponedDueAtMs = Infinity;
  /**
   * The earliest due time of all other jobs that are known to be outside the cache. There is no
   * list of them, so only a full scan resets this time.
   */
  #otherDueAtMs = Infinity;

  /** `nowMs` returns the wall time that due times are based on. */
  constructor(private readonly nowMs: () => number) {}

  /** No job that is known to be outside the cache is due before this time. */
  get firstUncachedDueAtMs(): number {
    return Math.min(this.#postponedDueAtMs, this.#otherDueAtMs);
  }

  /** Returns the time until a full scan is allowed, or 0 or less if it is allowed now. */
  allowedInMs(): number {
    // The absolute value keeps a clock that is set far back from blocking full scans.
    return this.#intervalMs - Math.abs(this.nowMs() - this.#lastScanEndedAtMs);
  }

  /** Returns the time until a full scan is needed, or 0 or less if it is needed now. */
  neededInMs(): number {
    if (this.#isCacheIncomplete) return 0;
    // A scan finds the jobs that are due in strictly less than `FULL_SCAN_INTERVAL_MS`, hence the
    // extra millisecond.
    const findableAtMs = this.firstUncachedDueAtMs - FULL_SCAN_INTERVAL_MS + 1;
    return findableAtMs - this.nowMs();
  }

  allowNow(): void {
    this.#lastScanEndedAtMs = 0;
  }

  markCacheIncomplete(): void {
    this.#isCacheIncomplete = true;
  }

  /** Records the due time of a job in the cache's list of postponed jobs. */
  addPostponedJob(dueAtMs: number): void {
    this.#postponedDueAtMs = Math.min(this.#postponedDueAtMs, dueAtMs);
  }

  /** Replaces the recorded due times of postponed jobs with those of `jobs`. */
  setPostponedJobs(jobs: Iterable<{ readonly dueAtMs: number }>): void {
    this.#postponedDueAtMs = Infinity;
    for (const { dueAtMs } of jobs) this.addPostponedJob(dueAtMs);
  }

  /** Records the due time of a job that is neither cached nor listed as postponed. */
  addOtherJob(dueAtMs: number): void {
    this.#otherDueAtMs = Math.min(this.#otherDueAtMs, dueAtMs);
  }

  onScanStarted(): void {
    this.#isCacheIncomplete = false;
    this.#otherDueAtMs = Infinity;
  }

  onScanEnded(endedAtMs: number, durationMs: number): void {
    this.#lastScanEndedAtMs = endedAtMs;
    this.#intervalMs = Math.min(
      Math.max(FULL_SCAN_INTERVAL_MS, durationMs / FULL_SCAN_TIME_FRACTION),
      MAX_FULL_SCAN_INTERVAL_MS,
    );
  }
}
