/// <reference lib="esnext.disposable" preserve="true" />

/**
 * Jobs that are carried out at least once, roughly in the order in which they become due. A job
 * stays until a handler has succeeded, or until it becomes a dead letter.
 */
export interface Queue<T> {
  /**
   * Adds a job, and resolves with its id once a majority has it on disk.
   * @throws NOT_SUPPORTED with an `id`, until the upgrade of the cluster is final.
   */
  add(data: T, options?: AddOptions): Promise<string>;
  /** As `add`, but tells whether the job was added, or another one had its `id` already. */
  tryAdd(data: T, options: AddOptions): Promise<AddResult>;
  /** Starts a worker. A job is done if `handler` returns before `job.signal` fires. */
  work(handler: JobHandler<T>, options?: WorkOptions): QueueWorker;
  /** Reads all jobs of the queue. Not a snapshot. */
  stats(): Promise<QueueStats>;
  /** The jobs that have used up their attempts. They stay until they are retried or removed. */
  deadLetters(): AsyncIterable<DeadLetter<T>>;
  /**
   * Makes a new job of a dead letter. Resolves with its id; undefined if there is no such letter,
   * or if it has no data.
   */
  retry(id: string): Promise<string | undefined>;
  /** Removes a job or a dead letter. An attempt that is under way may still finish. */
  remove(id: string): Promise<void>;
}

export interface AddOptions {
  /** How long until the job is due, 0 to 315,360,000,000 (3,650 days). Default: 0. */
  readonly delayMs?: number | undefined;
  /**
   * The id of the job, 1 to 256 bytes. While a job or a dead letter has it, adding again changes
   * nothing. Default: a new id.
   */
  readonly id?: string | undefined;
}

/** What a job is doing. {@link QueueStats} explains each state. */
export type JobState = 'waiting' | 'delayed' | 'running' | 'dead';

export interface AddResult {
  readonly id: string;
  /** False if a job or a dead letter had the id. It keeps its own data and delay. */
  readonly added: boolean;
  /**
   * What the job with this id is doing. A `running` one may have missed your last change, so add it
   * again later.
   */
  readonly state: JobState;
}

export type JobHandler<T> = (data: T, job: Job) => unknown;

export interface Job {
  /** All attempts at a job have the same id. Use it to make a second run harmless. */
  readonly id: string;
  /** 1 for the first attempt. */
  readonly attempt: number;
  /**
   * Fires when this worker has lost the job, and at the deadline of `stop`. The job is then not
   * done, even if the handler returns.
   */
  readonly signal: AbortSignal;
}

export interface WorkOptions {
  /** Jobs at a time, 1 to 1,000. Default: 1. */
  readonly concurrency?: number | undefined;
  /**
   * Attempts after the first, 0 or more. One whose worker died counts too, so with 0 no job runs
   * twice, unless its handler throws after the deadline of `stop`. Default: 3.
   */
  readonly retries?: number | undefined;
  /** The pause before the first retry, 0 to 3,600,000. It doubles up to that. Default: 1,000. */
  readonly backoffMs?: number | undefined;
  /**
   * How long after its worker has died a job comes back, 100 to 86,400,000. A handler may take
   * longer, because the worker renews the lease. Default: 30,000.
   */
  readonly leaseMs?: number | undefined;
  /**
   * Called with the job if the handler fails, and without one if a request fails. The worker goes
   * on. Default: errors that will not pass by themselves become warnings of the process.
   */
  readonly onError?: ((error: unknown, job?: Job) => unknown) | undefined;
}

export interface QueueWorker extends AsyncDisposable {
  /**
   * Takes no more jobs, and waits for those under way. Call it before closing the connection.
   * A handler that awaits it waits only for the handlers that do not.
   */
  stop(options?: StopOptions): Promise<void>;
}

export interface StopOptions {
  /**
   * After this time, 0 to 86,400,000, `job.signal` fires, and `stop` waits at most one more second.
   * The jobs under way go back to the queue, and have not used up an attempt. With `retries: 0`
   * only those go back whose handlers throw, and the others become dead letters. Default: no limit.
   */
  readonly timeoutMs?: number | undefined;
}

export interface QueueStats {
  /** Jobs that are due, and that no worker holds. */
  readonly waiting: number;
  /** Jobs that are not due yet, retries included. */
  readonly delayed: number;
  readonly running: number;
  readonly dead: number;
  /** For how long the oldest waiting job has been due; 0 if none waits. */
  readonly oldestAgeMs: number;
}

export interface DeadLetter<T> {
  readonly id: string;
  /** Missing if the stored job was unreadable. `error` then says where its value is. */
  readonly data: T;
  readonly attempts: number;
  /** Why the last attempt failed. */
  readonly error: string;
  readonly failedAtMs: number;
}
