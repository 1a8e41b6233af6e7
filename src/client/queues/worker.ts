import { KvError } from '../../core/errors.js';
import { callGuarded, reasonOf } from '../reason.js';
import { checkFunction, checkInteger } from '../requests/request-options.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import { DueJobs } from './due-jobs.js';
import { Attempt, MAX_BACKOFF_MS, type Work } from './job.js';
import {
  AFTER_LAST_KEY,
  setAside,
  textOf,
  Unreadable,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { JobSharding } from './job-sharding.js';
import { SWEEP_MS } from './job-view.js';
import { isTransient } from '../pattern-context.js';
import type { Job, JobHandler, QueueWorker, StopOptions, WorkOptions } from './queue-types.js';
import { Tasks } from '../tasks.js';
import { checkOptions, KNOWN, reportUnknown } from '../requests/known-options.js';

/** The wall clock may be set, so a worker looks at it this often. That sends nothing. */
const LOOK_MS = 100;
/** A worker is fast if it ends a job at least this often, all its handlers together. */
const FAST_MS = 8;
const DAY_MS = 86_400_000;
/** The time for aborted handlers to end, and for their jobs to be given back. */
const ABORT_GRACE_MS = 1_000;
/**
 * A handler may take hours. So a job that is to run alone does not wait for jobs of its worker that
 * have run this long, and only briefly for such a job of another worker of the connection.
 */
const DRAIN_MS = 60_000;
const OTHER_WORKER_MS = 5_000;
/** By connection: resolves when all its workers have ended the jobs that they run alone. */
const aloneUntil = new WeakMap<object, Promise<unknown>>();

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

function warnIfLasting(error: unknown, job?: Job): void {
  if (job !== undefined || (error instanceof KvError && error.retryable)) return;
  process.emitWarning(
    `A worker of a Quorate queue goes on after an error: ${reasonOf(error, 2_000)}`,
  );
}

class Worker<T> implements QueueWorker {
  readonly #work: Work<T>;
  readonly #handler: JobHandler<T>;
  readonly #concurrency: number;
  readonly #due: DueJobs<T>;
  readonly #sharding: JobSharding;
  readonly #stopping = new AbortController();
  readonly #aborting = new AbortController();
  /** Attempts until their results are stored. */
  readonly #running = new Set<Attempt<T>>();
  /** The attempts that count against `concurrency`: those whose handlers have not ended. */
  readonly #handling = new Set<Attempt<T>>();
  readonly #tasks: Tasks;
  #wake: (() => void) | undefined;
  #hasNews = false;
  /** A moving average of the time that a handler takes. */
  #handlerMs = 0;

  constructor(keys: QueueKeys<T>, handler: JobHandler<T>, options: WorkOptions) {
    const { onError = warnIfLasting } = options;
    checkFunction('onError', onError);
    const { signal } = this.#stopping;
    this.#handler = handler;
    this.#concurrency = checkInteger('concurrency', options.concurrency ?? 1, 1, 1_000);
    this.#work = {
      ...keys,
      retries: checkInteger('retries', options.retries ?? 3, 0, Number.MAX_SAFE_INTEGER),
      backoffMs: checkInteger('backoffMs', options.backoffMs ?? 1_000, 0, MAX_BACKOFF_MS),
      leaseMs: checkInteger('leaseMs', options.leaseMs ?? 30_000, 100, DAY_MS),
      report: (error, job) => callGuarded(() => onError(error, job), 'An onError'),
      stopping: signal,
      aborting: this.#aborting.signal,
    };
    this.#sharding = new JobSharding(keys.connection);
    this.#due = new DueJobs(keys, this.#sharding);
    abortWith(keys.connection.leaving, this.#stopping);
    signal.addEventListener('abort', () => this.#notify());
    this.#tasks = new Tasks(keys.connection);
    this.#repeat(() => this.#due.follow(signal, () => this.#notify()));
    this.#repeat(() => this.#takeJob(signal));
    this.#tasks.start(() => this.#untilDone(() => this.#setAsideStrays(signal)));
  }

  async stop(options?: StopOptions): Promise<void> {
    const { connection } = this.#work;
    // As a listener of SIGTERM it gets the name of the signal.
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

  async #abortAfter(timeoutMs: number, deadline: AbortController): Promise<void> {
    const { connection } = this.#work;
    await connection.pause(timeoutMs, this.#tasks.over);
    this.#aborting.abort(new KvError('CANCELLED', 'The worker was stopped.'));
    await connection.pause(ABORT_GRACE_MS, this.#tasks.over);
    deadline.abort();
  }

  async #takeJob(signal: AbortSignal): Promise<void> {
    this.#hasNews = false;
    // The next job is claimed while the result of the last one is stored.
    const hasRoom =
      this.#handling.size < this.#concurrency && this.#running.size < 2 * this.#concurrency;
    const isFast = this.#handlerMs <= FAST_MS * this.#concurrency;
    const next = hasRoom ? await this.#due.next(isFast, signal) : LOOK_MS;
    if (typeof next === 'number') return this.#rest(Math.min(next, LOOK_MS));
    const { key, value, version } = next;
    if (value instanceof Unreadable) {
      const settingAside = setAside(this.#work, { key, value, version });
      return this.#work.report(await settingAside.finally(() => this.#due.ended(textOf(key))));
    }
    const wasInterrupted = value.claim !== undefined && value.attempts <= this.#work.retries;
    if (wasInterrupted) await this.#runAlone({ key, value, version });
    else this.#start({ key, value, version });
  }

  /**
   * A job whose lease has run out may have crashed its process. If it does so again, it must not
   * use up the attempts of the jobs beside it.
   */
  async #runAlone(found: FoundJob<JobRecord<T>>): Promise<void> {
    const { connection, stopping } = this.#work;
    const isOld = ({ startedAtMs }: Attempt<T>) => connection.nowMs() - startedAtMs >= DRAIN_MS;
    await this.#until(() => [...this.#running].every(isOld));
    const before = aloneUntil.get(connection);
    const begun = new AbortController();
    const waited = connection.pause(OTHER_WORKER_MS, begun.signal, stopping);
    const own = Promise.race([before, waited]).then(() => {
      begun.abort();
      const attempt = this.#start(found);
      return this.#until(() => attempt === undefined || !this.#running.has(attempt));
    });
    const ended = Promise.allSettled([before, own]).then(() => undefined);
    aloneUntil.set(connection, ended);
    await own;
  }

  #start(found: FoundJob<JobRecord<T>>): Attempt<T> | undefined {
    if (this.#stopping.signal.aborted) return undefined;
    const attempt = new Attempt(this.#work, found, this.#sharding.newClaim());
    this.#running.add(attempt);
    this.#handling.add(attempt);
    this.#tasks.start(() => this.#run(attempt));
    return attempt;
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
    this.#due.ended(attempt.name);
    this.#handling.delete(attempt);
    this.#running.delete(attempt);
    this.#notify();
  }

  /** Scans for due jobs end at the present time, and never reach keys that begin with a letter. */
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

  /** Runs `step` once, and again after each failure of the cluster. */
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

  /** Also ends when the worker stops. */
  async #until(holds: () => boolean): Promise<void> {
    while (!holds() && !this.#stopping.signal.aborted) {
      this.#hasNews = false;
      await this.#rest(SWEEP_MS);
    }
  }

  #notify(): void {
    this.#hasNews = true;
    this.#wake?.();
  }

  async #rest(atMostMs: number): Promise<void> {
    if (this.#hasNews) return;
    const cancel = this.#work.connection.timers.after(atMostMs, () => this.#notify());
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
    cancel();
  }
}
