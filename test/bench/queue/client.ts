// What the rows need from a job queue.

export interface JobData {
  /** Unique in its queue. */
  readonly number: number;
  readonly text: string;
}

export interface WorkSettings {
  readonly concurrency: number;
  /** The run is not timed, so the worker may use its fastest mode. */
  readonly isUntimed?: boolean;
  /** Handlers are expected to throw, and their jobs are retried after this long. Only Quorate. */
  readonly backoffMs?: number;
}

export interface JobQueue {
  add(data: JobData, id?: string): Promise<unknown>;
  addBulk(jobs: readonly JobData[]): Promise<unknown>;
  /** Starts a worker, which stops when it is disposed of. */
  work(handler: (data: JobData) => Promise<void>, settings: WorkSettings): Promise<AsyncDisposable>;
}

export interface Client extends AsyncDisposable {
  /** The result is disposed of when the queue's jobs have run. */
  open(name: string): Promise<JobQueue & AsyncDisposable>;
}
