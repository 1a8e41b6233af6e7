// Finds the due jobs of a queue and claims them for *takers*: a worker in this process (worker.ts),
// or the waiting requests of workers behind the HTTP gateway (job-dispatcher.ts).
//
// A runner has two loops. The main loop selects jobs, and offers each to the takers. The other loop
// watches the queue, and wakes the main loop.

import { AsyncResource } from 'node:async_hooks';
import type { KvError } from '../../../core/errors.js';
import { DELETE } from '../../api/delete.js';
import { isTransient } from '../../api/failures.js';
import { perConnection } from '../../connection/connection.js';
import { readSendTime, type SendTime } from '../renewals.js';
import { FULL_SCAN_INTERVAL_MS } from './full-scan-schedule.js';
import type { JobValue } from './job-cache.js';
import { JobClaim } from './job-claim.js';
import {
  AFTER_LAST_KEY,
  isReplaced,
  jobKeyToText,
  moveUnreadableJob,
  parseJobId,
  parseOriginalDueAtMs,
  stateOf,
  UnreadableJob,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { JobSelector, type Urgency } from './job-selector.js';
import { JobSharding } from './job-sharding.js';
import { postpone, type ClaimTerms } from './job-terms.js';
import { addTick } from './repeating-jobs.js';
import { assessJob, SuspectJobs } from './suspect-jobs.js';
import { getWorkerScheduler } from './worker-scheduler.js';

/** The error in the dead letter of a job whose lease expired during its last attempt. */
const WORKER_DIED = 'The worker died or lost its connection.';
/** How often the runner checks whether a deferred suspect may start. The check sends no request. */
const SUSPECT_CHECK_MS = 100;
/** The pause after an error. */
export const ERROR_PAUSE_MS = 1_000;

/** Runs a request. It may repeat the request after transient failures. */
export type Send = <R>(request: () => Promise<R>) => Promise<R>;

export interface Demand extends Urgency {
  /** The `retries` of the taker that gets the next job. */
  readonly retries: number;
  /** Names the process in which that taker runs the job. Empty for this one. */
  readonly processName: string;
  /** Called if there is no job. Returns the milliseconds until the demand may have changed. */
  onNoJob?(): number;
}

export interface JobTakers<T> {
  /** Returns undefined if no taker can start a job. Call `wake` when that changes. */
  getDemand(): Demand | undefined;
  /** Must call `offer.claim` at once or never, and finally `offer.end`. */
  accept(offer: JobOffer<T>): void;
  /** The main loop could not look for a job. It tries again after the returned milliseconds. */
  onSearchFailed(error: unknown): number;
  /** Reports any other problem, after which the runner goes on. */
  report(error: unknown): void;
}

export interface JobOffer<T> {
  readonly data: T | undefined;
  /** If so, other jobs may wait for this one, so `end` must not be called while it runs. */
  readonly isSuspect: boolean;
  /** Returns undefined if another worker was faster, or the job must not run. */
  claim(terms: ClaimTerms, send: Send): Promise<ClaimedJob<T> | undefined>;
  /** Until then, the job is not offered again. */
  end(isDeleted: boolean): void;
}

export interface ClaimedJob<T> {
  readonly claim: JobClaim<T>;
  /** The job before the claim. */
  readonly record: JobRecord<T>;
  /** When the lease began: at the claim, or at the renewal that follows a slow claim. */
  readonly leaseSendTime: SendTime;
}

/** The running runners of a connection, by the id of their queue. */
const getRunners = perConnection(() => new Map<string, Set<JobRunner<unknown>>>());

/**
 * Stores a new job that is due. If a runner of this connection would run it next, the put is also
 * its claim, which saves a watch's report and a compare-and-set.
 */
export function putDueJob<T>(
  { connection, id, jobs }: QueueKeys<T>,
  key: string,
  record: JobRecord<T>,
): Promise<unknown> {
  for (const runner of getRunners(connection).get(id) ?? []) {
    const storing = runner.putClaimed(jobs, key, record);
    if (storing !== undefined) return storing;
  }
  return jobs.put(key, record);
}

export class JobRunner<T> {
  /** The async context in which takers get their jobs, whoever has added them. */
  readonly #scope = new AsyncResource('QuorateJobRunner');
  readonly #selector: JobSelector<T>;
  readonly #suspects: SuspectJobs<T>;
  /** A claim's id is this random prefix plus a counter, which is cheaper than a new random id. */
  readonly #claimPrefix: string;
  #claimCount = 0;
  /** Ends the main loop's sleep. */
  #endSleep: (() => void) | undefined;
  /** Whether `wake` was called during the current iteration, which therefore must not sleep. */
  #wasWoken = false;

  constructor(
    private readonly keys: QueueKeys<T>,
    private readonly takers: JobTakers<T>,
    /** Ends `run`. */
    private readonly stopping: AbortSignal,
  ) {
    const sharding = new JobSharding(keys.connection);
    this.#claimPrefix = sharding.newClaimId();
    this.#selector = new JobSelector(keys, sharding);
    this.#suspects = new SuspectJobs(keys, this.#selector, stopping);
    stopping.addEventListener('abort', () => this.wake());
  }

  /** Resolves when the runner has stopped. Never rejects. */
  async run(): Promise<void> {
    const { connection, id } = this.keys;
    const runners = getRunners(connection).get(id) ?? new Set();
    getRunners(connection).set(id, runners.add(this));
    await Promise.all([this.#watchQueue(), this.#offerJobs(), this.#moveStrayKeys()]);
    runners.delete(this);
    if (runners.size === 0) getRunners(connection).delete(id);
  }

  /** See {@link putDueJob}. Returns undefined if the job is not wanted, and so not stored. */
  putClaimed(
    jobs: QueueKeys<T>['jobs'],
    key: string,
    record: JobRecord<T>,
  ): Promise<void> | undefined {
    const { takers, stopping } = this;
    // If the put's response is lost, the claim may cost an attempt, which must not be the only one.
    const hasRetries = (takers.getDemand()?.retries ?? 0) > 0;
    if (stopping.aborted || !hasRetries || !this.#selector.isDrained) return undefined;
    const adderScope = new AsyncResource('QuorateJobAdder');
    let storing: Promise<void> | undefined;
    const offer: JobOffer<T> = {
      data: record.data,
      isSuspect: false,
      claim: (terms, send) =>
        this.#acquire(Buffer.from(key), record, terms, send, (claim) => {
          storing = adderScope.runInAsyncScope(() => claim.create(jobs, record, terms));
          // The adder gets the error.
          const onFailure = (error: KvError): boolean => {
            undoClaim(claim, record, terms, send, error);
            return false;
          };
          return storing.then(() => true, onFailure);
        }),
      end: (isDeleted) => this.#release(key, isDeleted),
    };
    this.#scope.runInAsyncScope(() => takers.accept(offer));
    return storing;
  }

  wake(): void {
    this.#wasWoken = true;
    this.#endSleep?.();
  }

  async #offerJobs(): Promise<void> {
    const { keys, takers, stopping } = this;
    while (!stopping.aborted) {
      this.#wasWoken = false;
      try {
        const sleepMs = await this.#offerNextJob();
        if (sleepMs !== undefined) await this.#sleep(sleepMs);
      } catch (error) {
        if (!stopping.aborted) await keys.connection.pause(takers.onSearchFailed(error), stopping);
      }
    }
  }

  /** Returns the milliseconds until there may be work, or undefined to go on at once. */
  async #offerNextJob(): Promise<number | undefined> {
    const { takers, stopping } = this;
    const demand = takers.getDemand();
    if (demand === undefined) return Infinity;
    const found = await (this.#suspects.hasStartableDeferred(demand.processName)
      ? this.#suspects.takeDeferred()
      : this.#selector.next(demand, stopping));
    if (found === undefined || stopping.aborted) return undefined;
    if (typeof found === 'number') {
      const suspectCheckMs = this.#suspects.hasDeferred ? SUSPECT_CHECK_MS : Infinity;
      return Math.min(found, suspectCheckMs, demand.onNoJob?.() ?? Infinity);
    }
    // A new job may have used up the capacity in the meantime.
    const taker = takers.getDemand();
    if (taker === undefined) this.#release(jobKeyToText(found.key), /* isDeleted */ false);
    else this.#offerOrDefer(found, taker);
    return undefined;
  }

  #offerOrDefer(found: FoundJob<JobValue<T>>, { retries, processName }: Demand): void {
    const suspicion = assessJob(found.value, retries);
    if (suspicion && !this.#suspects.mayStart(suspicion, processName))
      return this.#suspects.defer(found.key, suspicion);
    const endSuspect = suspicion && this.#suspects.start(suspicion, processName);
    this.takers.accept(this.#createOffer(found, endSuspect));
  }

  #createOffer(found: FoundJob<JobValue<T>>, endSuspect: (() => void) | undefined): JobOffer<T> {
    const { keys, takers, stopping } = this;
    const { key, value, version } = found;
    const name = jobKeyToText(key);
    /** Whether the job cannot be dealt with now, and must not be offered again at once. */
    let isBlocked = false;
    return {
      data: value instanceof UnreadableJob ? undefined : value.data,
      isSuspect: endSuspect !== undefined,
      claim: async (terms, send) => {
        if (value instanceof UnreadableJob)
          takers.report(await moveUnreadableJob(keys, { key, value, version }));
        else if (value.repeat)
          await addTick(keys, name).catch((error: unknown) => {
            isBlocked = true;
            takers.report(error);
          });
        else if (value.follows && !(await this.#dropPredecessor(value.follows))) isBlocked = true;
        else if (wasClaimedBefore(name, value) && (await this.#hasEnded(name, value)))
          await keys.jobs.cas(key, { expect: { version } }, DELETE);
        else {
          const take = (claim: JobClaim<T>) =>
            send(() => claim.take({ key, value, version }, terms)).catch((error: KvError) => {
              undoClaim(claim, value, terms, send, error);
              throw error;
            });
          return this.#acquire(key, value, terms, send, take);
        }
        return undefined;
      },
      end: (isDeleted) => {
        endSuspect?.();
        const release = () => this.#release(name, isDeleted);
        if (!isBlocked) return release();
        this.#selector.onJobDeferred(name);
        this.wake();
        void keys.connection.pause(FULL_SCAN_INTERVAL_MS, stopping).then(release);
      },
    };
  }

  #release(name: string, isDeleted: boolean): void {
    this.#selector.onJobEnded(name, isDeleted);
    this.wake();
  }

  /** Returns the job if it may run. `write` stores the claim, and returns whether it has won. */
  async #acquire(
    key: Uint8Array,
    record: JobRecord<T>,
    { leaseMs, retries }: ClaimTerms,
    send: Send,
    write: (claim: JobClaim<T>) => Promise<boolean>,
  ): Promise<ClaimedJob<T> | undefined> {
    const { connection } = this.keys;
    const claim = new JobClaim(this.keys, key, `${this.#claimPrefix}-${this.#claimCount++}`);
    let leaseSendTime = readSendTime(connection);
    const hasWon = await write(claim);
    this.#selector.onClaimResult(claim.name, hasWon);
    this.wake();
    if (!hasWon) return undefined;
    // If the job has no attempts left, its last attempt stored no result, so its worker has died.
    if (record.attempts > retries) {
      const error = record.error ?? WORKER_DIED;
      await send(() => claim.finish({ state: 'dead', error }, leaseMs));
      return undefined;
    }
    // After a slow response, little or none of the lease remains, so renew it before the job runs.
    // Unlike the monotonic clock, `sleepClock` keeps running while the machine sleeps.
    const isStale = connection.sleepClock.nowMs() - leaseSendTime.sentAtSleepClockMs >= leaseMs / 2;
    const renew = (): Promise<boolean> => {
      leaseSendTime = readSendTime(connection);
      return claim.renew(leaseMs);
    };
    return isStale && !(await send(renew)) ? undefined : { claim, record, leaseSendTime };
  }

  /**
   * Whether a job that has run before must not run again, because of a success or a replacement.
   */
  async #hasEnded(name: string, { claim }: JobRecord<T>): Promise<boolean> {
    const { jobs, ids } = this.keys;
    const [id, options] = [parseJobId(name), { consistency: 'LINEARIZABLE' } as const];
    const keyOfId = await ids.get(id, options);
    // Only a success deletes the index entry before the job. Running such a job again could undo
    // the work of a newer job with the same id.
    if (keyOfId === undefined) return id !== name && claim !== undefined;
    return isReplaced(name, keyOfId, (key) => jobs.get(key, options));
  }

  /** Deletes a job that was replaced. Returns false if it is still running. */
  async #dropPredecessor(key: string): Promise<boolean> {
    const { jobs, connection } = this.keys;
    const entry = await jobs.getEntry(key, { consistency: 'LINEARIZABLE' });
    if (entry === undefined) return true;
    if (stateOf(entry.value, connection.stamp().wallMs) === 'running') return false;
    return (await jobs.cas(key, { expect: { version: entry.version } }, DELETE)).swapped;
  }

  /** Restarts the watch after an error. Until then, periodic scans take its place. */
  async #watchQueue(): Promise<void> {
    while (!this.stopping.aborted)
      await this.#selector
        .runWatch(this.stopping, () => this.wake())
        .catch((error: unknown) => this.#reportAndPause(error));
  }

  /**
   * Moves away invalid values whose keys sort after all timestamps, such as keys that start with a
   * letter. Scans for due jobs end at the current time and never reach them.
   */
  async #moveStrayKeys(): Promise<void> {
    const { keys, takers, stopping: signal } = this;
    const move = async (): Promise<void> => {
      for await (const { key, value, version } of keys.jobs.scan({ gte: AFTER_LAST_KEY, signal }))
        if (value instanceof UnreadableJob)
          takers.report(await moveUnreadableJob(keys, { key, value, version }));
    };
    while (!signal.aborted) {
      try {
        return await getWorkerScheduler(keys.connection).runScan(move, signal);
      } catch (error) {
        await this.#reportAndPause(error);
        if (!isTransient(error)) return;
      }
    }
  }

  async #reportAndPause(error: unknown): Promise<void> {
    if (!this.stopping.aborted) this.takers.report(error);
    await this.keys.connection.pause(ERROR_PAUSE_MS, this.stopping);
  }

  /** Waits until `wake` is called or `maxWaitMs` elapses. */
  async #sleep(maxWaitMs: number): Promise<void> {
    if (this.#wasWoken) return;
    const scheduler = getWorkerScheduler(this.keys.connection);
    const cancel =
      maxWaitMs === Infinity ? undefined : scheduler.setAlarm(maxWaitMs, () => this.wake());
    await new Promise<void>((resolve) => (this.#endSleep = resolve));
    cancel?.();
  }
}

/** Only a claim makes a job's due time differ from that in its key. */
function wasClaimedBefore(name: string, { dueAtMs }: JobRecord<unknown>): boolean {
  return dueAtMs !== parseOriginalDueAtMs(name);
}

/**
 * A claim that failed with an unknown outcome may have used up an attempt, so this refunds it in
 * the background, for as long as `send` retries. Without the refund, the job becomes due when the
 * lease expires.
 */
function undoClaim<T>(
  claim: JobClaim<T>,
  { attempts }: JobRecord<T>,
  { leaseMs }: ClaimTerms,
  send: Send,
  { outcome }: KvError,
): void {
  if (outcome === 'unknown')
    send(() => claim.finish(postpone(attempts + 1, /* delayMs */ 0), leaseMs)).catch(() => {});
}
