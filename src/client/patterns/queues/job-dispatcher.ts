// Claims jobs for workers in other processes. All waiting claims of one queue share a dispatcher,
// which finds jobs as a worker does, and gives each to the claim that has waited longest.

import type { KvError } from '../../../core/errors.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { perConnection } from '../../connection/connection.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { viewOf } from '../../keys/view.js';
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
import { JobSharding } from './job-sharding.js';
import { JobView, PAGE_JOBS, SWEEP_MS, type JobValue } from './job-cache.js';
import { JobWatch } from './job-watch.js';
import type { ClaimTerms, JobReceipt } from './remote-job.js';
import { getWorkerScheduler } from './worker-scheduler.js';

/** How long a dispatcher keeps its watch and view for the next claim. */
const IDLE_MS = 10_000;
/** Bounds the memory of a connection whose clients use ever new queue names. */
const MAX_IDLE_DISPATCHERS = 64;

export interface ClaimOptions extends ClaimTerms {
  readonly waitMs: number;
  /** Ends the claim without a job. */
  readonly signal: AbortSignal;
  /** Called before a job is taken. If it throws, the claim fails, and the job loses no attempt. */
  readonly reserve?: (data: unknown) => void;
  /** Called if the claim did not get that job after all. */
  readonly release?: () => void;
}

export interface ClaimedJob {
  readonly id: string;
  readonly data: unknown;
  readonly receipt: JobReceipt;
}

interface Waiter extends ClaimOptions {
  /** The monotonic time at which the wait ends. */
  readonly untilMs: number;
  /** Whether a job is being claimed for it. */
  isClaiming: boolean;
  readonly resolve: (job: ClaimedJob | undefined) => void;
  readonly reject: (error: unknown) => void;
}

/** A connection's dispatchers by queue prefix, and those without waiters, oldest first. */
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
  readonly #sharding: JobSharding;
  readonly #view: JobView<unknown>;
  readonly #watch: JobWatch<unknown>;
  readonly #stopping = new AbortController();
  #cancelIdleStop: CancelTimer | undefined;
  #wake: (() => void) | undefined;

  constructor(private readonly keys: QueueKeys<unknown>) {
    this.#sharding = new JobSharding(keys.connection);
    this.#view = new JobView(keys);
    this.#watch = new JobWatch(keys, this.#view, this.#sharding);
    linkToSignal(keys.connection.closingSignal, this);
    void this.#runWatch();
    void this.#run();
  }

  claim(options: ClaimOptions): Promise<ClaimedJob | undefined> {
    const { connection } = this.keys;
    const { signal, waitMs } = options;
    this.#markBusy();
    return new Promise((resolve, reject) => {
      // A claim in flight must end first, because it may have to give its job back.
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

  /** Stops the dispatcher. */
  abort(): void {
    const { connection, prefix } = this.keys;
    this.#stopping.abort();
    for (const waiter of this.#listWaiting()) waiter.resolve(undefined);
    this.#markBusy();
    getDispatchers(connection).byPrefix.delete(prefix);
    unlinkFromSignal(connection.closingSignal, this);
    this.#wake?.();
  }

  #markBusy(): void {
    this.#cancelIdleStop?.();
    getDispatchers(this.keys.connection).idle.delete(this);
  }

  #markIdle(): void {
    if (this.#stopping.signal.aborted) return;
    const { connection } = this.keys;
    const { idle } = getDispatchers(connection);
    this.#cancelIdleStop = connection.timers.after(IDLE_MS, () => this.abort());
    const [oldest] = idle.add(this);
    if (idle.size > MAX_IDLE_DISPATCHERS) oldest?.abort();
  }

  #listWaiting(): Waiter[] {
    return [...this.#waiters].filter(({ isClaiming }) => !isClaiming);
  }

  /** While the watch fails, scans take its place, and report the error to the waiters. */
  async #runWatch(): Promise<void> {
    const { signal } = this.#stopping;
    while (!signal.aborted)
      await this.#watch
        .runWatch(signal, () => this.#wake?.())
        .catch(() => this.keys.connection.pause(SWEEP_MS, signal));
  }

  async #run(): Promise<void> {
    const scheduler = getWorkerScheduler(this.keys.connection);
    while (!this.#stopping.signal.aborted) {
      const woken = new Promise<void>((resolve) => (this.#wake = resolve));
      const sleepMs = await this.#dispatch().catch((error: unknown) => {
        for (const waiter of this.#listWaiting()) waiter.reject(error);
        return Infinity;
      });
      if (sleepMs <= 0) continue;
      const cancel =
        sleepMs === Infinity ? undefined : scheduler.setAlarm(sleepMs, () => this.#wake?.());
      await woken;
      cancel?.();
    }
  }

  /** Starts the claim of one job, or ends the waits that are over. Returns how long to sleep. */
  async #dispatch(): Promise<number> {
    const { connection } = this.keys;
    const { signal } = this.#stopping;
    const waiting = this.#listWaiting();
    if (waiting.length === 0) return Infinity;
    const nowMs = connection.nowMs();
    const overdue = waiting.filter(({ untilMs }) => untilMs <= nowMs);
    await this.#watch.refresh(/* isFast */ false, signal);
    // A waiter that is about to give up cannot leave a job to other workers first.
    let next = await this.#watch.next(signal, overdue.length > 0 ? 0 : undefined);
    // The watch may not have delivered a job that was added just before a claim that does not wait.
    if (typeof next === 'number' && overdue.some(({ waitMs }) => waitMs === 0)) {
      const rebuild = () => this.#view.rebuild(PAGE_JOBS, signal);
      await getWorkerScheduler(connection).runScan(rebuild, signal);
      next = await this.#watch.next(signal, 0);
    }
    if (typeof next !== 'number') {
      void this.#assign(next);
      return 0;
    }
    for (const waiter of overdue) waiter.resolve(undefined);
    const endsMs = this.#listWaiting().map(({ untilMs }) => untilMs - connection.nowMs());
    return Math.min(Math.max(next, 1), ...endsMs);
  }

  /** Tries to claim the job for the first waiter, which keeps its place if that fails. */
  async #assign({ key, value, version }: FoundJob<JobValue<unknown>>): Promise<void> {
    const [waiter] = this.#listWaiting();
    if (waiter !== undefined) {
      waiter.isClaiming = true;
      try {
        let job: ClaimedJob | undefined;
        if (value instanceof UnreadableJob)
          await moveUnreadableJob(this.keys, { key, value, version });
        else {
          waiter.reserve?.(value.data);
          job = await this.#take({ key, value, version }, waiter);
          if (job === undefined) waiter.release?.();
        }
        waiter.isClaiming = false;
        // A long run of jobs that turn out to be taken or dead must not hold the waiter forever.
        const { connection, jobs } = this.keys;
        const isLate = connection.nowMs() > waiter.untilMs + viewOf(jobs).profile.write.timeoutMs;
        if (job || isLate || waiter.signal.aborted || this.#stopping.signal.aborted)
          waiter.resolve(job);
      } catch (error) {
        waiter.reject(error);
      }
    }
    this.#view.onJobEnded(jobKeyToText(key), /* isDeleted */ false);
    this.#wake?.();
  }

  async #take(
    found: FoundJob<JobRecord<unknown>>,
    { leaseMs, retries, backoffMs, signal }: Waiter,
  ): Promise<ClaimedJob | undefined> {
    const { key, value } = found;
    const claim = new JobClaim(this.keys, key, this.#sharding.newClaim());
    const giveBack = () => claim.requeue(value.attempts, 0);
    const hasWon = await claim.take(found, leaseMs, retries).catch((error: KvError) => {
      // The claim may have used up an attempt. If this fails too, the job waits for the lease to end.
      if (error.outcome === 'unknown') giveBack().catch(() => {});
      // The key of a job that another worker has finished refuses earlier requests.
      if (error.code === 'REFUSED') return false;
      throw error;
    });
    this.#watch.onClaimResult(hasWon);
    if (!hasWon) return undefined;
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
