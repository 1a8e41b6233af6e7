// The strategy by which a queue worker with short jobs selects them from a backlog. It lets workers
// divide the jobs among themselves without watching the queue or communicating.
//
// The jobs come from the worker's `JobCache`, which only scans fill in this strategy. A job's name
// is its key as text.

import { compareVersions } from '../../../core/records/version.js';
import type { Connection } from '../../connection/connection.js';
import { MAX_CACHED_JOBS, type CandidateJob, type JobCache, type NextJob } from './job-cache.js';
import { STEAL_AFTER_MS } from './job-sharding.js';

/**
 * One job in 32, chosen by its hash, is a possible boundary. It starts a range unless one of the
 * next 31 jobs is a possible boundary too. A range therefore has at least 32 jobs, and about 90 on
 * average.
 */
const BOUNDARY_SPACING_JOBS = 32;
/** A worker that sees no competition merges ranges, up to this many jobs. */
const MAX_MERGED_JOBS = 256;
/** The maximum time that the other jobs of a range wait for the response to its first claim. */
const MAX_FIRST_CLAIM_WAIT_MS = 1_000;
/** With fewer due jobs than this, the worker goes back to watching the queue. */
const MIN_BACKLOG_JOBS = 32;

type CachedJobs = ReadonlyMap<string, CandidateJob<unknown>>;

interface Range {
  readonly jobs: string[];
  /** Whether another worker appears to be working on this range. */
  readonly isBusy: boolean;
}

/**
 * Cuts the backlog into ranges of consecutive jobs. The boundaries depend on the hashes of the
 * keys, so all workers agree on them. A worker picks a free range and tries to *claim* its first
 * job, with a compare-and-set. If it wins, it works through the range. If not, it tries another.
 *
 * Nothing is stored or reserved: a range counts as busy if it has changed since the previous scan.
 * The range of a slow or dead worker therefore soon becomes free again, and a wrong guess only
 * costs failed claims.
 *
 * The worker repeats this cycle:
 *
 * 1. It scans the queue, and `#planRanges` fills `#freeRanges`.
 * 2. `#startRange` moves a free range to `#range`.
 * 3. `next` hands out the range's first job, and holds the others back until that claim has a
 *    result (`#firstClaimJob`). After a win (`#hasWon`), it hands them out without waiting.
 * 4. A lost claim cuts `#range` off at that job. When the range is used up, a worker that has won
 *    nothing in it returns to step 2 if a free range is left. Otherwise it returns to step 1.
 *
 * If step 1 finds only busy ranges, the worker waits until `#idleUntilMs`, and scans again. If all
 * ranges are still busy, it takes the second half of one.
 */
export class JobRanges<T> {
  /** The job names of each range that looked free at the last scan, oldest range first. */
  #freeRanges: string[][] = [];
  /**
   * The names of the jobs in this worker's range. The jobs before `#nextIndex` have been handed
   * out.
   */
  #range: string[] = [];
  #nextIndex = 0;
  /** Whether a claim in the current range has succeeded. */
  #hasWon = false;
  /** The job of the range's first claim, while that claim is in flight. */
  #firstClaimJob: string | undefined;
  /** When the job in `#firstClaimJob` was handed out. */
  #firstClaimAtMs = 0;
  /** Whether other workers appear to be competing for the backlog. */
  #sawConflict = false;
  /** Set while all ranges appear to be busy. */
  #idleUntilMs: number | undefined;

  constructor(
    private readonly connection: Connection,
    private readonly cache: JobCache<T>,
  ) {
    // There is no previous scan to compare with, so all ranges look free.
    this.#planRanges(cache.jobs);
  }

  /** The last job of this worker's range. The cache reads no values beyond it. */
  get lastJobName(): string | undefined {
    return this.#range.at(-1);
  }

  /**
   * Returns a due job, the milliseconds to wait before calling again, or undefined once the backlog
   * is gone. Rescans the queue after each range.
   */
  async next(signal: AbortSignal): Promise<NextJob<T> | undefined> {
    const { cache } = this;
    for (;;) {
      const name = this.#nextName();
      if (typeof name === 'number') return name;
      if (name === undefined) {
        const before = cache.jobs;
        await cache.reload(MAX_CACHED_JOBS, signal, this);
        if (!cache.hasDue(MIN_BACKLOG_JOBS)) return undefined;
        this.#planRanges(before);
        continue;
      }
      const job = cache.jobs.get(name);
      const isDue = job !== undefined && job.dueAtMs <= cache.nowMs();
      if (!isDue) continue;
      // The cache uses this object's `lastJobName` and `onConflict`.
      const found = await cache.take(job, signal, this);
      if (!found) continue;
      if (!this.#hasWon) {
        this.#firstClaimJob = name;
        this.#firstClaimAtMs = this.connection.nowMs();
      }
      return found;
    }
  }

  /**
   * Finds the free ranges by comparing the previous scan with the current one, and starts a free
   * range. Neither scan may include jobs that this worker is running.
   */
  #planRanges(before: CachedJobs): void {
    const ranges = splitIntoRanges(before, this.cache.jobs, this.cache.nowMs());
    const nonEmpty = ranges.filter(({ jobs }) => jobs.length > 0);
    this.#sawConflict = ranges.some(({ isBusy }) => isBusy);
    this.#freeRanges = nonEmpty.filter(({ isBusy }) => !isBusy).map(({ jobs }) => jobs);
    // This worker won its last range and has no competition, so it takes one large range.
    if (this.#hasWon && !this.#sawConflict)
      this.#freeRanges = [this.#freeRanges.flat().slice(0, MAX_MERGED_JOBS)];
    const nowMs = this.connection.nowMs();
    const areAllBusy = this.#freeRanges.length === 0 && nonEmpty.length > 0;
    if (!areAllBusy) {
      this.#idleUntilMs = undefined;
    } else if (this.#idleUntilMs === undefined) {
      // Wait once, in case a range becomes free.
      this.#idleUntilMs = nowMs + STEAL_AFTER_MS;
    } else {
      // All ranges are still busy after the wait, so steal the second half of a random one.
      const { jobs } = nonEmpty[this.#randomIndex(nonEmpty.length)] as Range;
      this.#freeRanges = [jobs.slice(Math.floor(jobs.length / 2))];
    }
    this.#startRange();
  }

  /**
   * Advances within the range. Returns the name of the next job, the milliseconds to wait, or
   * undefined if it is time to rescan.
   */
  #nextName(): string | number | undefined {
    const nowMs = this.connection.nowMs();
    const firstClaimWaitMs = this.#firstClaimAtMs + MAX_FIRST_CLAIM_WAIT_MS - nowMs;
    if (this.#firstClaimJob !== undefined && firstClaimWaitMs > 0) return firstClaimWaitMs;
    // If the worker lost its range without winning a job, try another free range before rescanning.
    if (this.#nextIndex >= this.#range.length && !this.#hasWon && this.#freeRanges.length > 0)
      this.#startRange();
    const name = this.#range[this.#nextIndex];
    this.#nextIndex += 1;
    if (name !== undefined) return name;
    const idleMs = (this.#idleUntilMs ?? 0) - nowMs;
    return idleMs > 0 ? idleMs : undefined;
  }

  onClaimResult(name: string, hasWon: boolean): void {
    if (!hasWon) this.onConflict(name);
    else this.#hasWon ||= this.#range.includes(name);
    this.onJobEnded(name);
  }

  /** Stops waiting for this job's claim. A job can also end without having been claimed. */
  onJobEnded(name: string): void {
    if (name === this.#firstClaimJob) this.#firstClaimJob = undefined;
  }

  /** Records that another worker took this job, and leaves the rest of the range to that worker. */
  onConflict(name: string): void {
    const index = this.#range.indexOf(name);
    if (index < 0) return;
    this.#range.length = index;
    this.#sawConflict = true;
  }

  #startRange(): void {
    // Without competition, take the oldest range. With competition, choose at random, because
    // workers that all tried the oldest range would mostly conflict.
    const choices = this.#sawConflict ? this.#freeRanges.length : 1;
    this.#range = this.#freeRanges.splice(this.#randomIndex(choices), 1)[0] ?? [];
    this.#nextIndex = 0;
    this.#hasWon = false;
    this.#firstClaimJob = undefined;
  }

  #randomIndex(count: number): number {
    return count > 1 ? this.connection.randomHash() % count : 0;
  }
}

/**
 * Splits the due jobs into ranges. If a job was deleted or changed between the two scans, another
 * worker has claimed it, and will probably claim the following jobs too. The changed job therefore
 * starts a busy range.
 */
function splitIntoRanges(before: CachedJobs, now: CachedJobs, wallMs: number): Range[] {
  const names = [...new Set([...before.keys(), ...now.keys()])].sort();
  const isPossibleBoundary = names.map(
    (name) => ((now.get(name) ?? before.get(name))?.hash ?? 0) % BOUNDARY_SPACING_JOBS === 0,
  );
  let range: Range = { jobs: [], isBusy: false };
  const ranges = [range];
  for (const [index, name] of names.entries()) {
    const [old, job] = [before.get(name), now.get(name)];
    // The job has been deleted, or has changed.
    const isBusy = !job || (!!old && compareVersions(old.version, job.version) !== 0);
    const startsRange =
      isPossibleBoundary[index] &&
      !isPossibleBoundary.slice(index + 1, index + BOUNDARY_SPACING_JOBS).includes(true);
    if (isBusy || startsRange) {
      range = { jobs: [], isBusy };
      ranges.push(range);
    }
    if (!isBusy && job.dueAtMs <= wallMs) range.jobs.push(name);
  }
  return ranges;
}
