import { invalidArgument, KvError } from '../../core/errors.js';
import { checkInteger, checkObject } from '../requests/request-options.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import { DueJobs, SWEEP_MS } from './due-jobs.js';
import { Attempt, MAX_BACKOFF_MS, type FoundJob, type QueueKeys, type Work } from './job.js';
import type { Job, JobHandler, QueueWorker, WorkOptions } from './queue-types.js';
import { Rivals } from './rivals.js';

/** The wall clock may be set, so a worker looks at it this often. That sends nothing. */
const LOOK_MS = 100;

export function startWorker<T>(
  keys: QueueKeys<T>,
  handler: JobHandler<T>,
  options: WorkOptions,
): QueueWorker {
  checkObject('options', options);
  const { onError = warnIfLasting } = options;
  if (typeof handler !== 'function') throw invalidArgument('handler', 'must be a function');
  if (typeof onError !== 'function') throw invalidArgument('onError', 'must be a function');
  keys.session.checkOpen();
  return new Worker(checkInteger('concurrency', options.concurrency ?? 1, 1, 1_000), {
    ...keys,
    handler,
    retries: checkInteger('retries', options.retries ?? 3, 0, Number.MAX_SAFE_INTEGER),
    backoffMs: checkInteger('backoffMs', options.backoffMs ?? 1_000, 0, MAX_BACKOFF_MS),
    leaseMs: checkInteger('leaseMs', options.leaseMs ?? 30_000, 100, 86_400_000),
    report(error, job) {
      try {
        onError(error, job);
      } catch (thrown) {
        warnIfLasting(thrown);
      }
    },
  });
}

function warnIfLasting(error: unknown, job?: Job): void {
  if (job !== undefined || (error instanceof KvError && error.retryable)) return;
  process.emitWarning(`A worker of a Quorate queue failed, and tries again: ${String(error)}`);
}

class Worker<T> implements QueueWorker {
  readonly #work: Work<T>;
  readonly #due: DueJobs<T>;
  readonly #stopping = new AbortController();
  readonly #running = new Set<Promise<void>>();
  /** The attempts that count against `concurrency`: those whose handlers have not ended. */
  readonly #handling = new Set<Attempt<T>>();
  readonly #rivals: Rivals;
  readonly #loops: Promise<unknown>;
  #wake: (() => void) | undefined;
  #hasNews = false;

  constructor(concurrency: number, work: Work<T>) {
    this.#work = work;
    this.#rivals = new Rivals(work.session);
    this.#due = new DueJobs(work, this.#rivals);
    const { signal } = this.#stopping;
    abortWith(work.session.leaving, this.#stopping);
    signal.addEventListener('abort', () => this.#ring());
    this.#loops = Promise.all([
      this.#persist(() => this.#due.follow(signal, () => this.#ring())),
      this.#persist(() => this.#takeJobs(concurrency, signal)),
    ]);
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    releaseFrom(this.#work.session.leaving, this.#stopping);
    await this.#loops;
    await Promise.all(this.#running);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #takeJobs(concurrency: number, signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      this.#hasNews = false;
      // The next job is claimed while the result of the last one is stored.
      const hasRoom = this.#handling.size < concurrency && this.#running.size < 2 * concurrency;
      const next = hasRoom ? await this.#due.next(signal) : LOOK_MS;
      if (typeof next === 'number') {
        await this.#rest(Math.min(next, LOOK_MS));
      } else if (!signal.aborted) {
        const running = this.#attempt(next).finally(() => {
          this.#running.delete(running);
          this.#ring();
        });
        this.#running.add(running);
      }
    }
  }

  async #attempt(found: FoundJob<T>): Promise<void> {
    const attempt = new Attempt(this.#work, found, this.#rivals.newClaim());
    const makeRoom = (): void => {
      if (this.#handling.delete(attempt)) this.#ring();
    };
    this.#handling.add(attempt);
    try {
      const hasWon = await attempt.claim();
      this.#due.claimed(hasWon);
      if (hasWon) await attempt.run(makeRoom);
    } catch (error) {
      await this.#failed(error);
    }
    makeRoom();
  }

  /** Runs `loop` again and again, with a pause after each failure, until the worker stops. */
  async #persist(loop: () => Promise<void>): Promise<void> {
    const { signal } = this.#stopping;
    while (!signal.aborted) {
      try {
        await loop();
      } catch (error) {
        if (!signal.aborted) await this.#failed(error);
      }
    }
  }

  #failed(error: unknown): Promise<void> {
    this.#work.report(error);
    return this.#work.session.pause(SWEEP_MS, this.#stopping.signal);
  }

  #ring(): void {
    this.#hasNews = true;
    this.#wake?.();
  }

  async #rest(atMostMs: number): Promise<void> {
    if (this.#hasNews) return;
    const cancel = this.#work.session.timers.after(atMostMs, () => this.#ring());
    await new Promise<void>((resolve) => {
      this.#wake = resolve;
    });
    cancel();
  }
}
