// Implements `queue.work`. A worker runs two loops. The main loop (`#startNextJob`) selects jobs
// and starts an attempt at each. The other loop watches the queue, and wakes the main loop.
//
// An attempt first *claims* its job with a compare-and-set, which gives the worker a lease on it. A
// *suspect* is a job whose lease expired, so it may have crashed its previous worker. Suspects run
// one at a time, and the others are *deferred* meanwhile.

import { KvError } from '../../../core/errors.js';
import { callGuarded } from '../../api/callback-errors.js';
import { isResponseToAbort, isRetryable, warnOfError } from '../../api/error-warnings.js';
import { checkFunction, checkInteger } from '../../api/checks.js';
import { isTransient } from '../../api/failures.js';
import { LinkedList } from '../../../core/linked-list.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import { JobSelector } from './job-selector.js';
import { JobAttempt, warnOfFailedJob, type WorkerContext } from './job-attempt.js';
import {
  DEFAULT_BACKOFF_MS,
  DEFAULT_JOB_LEASE_MS,
  DEFAULT_RETRIES,
  MAX_BACKOFF_MS,
  MAX_JOB_LEASE_MS,
  MIN_JOB_LEASE_MS,
} from './job-claim.js';
import {
  AFTER_LAST_KEY,
  moveUnreadableJob,
  jobKeyToText,
  UnreadableJob,
  type QueueKeys,
} from './job-record.js';
import { JobSharding } from './job-sharding.js';
import type { JobHandler, QueueWorker, StopOptions, WorkOptions } from '../../api/types/queues.js';
import { getWorkerScheduler } from './worker-scheduler.js';
import { SuspectJobs } from './suspect-jobs.js';
import { HANDLER_GRACE_MS, parseStopTimeout } from '../stop-options.js';
import { TaskGroup } from '../task-group.js';
import { checkOptions, listOptions } from '../../api/unknown-options.js';

const WORK_OPTIONS = listOptions<WorkOptions>()([
  'concurrency',
  'retries',
  'backoffMs',
  'leaseMs',
  'timeoutMs',
  'onError',
]);

/** How often a worker checks whether a deferred suspect may start. The check sends no request. */
const SUSPECT_CHECK_MS = 100;
/**
 * A worker counts as fast if its handlers together finish a job at least this often. `JobSelector`
 * uses a cheaper strategy for a fast worker that has a backlog.
 */
const FAST_JOB_INTERVAL_MS = 8;
const MAX_CONCURRENCY = 1_000;
const MAX_JOB_TIMEOUT_MS = 86_400_000;
/** How long a loop or an attempt pauses after an error. */
const ERROR_PAUSE_MS = 1_000;
/**
 * How long `stop` waits for the jobs of unfinished handlers to be requeued. Those jobs are delayed
 * by the same time, so that they become due only when `stop` has returned.
 */
const REQUEUE_WAIT_MS = 500;

/**
 * Starts a worker. `keys` must keep working while the connection closes, so that running jobs can
 * be requeued.
 */
export function startWorker<T>(
  keys: QueueKeys<T>,
  handler: JobHandler<T>,
  options: WorkOptions,
): QueueWorker {
  checkOptions('queue.work', WORK_OPTIONS, options);
  keys.connection.checkOpen();
  return new Worker(keys, handler, options);
}

/**
 * The default `onError` emits a warning, except for a request that can be retried, and for a
 * handler that throws because a shutdown has interrupted it.
 */
function createDefaultOnError<T>(keys: QueueKeys<T>): NonNullable<WorkOptions['onError']> {
  return (error, job) => {
    if (job === undefined) {
      if (isRetryable(error)) return;
      const subject = 'A Quorate queue worker is continuing after an error';
      return warnOfError(keys.connection, subject, error);
    }
    // A job's time limit and a lost lease abort the signal with TIMED_OUT.
    const isShutdown = (job.signal.reason as KvError | undefined)?.code !== 'TIMED_OUT';
    if (!(isShutdown && isResponseToAbort(error, job.signal))) warnOfFailedJob(keys, job, error);
  };
}

class Worker<T> implements QueueWorker {
  readonly #context: WorkerContext<T>;
  readonly #handler: JobHandler<T>;
  readonly #concurrency: number;
  readonly #selector: JobSelector<T>;
  /** A claim's id is this random prefix plus a counter, which is cheaper than a new random id. */
  readonly #claimPrefix: string;
  #claimCount = 0;
  readonly #suspects: SuspectJobs<T>;
  /** Aborted when the worker stops claiming jobs. */
  readonly #stopping = new AbortController();
  /** Aborted when the timeout of `stop` elapses, which interrupts the running handlers. */
  readonly #aborting = new AbortController();
  /** How many attempts have started, and have not stored their results yet. */
  #runningCount = 0;
  /** The attempts whose handlers have not ended yet. Only these count against `concurrency`. */
  readonly #handling = new LinkedList<JobAttempt<T>>();
  /** The two loops and the attempts, which `stop` waits for. */
  readonly #tasks: TaskGroup;
  /** Ends the main loop's sleep. */
  #wake: (() => void) | undefined;
  /**
   * Whether `#notify` was called during the current iteration, in which case the loop must not
   * sleep.
   */
  #wasNotified = false;
  /** A moving average of the time that a handler takes. */
  #averageHandlerMs = 0;

  constructor(keys: QueueKeys<T>, handler: JobHandler<T>, options: WorkOptions) {
    this.stop = this.stop.bind(this);
    const { timeoutMs, onError = createDefaultOnError(keys) } = options;
    checkFunction('onError', onError);
    const { signal } = this.#stopping;
    this.#handler = handler;
    this.#concurrency = checkInteger('concurrency', options.concurrency ?? 1, 1, MAX_CONCURRENCY);
    this.#context = {
      ...keys,
      retries: checkInteger(
        'retries',
        options.retries ?? DEFAULT_RETRIES,
        0,
        Number.MAX_SAFE_INTEGER,
      ),
      backoffMs: checkInteger(
        'backoffMs',
        options.backoffMs ?? DEFAULT_BACKOFF_MS,
        0,
        MAX_BACKOFF_MS,
      ),
      leaseMs: checkInteger(
        'leaseMs',
        options.leaseMs ?? DEFAULT_JOB_LEASE_MS,
        MIN_JOB_LEASE_MS,
        MAX_JOB_LEASE_MS,
      ),
      timeoutMs:
        timeoutMs === undefined
          ? undefined
          : checkInteger('timeoutMs', timeoutMs, 1, MAX_JOB_TIMEOUT_MS),
      report: (error, job) =>
        callGuarded(keys.connection, () => onError(error, job), /* label */ 'An onError'),
      stopping: signal,
      aborting: this.#aborting.signal,
    };
    const sharding = new JobSharding(keys.connection);
    this.#claimPrefix = sharding.newClaimId();
    this.#selector = new JobSelector(keys, sharding);
    this.#suspects = new SuspectJobs(keys, this.#selector);
    linkToSignal(keys.connection.closingSignal, this.#stopping);
    signal.addEventListener('abort', () => this.#notify());
    this.#tasks = new TaskGroup(keys.connection);
    this.#repeat(() => this.#selector.runWatch(signal, () => this.#notify()));
    this.#repeat(() => this.#startNextJob(signal));
    const scheduler = getWorkerScheduler(keys.connection);
    const moveStrayKeys = () => scheduler.runScan(() => this.#moveStrayKeys(signal), signal);
    this.#tasks.start(() => this.#runWithRetries(moveStrayKeys));
  }

  async stop(options?: StopOptions): Promise<void> {
    const { connection } = this.#context;
    const timeoutMs = parseStopTimeout('worker.stop', options);
    const deadline = new AbortController();
    if (timeoutMs !== undefined) void this.#abortAfter(timeoutMs, deadline);
    this.#stopping.abort();
    unlinkFromSignal(connection.closingSignal, this.#stopping);
    await this.#tasks.waitForAll(deadline.signal);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /**
   * Enforces the timeout of `stop`: interrupts the handlers, requeues their jobs, and finally
   * aborts `stopWaiting`, which lets `stop` return. Each pause ends early if all tasks have ended.
   */
  async #abortAfter(timeoutMs: number, stopWaiting: AbortController): Promise<void> {
    const { connection, report, retries } = this.#context;
    await connection.pause(timeoutMs, this.#tasks.allEnded);
    this.#aborting.abort(new KvError('CANCELLED', 'The worker was stopped.'));
    await connection.pause(HANDLER_GRACE_MS, this.#tasks.allEnded);
    // If the leases of running jobs expired, the next worker would mistake this stop for a crash.
    // So requeue the jobs. With `retries: 0`, a job must not run twice, and is left alone.
    if (retries > 0)
      for (const attempt of this.#handling.toArray())
        this.#tasks.start(() => attempt.requeueWithoutPenalty(REQUEUE_WAIT_MS).catch(report));
    await connection.pause(REQUEUE_WAIT_MS, this.#tasks.allEnded);
    stopWaiting.abort();
  }

  /** Runs one iteration of the main loop: starts the next job, or sleeps until there may be one. */
  async #startNextJob(signal: AbortSignal): Promise<void> {
    this.#wasNotified = false;
    // The next job can be claimed while the result of the previous one is still being stored. So
    // each unit of concurrency allows two attempts: one in its handler, and one storing its result.
    const hasCapacity =
      this.#handling.size < this.#concurrency && this.#runningCount < 2 * this.#concurrency;
    if (!hasCapacity) return this.#sleep();
    const isFast = this.#averageHandlerMs <= FAST_JOB_INTERVAL_MS * this.#concurrency;
    // The result is a job, the milliseconds until there may be one, or undefined to try again now.
    const next = await (this.#suspects.hasStartableDeferred
      ? this.#suspects.takeDeferred(signal)
      : this.#selector.next(isFast, signal));
    if (next === undefined || signal.aborted) return;
    if (typeof next === 'number')
      return this.#sleep(this.#suspects.hasDeferred ? Math.min(next, SUSPECT_CHECK_MS) : next);
    const { key, value, version } = next;
    if (value instanceof UnreadableJob) {
      const moving = moveUnreadableJob(this.#context, { key, value, version });
      // The move resolves with the error that tells the application about the invalid value.
      return this.#context.report(
        await moving.finally(() => this.#selector.onJobEnded(jobKeyToText(key))),
      );
    }
    // A due job that still has a claim was never finished by its last worker. It is a suspect only
    // if it has attempts left, because otherwise its handler will not run again.
    const isSuspect = value.claim !== undefined && value.attempts <= this.#context.retries;
    if (isSuspect && !this.#suspects.mayStart) return this.#suspects.defer(key);
    const claimId = `${this.#claimPrefix}-${this.#claimCount++}`;
    const attempt = new JobAttempt(this.#context, { key, value, version }, claimId);
    if (isSuspect) this.#suspects.onAttemptStarted(attempt);
    this.#runningCount++;
    const stopHandling = this.#handling.add(attempt);
    // Run it as a call of the connection, so that `close` waits until the job is finished or
    // requeued.
    this.#tasks.start(() => this.#context.connection.call(() => this.#run(attempt, stopHandling)));
  }

  /** Claims and runs a job. `stopHandling` removes the attempt from `#handling`. */
  async #run(attempt: JobAttempt<T>, stopHandling: () => void): Promise<void> {
    const { connection } = this.#context;
    try {
      const hasWon = await attempt.claim();
      const claimedAtMs = connection.nowMs();
      this.#selector.onClaimResult(attempt.name, hasWon);
      this.#notify();
      if (hasWon)
        await attempt.run(this.#handler, () => {
          // The handler has ended, although its result is not stored yet. Let the next job start,
          // and give the handler's duration a weight of 1/8 in the average.
          this.#averageHandlerMs += (connection.nowMs() - claimedAtMs - this.#averageHandlerMs) / 8;
          stopHandling();
          this.#notify();
        });
    } catch (error) {
      this.#context.report(error);
      await connection.pause(ERROR_PAUSE_MS, this.#stopping.signal);
    }
    this.#selector.onJobEnded(attempt.name, attempt.isFinished);
    stopHandling();
    this.#runningCount--;
    this.#suspects.onAttemptEnded(attempt);
    this.#notify();
  }

  /**
   * Moves away invalid values whose keys sort after all timestamps, such as keys that start with a
   * letter. Scans for due jobs end at the current time and never reach them.
   */
  async #moveStrayKeys(signal: AbortSignal): Promise<void> {
    const strays = this.#context.jobs.scan({ gte: AFTER_LAST_KEY, signal });
    for await (const { key, value, version } of strays)
      if (value instanceof UnreadableJob)
        this.#context.report(await moveUnreadableJob(this.#context, { key, value, version }));
  }

  /** Starts a task that runs `step` in a loop, with a pause after each failure. */
  #repeat(step: () => Promise<void>): void {
    this.#tasks.start(async () => {
      while (!this.#stopping.signal.aborted)
        await step().catch((error) => this.#reportAndPause(error));
    });
  }

  /** Runs `step` once, retrying it after transient failures. */
  async #runWithRetries(step: () => Promise<void>): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      try {
        return await step();
      } catch (error) {
        await this.#reportAndPause(error);
        if (!isTransient(error)) return;
      }
    }
  }

  async #reportAndPause(error: unknown): Promise<void> {
    const { connection, stopping, report } = this.#context;
    if (!stopping.aborted) report(error);
    await connection.pause(ERROR_PAUSE_MS, stopping);
  }

  #notify(): void {
    this.#wasNotified = true;
    this.#wake?.();
  }

  /** Waits until `#notify` is called or `maxWaitMs` elapses. */
  async #sleep(maxWaitMs?: number): Promise<void> {
    if (this.#wasNotified) return;
    const cancel =
      maxWaitMs === undefined
        ? undefined
        : getWorkerScheduler(this.#context.connection).setAlarm(maxWaitMs, () => this.#notify());
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
    cancel?.();
  }
}
