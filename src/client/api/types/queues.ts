/// <reference lib="esnext.disposable" preserve="true" />

/**
 * A job queue with at-least-once delivery. Jobs start roughly in order of their due time, and stay
 * in the queue until a handler succeeds or they become dead letters. `Stored` is the type of a
 * job's data before the schema has converted it, and `In` is the schema's input type.
 */
export interface Queue<T, Stored = T, In = never> {
  /**
   * Adds a job, and returns its ID once a majority of replicas has stored it on disk.
   * @throws NOT_SUPPORTED if you pass an `id` before the cluster upgrade is finalized.
   */
  add(data: T | In, options?: AddOptions): Promise<string>;
  /** Like `add`, but also reports whether the job was added or its `id` was already in use. */
  tryAdd(
    data: T | In,
    options: AddOptions & { readonly keepIdMs: number },
  ): Promise<AddResult<JobState | 'done'>>;
  tryAdd(data: T | In, options: AddOptions): Promise<AddResult>;
  /** Starts a worker. A job succeeds if `handler` returns before `job.signal` is aborted. */
  work(handler: JobHandler<T>, options?: WorkOptions): QueueWorker;
  /** Counts jobs by state. This reads the whole queue, and is not a consistent snapshot. */
  stats(): Promise<QueueStats>;
  /**
   * Lists the jobs that had run out of attempts when the iteration began. They are kept until you
   * retry or remove them.
   */
  deadLetters(): AsyncIterable<DeadLetter<Stored>>;
  /**
   * Atomically replaces a dead letter with a new job, and returns the job's ID. Returns undefined
   * if the dead letter does not exist or has no data.
   */
  retry(id: string): Promise<string | undefined>;
  /**
   * Removes a job or a dead letter, and frees its ID even during `keepIdMs`. An attempt that is
   * already running may still finish.
   */
  remove(id: string): Promise<void>;
}

export interface AddOptions {
  /** The delay before the job can run, 0 to 315,360,000,000 (3,650 days). Default: 0. */
  readonly delayMs?: number | undefined;
  /**
   * A job ID for deduplication, 1 to 256 bytes. Adding has no effect while a job or dead letter
   * with this ID exists. Default: a generated ID.
   */
  readonly id?: string | undefined;
  /**
   * Keeps the `id` in use for this long after the job has succeeded, 0 to 315,360,000,000 (3,650
   * days). `tryAdd` then reports the state `done`. Default: 0.
   */
  readonly keepIdMs?: number | undefined;
}

/** The state of a job. See {@link QueueStats} for the meaning of each state. */
export type JobState = 'waiting' | 'delayed' | 'running' | 'dead';

export interface AddResult<State = JobState> {
  readonly id: string;
  /** False if the ID was in use. The existing job or dead letter keeps its data and delay. */
  readonly added: boolean;
  /**
   * The state of the job with this ID. A `running` job may have missed your latest change, so add
   * it again later.
   */
  readonly state: State;
}

export type JobHandler<T> = (data: T, job: Job) => unknown;

export interface Job {
  /** The job ID, which is the same on every attempt. Use it as an idempotency key. */
  readonly id: string;
  /** The attempt number, starting at 1. */
  readonly attempt: number;
  /**
   * Aborted when the worker loses the job, the job's time limit or the `stop` timeout elapses, or
   * the connection is closed. After that, the job does not count as completed even if the handler
   * returns.
   */
  readonly signal: AbortSignal;
}

export interface WorkOptions {
  /** The maximum number of jobs to run concurrently, 1 to 1,000. Default: 1. */
  readonly concurrency?: number | undefined;
  /**
   * The maximum number of retries, 0 or more. A worker crash also uses up an attempt. With 0, a job
   * never runs twice unless its handler throws after the `stop` timeout. Default: 3.
   */
  readonly retries?: number | undefined;
  /**
   * The delay before the first retry, 0 to 3,600,000. It doubles with each retry, up to one hour.
   * Default: 1,000.
   */
  readonly backoffMs?: number | undefined;
  /**
   * How long a crashed worker's job stays unavailable, 100 to 86,400,000. This does not limit a
   * handler's running time, because the worker renews the lease. Default: 30,000.
   */
  readonly leaseMs?: number | undefined;
  /**
   * The time limit for each attempt, 1 to 86,400,000. When it elapses, `job.signal` is aborted with
   * TIMED_OUT and the attempt fails. A handler that is still running half a second later is
   * abandoned: it no longer counts against `concurrency` or delays `stop`, and may overlap with the
   * next attempt. Default: no limit.
   */
  readonly timeoutMs?: number | undefined;
  /**
   * Called when a handler fails or times out (with `job`), or a request fails (without it). The
   * worker keeps running. Default: emit a process warning, except for requests that can be retried.
   */
  readonly onError?: ((error: unknown, job?: Job) => unknown) | undefined;
}

export interface QueueWorker extends AsyncDisposable {
  /** Stops the worker without a timeout. This form lets you pass `stop` as a listener. */
  stop(): Promise<void>;
  /**
   * Stops claiming jobs and waits for running jobs to finish. Call it before closing the
   * connection, which would interrupt them. When awaited inside a handler, it waits only for
   * handlers that are not also awaiting it.
   */
  stop(options?: StopOptions): Promise<void>;
}

export interface StopOptions {
  /**
   * The grace period for running handlers, 0 to 86,400,000. When it ends, their `signal` is
   * aborted. A consumer's unfinished events are repeated. A worker's `stop` waits at most one more
   * second, and requeues unfinished jobs without using up an attempt. With `retries: 0`, they are
   * requeued only if their handlers throw, and otherwise become dead letters. Default: a consumer's
   * `leaseMs`, and no limit for a worker.
   */
  readonly timeoutMs?: number | undefined;
}

export interface QueueStats {
  /** The number of jobs that are due but not claimed by a worker. */
  readonly waiting: number;
  /** The number of jobs that are not due yet, including scheduled retries. */
  readonly delayed: number;
  readonly running: number;
  readonly dead: number;
  /** How long the oldest waiting job has been due, or 0 if no job is waiting. */
  readonly oldestAgeMs: number;
}

export interface DeadLetter<T> {
  readonly id: string;
  /**
   * The job's data as it is stored, without the schema. Missing if the stored job was unreadable,
   * in which case `error` says where to find the raw value.
   */
  readonly data: T;
  readonly attempts: number;
  /** Why the last attempt failed. */
  readonly error: string;
  readonly failedAtMs: number;
}
