// Implements `queue.work`. A worker runs two loops: one watches the queue, and the other picks due
// jobs and starts an attempt for each, up to its concurrency limit. Suspects, which are jobs whose
// lease expired and that may have crashed their previous worker, run one at a time.

import { KvError } from '../../core/errors.js';
import { callGuarded, reasonOf } from '../reason.js';
import { checkFunction, checkInteger } from '../requests/request-options.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import { DueJobs } from './due-jobs.js';
import { Attempt, HANDLER_GRACE_MS, MAX_BACKOFF_MS, type Work } from './job.js';
import { AFTER_LAST_KEY, setAside, textOf, Unreadable, type QueueKeys } from './job-record.js';
import { JobSharding } from './job-sharding.js';
import { SWEEP_MS } from './job-view.js';
import { isTransient } from '../pattern-context.js';
import type { Job, JobHandler, QueueWorker, StopOptions, WorkOptions } from './queue-types.js';
import { schedulerOf } from './scheduler.js';
import { Suspects } from './suspects.js';
import { Tasks } from '../tasks.js';
import { checkOptions, KNOWN, reportUnknown } from '../requests/known-options.js';

/** How often a worker checks whether a deferred suspect may start. The check sends no request. */
const SUSPECT_CHECK_MS = 100;
/**
 * A worker counts as fast if its handlers together finish a job at least this often. Fast workers
 * claim ranges of jobs from a backlog.
 */
const FAST_MS = 8;
const DAY_MS = 86_400_000;
/** How long `stop` waits for the jobs of unfinished handlers to be requeued. */
const GIVE_BACK_MS = 500;

/**
 * Starts a worker. `keys` must keep working while the connection closes, so that running jobs can
 * be requeued.
 */
export function startWorker<T>(
  keys: QueueKeys<T>,
  handler: JobHandler<T>,
  options: WorkOptions,
): QueueWorker {
  checkOptions(keys.connection, 'queue.work', KNOWN.work, options);
  checkFunction('handler', handler);
  keys.connection.checkOpen();
  return new Worker(keys, handler, options);
}

/** The default `onError`. It ignores handler failures and retryable errors. */
function warnIfLasting(error: unknown, job?: Job): void {
  if (job !== undefined || (error instanceof KvError && error.retryable)) return;
  process.emitWarning(
    `A worker of a Quorate queue continues after an error: ${reasonOf(error, 2_000)}`,
  );
}

class Worker<T> implements QueueWorker {
  readonly #work: Work<T>;
  readonly #handler: JobHandler<T>;
  readonly #concurrency: number;
  readonly #due: DueJobs<T>;
  readonly #sharding: JobSharding;
  readonly #suspects: Suspects<T>;
  /** Aborted when the worker stops claiming jobs. */
  readonly #stopping = new AbortController();
  /** Aborted when the timeout of `stop` elapses, which interrupts the running handlers. */
  readonly #aborting = new AbortController();
  /** The attempts whose results have not been stored yet. */
  readonly #running = new Set<Attempt<T>>();
  /** The attempts that count against `concurrency`: those whose handlers are still awaited. */
  readonly #handling = new Set<Attempt<T>>();
  readonly #tasks: Tasks;
  #wake: (() => void) | undefined;
  /**
   * Whether `#notify` was called during the current iteration, in which case the loop must not
   * sleep.
   */
  #hasNews = false;
  /** A moving average of the time that a handler takes. */
  #handlerMs = 0;

  constructor(keys: QueueKeys<T>, handler: JobHandler<T>, options: WorkOptions) {
    const { timeoutMs, onError = warnIfLasting } = options;
    checkFunction('onError', onError);
    const { signal } = this.#stopping;
    this.#handler = handler;
    this.#concurrency = checkInteger('concurrency', options.concurrency ?? 1, 1, 1_000);
    this.#work = {
      ...keys,
      retries: checkInteger('retries', options.retries ?? 3, 0, Number.MAX_SAFE_INTEGER),
      backoffMs: checkInteger('backoffMs', options.backoffMs ?? 1_000, 0, MAX_BACKOFF_MS),
      leaseMs: checkInteger('leaseMs', options.leaseMs ?? 30_000, 100, DAY_MS),
      timeoutMs:
        timeoutMs === undefined ? undefined : checkInteger('timeoutMs', timeoutMs, 1, DAY_MS),
      report: (error, job) => callGuarded(() => onError(error, job), 'An onError'),
      stopping: signal,
      aborting: this.#aborting.signal,
    };
    this.#sharding = new JobSharding(keys.connection);
    this.#due = new DueJobs(keys, this.#sharding);
    this.#suspects = new Suspects(keys, this.#due);
    abortWith(keys.connection.leaving, this.#stopping);
    signal.addEventListener('abort', () => this.#notify());
    this.#tasks = new Tasks(keys.connection);
    this.#repeat(() => this.#due.follow(signal, () => this.#notify()));
    this.#repeat(() => this.#takeJob(signal));
    const scheduler = schedulerOf(keys.connection);
    const setAsideStrays = () => scheduler.scanInTurn(() => this.#setAsideStrays(signal), signal);
    this.#tasks.start(() => this.#untilDone(setAsideStrays));
  }

  async stop(options?: StopOptions): Promise<void> {
    const { connection } = this.#work;
    // When `stop` is registered as a SIGTERM listener, it receives the signal's name.
    if (typeof options !== 'string') reportUnknown(connection, 'worker.stop', KNOWN.stop, options);
    const timeoutMs = options?.timeoutMs;
    const deadline = new AbortController();
    if (timeoutMs !== undefined)
      void this.#abortAfter(checkInteger('timeoutMs', timeoutMs, 0, DAY_MS), deadline);
    this.#stopping.abort();
    releaseFrom(connection.leaving, this.#stopping);
    await this.#tasks.ended(deadline.signal);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /**
   * Enforces the timeout of `stop`: interrupts the handlers, requeues their jobs, and finally
   * aborts `deadline`.
   */
  async #abortAfter(timeoutMs: number, deadline: AbortController): Promise<void> {
    const { connection, report, retries } = this.#work;
    await connection.pause(timeoutMs, this.#tasks.over);
    this.#aborting.abort(new KvError('CANCELLED', 'The worker was stopped.'));
    await connection.pause(HANDLER_GRACE_MS, this.#tasks.over);
    // If the leases of running jobs expired, the next worker would mistake this stop for a crash.
    // Requeue the jobs, unless they must not run twice.
    if (retries > 0)
      for (const attempt of this.#handling)
        this.#tasks.start(() => attempt.giveBack(GIVE_BACK_MS).catch(report));
    await connection.pause(GIVE_BACK_MS, this.#tasks.over);
    deadline.abort();
  }

  /** Runs one iteration of the main loop: starts the next job, or sleeps until there may be one. */
  async #takeJob(signal: AbortSignal): Promise<void> {
    this.#hasNews = false;
    // The next job can be claimed while the result of the previous one is still being stored.
    const hasRoom =
      this.#handling.size < this.#concurrency && this.#running.size < 2 * this.#concurrency;
    if (!hasRoom) return this.#rest();
    const isFast = this.#handlerMs <= FAST_MS * this.#concurrency;
    const next = await (this.#suspects.hasNext
      ? this.#suspects.next(signal)
      : this.#due.next(isFast, signal));
    if (next === undefined || signal.aborted) return;
    if (typeof next === 'number')
      return this.#rest(this.#suspects.hasDeferred ? Math.min(next, SUSPECT_CHECK_MS) : next);
    const { key, value, version } = next;
    if (value instanceof Unreadable) {
      const settingAside = setAside(this.#work, { key, value, version });
      return this.#work.report(await settingAside.finally(() => this.#due.ended(textOf(key))));
    }
    const isSuspect = value.claim !== undefined && value.attempts <= this.#work.retries;
    if (isSuspect && !this.#suspects.mayStart) return this.#suspects.defer(key);
    const attempt = new Attempt(this.#work, { key, value, version }, this.#sharding.newClaim());
    if (isSuspect) this.#suspects.started(attempt);
    this.#running.add(attempt);
    this.#handling.add(attempt);
    // Run it as a call of the connection, so that `close` waits until the job is finished or
    // requeued.
    this.#tasks.start(() => this.#work.connection.call(() => this.#run(attempt)));
  }

  async #run(attempt: Attempt<T>): Promise<void> {
    const { connection } = this.#work;
    try {
      const hasWon = await attempt.claim();
      const claimedAtMs = connection.nowMs();
      this.#due.claimed(attempt.name, hasWon);
      this.#notify();
      if (hasWon)
        await attempt.run(this.#handler, () => {
          this.#handlerMs += (connection.nowMs() - claimedAtMs - this.#handlerMs) / 8;
          this.#handling.delete(attempt);
          this.#notify();
        });
    } catch (error) {
      this.#work.report(error);
      await connection.pause(SWEEP_MS, this.#stopping.signal);
    }
    this.#due.ended(attempt.name, attempt.isFinished);
    this.#handling.delete(attempt);
    this.#running.delete(attempt);
    this.#suspects.ended(attempt);
    this.#notify();
  }

  /**
   * Moves away invalid values whose keys sort after all timestamps, such as keys that start with a
   * letter. Scans for due jobs end at the current time and never reach them.
   */
  async #setAsideStrays(signal: AbortSignal): Promise<void> {
    const strays = this.#work.jobs.scan({ gte: AFTER_LAST_KEY, signal });
    for await (const { key, value, version } of strays)
      if (value instanceof Unreadable)
        this.#work.report(await setAside(this.#work, { key, value, version }));
  }

  /** Runs `step` again and again, with a pause after each failure. */
  #repeat(step: () => Promise<void>): void {
    this.#tasks.start(async () => {
      while (!this.#stopping.signal.aborted) await step().catch((error) => this.#failed(error));
    });
  }

  /** Runs `step` once, retrying it after transient failures. */
  async #untilDone(step: () => Promise<void>): Promise<void> {
    while (!this.#stopping.signal.aborted) {
      try {
        return await step();
      } catch (error) {
        await this.#failed(error);
        if (!isTransient(error)) return;
      }
    }
  }

  async #failed(error: unknown): Promise<void> {
    const { connection, stopping, report } = this.#work;
    if (!stopping.aborted) report(error);
    await connection.pause(SWEEP_MS, stopping);
  }

  #notify(): void {
    this.#hasNews = true;
    this.#wake?.();
  }

  /** Waits until `#notify` is called or `maxWaitMs` elapses. */
  async #rest(atMostMs?: number): Promise<void> {
    if (this.#hasNews) return;
    const cancel =
      atMostMs === undefined
        ? undefined
        : schedulerOf(this.#work.connection).setAlarm(atMostMs, () => this.#notify());
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
    cancel?.();
  }
}
