// Claims jobs for workers in other processes, such as clients of the HTTP gateway. Each request for
// a job is a *waiter*. All waiters of one queue share a dispatcher, which finds jobs as a local
// worker does, and gives each job to the waiter that has waited longest.

import type { KvError } from '../../../core/errors.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { perConnection } from '../../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { viewOf } from '../../keys/view.js';
import { FULL_SCAN_INTERVAL_MS } from './full-scan-schedule.js';
import { JobClaim, WORKER_DIED } from './job-claim.js';
import {
  jobKeyToText,
  moveUnreadableJob,
  parseCustomId,
  UnreadableJob,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { JobSharding, STEAL_AFTER_MS } from './job-sharding.js';
import { JobCache, PAGE_JOBS, type JobValue } from './job-cache.js';
import { JobWatch } from './job-watch.js';
import type { ClaimTerms, JobReceipt } from './remote-job.js';
import { getWorkerScheduler } from './worker-scheduler.js';

/** How long a dispatcher without waiters keeps its watch and cache. */
const IDLE_MS = 10_000;
/** Limits the memory that is used if clients keep asking for different queues. */
const MAX_IDLE_DISPATCHERS = 64;

export interface ClaimOptions extends ClaimTerms {
  /** How long to wait for a job to become due. With 0, only a job that is due now is claimed. */
  readonly waitMs: number;
  /** Ends the wait. A job that is claimed after this signal has fired is requeued. */
  readonly signal: AbortSignal;
  /**
   * Lets the caller reserve memory for a job's data before the job is claimed. If it throws,
   * `claimJob` rejects, and the job loses no attempt.
   */
  readonly reserve: (data: unknown) => void;
  /** Undoes `reserve` if the job could not be claimed after all. */
  readonly release: () => void;
}

export interface ClaimedJob {
  readonly id: string;
  readonly data: unknown;
  /** Lets the remote worker renew or finish the job later. */
  readonly receipt: JobReceipt;
}

interface Waiter extends ClaimOptions {
  /** The monotonic time at which the wait ends. */
  readonly untilMs: number;
  /** Whether the claim of a job for this waiter is in flight. */
  isClaiming: boolean;
  readonly resolve: (job: ClaimedJob | undefined) => void;
  readonly reject: (error: unknown) => void;
}

/** A connection's dispatchers by queue prefix. `idle` has those without waiters, oldest first. */
const getDispatchers = perConnection(() => ({
  byPrefix: new Map<string, JobDispatcher>(),
  idle: new Set<JobDispatcher>(),
}));

/** Claims a job of the queue. Returns undefined if none became due within `waitMs`. */
export async function claimJob(
  keys: QueueKeys<unknown>,
  options: ClaimOptions,
): Promise<ClaimedJob | undefined> {
  const { connection, prefix } = keys;
  if (options.signal.aborted) return undefined;
  return connection.call(() => {
    const { byPrefix } = getDispatchers(connection);
    const dispatcher = byPrefix.get(prefix) ?? new JobDispatcher(keys);
    byPrefix.set(prefix, dispatcher);
    return dispatcher.claim(options);
  });
}

class JobDispatcher {
  /** In order of arrival. */
  readonly #waiters = new Set<Waiter>();
  /** Divides the jobs among the active workers, so that they rarely claim the same job. */
  readonly #sharding: JobSharding;
  readonly #cache: JobCache<unknown>;
  /** Keeps `#cache` current, and picks the next job from it. */
  readonly #watch: JobWatch<unknown>;
  readonly #stopping = new AbortController();
  #cancelIdleStop: CancelTimer | undefined;
  /** Ends the sleep of `#run`. */
  #wake: (() => void) | undefined;

  constructor(private readonly keys: QueueKeys<unknown>) {
    this.#sharding = new JobSharding(keys.connection);
    this.#cache = new JobCache(keys);
    this.#watch = new JobWatch(keys, this.#cache, this.#sharding);
    // The signal calls `this.abort` when the connection starts to close.
    linkToSignal(keys.connection.closingSignal, this);
    void this.#runWatch();
    void this.#run();
  }

  claim(options: ClaimOptions): Promise<ClaimedJob | undefined> {
    const { connection } = this.keys;
    const { signal, waitMs } = options;
    this.#clearIdle();
    return new Promise((resolve, reject) => {
      // If a claim is in flight, `#assign` ends the wait, because it may have to requeue the job.
      const onAbort = { abort: () => waiter.isClaiming || waiter.resolve(undefined) };
      const leave = (): void => {
        unlinkFromSignal(signal, onAbort);
        if (this.#waiters.delete(waiter) && this.#waiters.size === 0) this.#markIdle();
      };
      const waiter: Waiter = {
        ...options,
        untilMs: connection.nowMs() + waitMs,
        isClaiming: false,
        resolve(job) {
          leave();
          resolve(job);
        },
        reject(error) {
          leave();
          reject(error);
        },
      };
      this.#waiters.add(waiter);
      linkToSignal(signal, onAbort);
      this.#wake?.();
    });
  }

  /** Stops the dispatcher, because it is idle or the connection is closing. */
  abort(): void {
    const { connection, prefix } = this.keys;
    this.#stopping.abort();
    for (const waiter of this.#listUnserved()) waiter.resolve(undefined);
    this.#clearIdle();
    getDispatchers(connection).byPrefix.delete(prefix);
    unlinkFromSignal(connection.closingSignal, this);
    this.#wake?.();
  }

  /** Undoes `#markIdle`. */
  #clearIdle(): void {
    this.#cancelIdleStop?.();
    getDispatchers(this.keys.connection).idle.delete(this);
  }

  /** Schedules the stop of this dispatcher, which has no waiters left. */
  #markIdle(): void {
    if (this.#stopping.signal.aborted) return;
    const { connection } = this.keys;
    const { idle } = getDispatchers(connection);
    this.#cancelIdleStop = connection.timers.after(IDLE_MS, () => this.abort());
    const [oldest] = idle.add(this);
    if (idle.size > MAX_IDLE_DISPATCHERS) oldest?.abort();
  }

  /** Returns the waiters for which no claim is in flight. */
  #listUnserved(): Waiter[] {
    return [...this.#waiters].filter(({ isClaiming }) => !isClaiming);
  }

  /**
   * Restarts the watch after an error, without reporting it. Until then, periodic scans take its
   * place, and their errors reach the waiters.
   */
  async #runWatch(): Promise<void> {
    const { signal } = this.#stopping;
    while (!signal.aborted)
      await this.#watch
        .runWatch(signal, () => this.#wake?.())
        .catch(() => this.keys.connection.pause(FULL_SCAN_INTERVAL_MS, signal));
  }

  async #run(): Promise<void> {
    const scheduler = getWorkerScheduler(this.keys.connection);
    while (!this.#stopping.signal.aborted) {
      const woken = new Promise<void>((resolve) => (this.#wake = resolve));
      const sleepMs = await this.#dispatch().catch((error: unknown) => {
        for (const waiter of this.#listUnserved()) waiter.reject(error);
        return Infinity;
      });
      if (sleepMs <= 0) continue;
      const cancel =
        sleepMs === Infinity ? undefined : scheduler.setAlarm(sleepMs, () => this.#wake?.());
      await woken;
      cancel?.();
    }
  }

  /**
   * Starts the claim of one job, or ends the waits that have timed out. Returns how many
   * milliseconds to sleep, or Infinity to sleep until woken.
   */
  async #dispatch(): Promise<number> {
    const { connection } = this.keys;
    const { signal } = this.#stopping;
    const waiting = this.#listUnserved();
    if (waiting.length === 0) return Infinity;
    const nowMs = connection.nowMs();
    const timedOut = waiting.filter(({ untilMs }) => untilMs <= nowMs);
    // Scan the queue if the cache may be missing jobs. `isFast` would make the scan larger.
    await this.#watch.refresh(/* isFast */ false, signal);
    // A job that is assigned to another worker is normally left to that worker for a short time. A
    // waiter that has timed out cannot wait that long, so it steals the job at once.
    const stealAfterMs = timedOut.length > 0 ? 0 : STEAL_AFTER_MS;
    // `next` is a job, or the milliseconds until there may be one.
    let next = await this.#watch.next(signal, stealAfterMs);
    // A request with `waitMs: 0` must find a job that was added just before it. The watch may not
    // have reported that job yet, so scan the queue.
    if (typeof next === 'number' && timedOut.some(({ waitMs }) => waitMs === 0)) {
      const reload = () => this.#cache.reload(PAGE_JOBS, signal);
      await getWorkerScheduler(connection).runScan(reload, signal);
      next = await this.#watch.next(signal, /* stealAfterMs */ 0);
    }
    if (typeof next !== 'number') {
      void this.#assign(next);
      return 0;
    }
    for (const waiter of timedOut) waiter.resolve(undefined);
    const endsMs = this.#listUnserved().map(({ untilMs }) => untilMs - connection.nowMs());
    // Sleep for at least 1 ms between searches, but not beyond the end of any wait.
    return Math.min(Math.max(next, 1), ...endsMs);
  }

  /**
   * Tries to claim the job for the first waiter, which stays first in line if the claim is lost.
   */
  async #assign({ key, value, version }: FoundJob<JobValue<unknown>>): Promise<void> {
    const [waiter] = this.#listUnserved();
    if (waiter !== undefined) {
      waiter.isClaiming = true;
      try {
        let job: ClaimedJob | undefined;
        if (value instanceof UnreadableJob)
          await moveUnreadableJob(this.keys, { key, value, version });
        else {
          waiter.reserve(value.data);
          job = await this.#take({ key, value, version }, waiter);
          if (job === undefined) waiter.release();
        }
        waiter.isClaiming = false;
        // A waiter keeps trying while jobs are due, but each of them may turn out to be taken or
        // out of attempts. So it gives up one request timeout after the end of its wait.
        const { connection, jobs } = this.keys;
        const isLongPastWait =
          connection.nowMs() > waiter.untilMs + viewOf(jobs).profile.write.timeoutMs;
        if (job || isLongPastWait || waiter.signal.aborted || this.#stopping.signal.aborted)
          waiter.resolve(job);
      } catch (error) {
        waiter.reject(error);
      }
    }
    // The dispatcher does not follow a job after its claim, so it is done with the job either way.
    this.#cache.onJobEnded(jobKeyToText(key), /* isDeleted */ false);
    this.#wake?.();
  }

  /**
   * Returns undefined if the claim is lost, the job has no attempts left, or the waiter has left.
   */
  async #take(
    found: FoundJob<JobRecord<unknown>>,
    { leaseMs, retries, backoffMs, signal }: Waiter,
  ): Promise<ClaimedJob | undefined> {
    const { key, value } = found;
    const claim = new JobClaim(this.keys, key, this.#sharding.newClaimId());
    const giveBack = () => claim.requeue(value.attempts, /* delayMs */ 0);
    const hasWon = await claim.take(found, leaseMs, retries).catch((error: KvError) => {
      // The claim may have taken effect and used up an attempt, so try to undo it. If that fails
      // too, the job becomes due when the lease expires.
      if (error.outcome === 'unknown') giveBack().catch(() => {});
      // Another worker has finished the job with a QUORUM delete. The key has thereby lost its
      // deduplication table, and refuses compare-and-sets that were stamped earlier.
      if (error.code === 'REFUSED') return false;
      throw error;
    });
    this.#watch.onClaimResult(hasWon);
    if (!hasWon) return undefined;
    // If the job has no attempts left, its last attempt stored no result, so its worker has died.
    if (value.attempts > retries) {
      await claim.moveToDeadLetters(WORKER_DIED, leaseMs);
      return undefined;
    }
    if (signal.aborted) {
      await giveBack();
      return undefined;
    }
    const name = jobKeyToText(key);
    const attempt = value.attempts + 1;
    const receipt = { key, claimId: claim.id, attempt, leaseMs, retries, backoffMs };
    return { id: parseCustomId(name) ?? name, data: value.data, receipt };
  }
}
