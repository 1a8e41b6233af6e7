// Runs one attempt at a queued job for a worker: claims the job, calls the handler while renewing
// the job's lease, and stores the result.

import { KvError } from '../../../core/errors.js';
import type { CancelTimer } from '../../../io/ports/timers.js';
import { createGuardedController } from '../../api/callback-errors.js';
import { isResponseToAbort, warnOfError } from '../../api/error-warnings.js';
import { formatThrown } from '../../api/format-thrown.js';
import { isTransient } from '../../api/failures.js';
import { linkToSignal, unlinkFromSignal } from '../../../core/signals.js';
import {
  readSendTime,
  Renewals,
  type RenewableLease,
  type RenewalRequest,
  type SendTime,
} from '../renewals.js';
import { HANDLER_GRACE_MS } from '../stop-options.js';
import { backoffAfter, JobClaim, WORKER_DIED } from './job-claim.js';
import {
  parseCustomId,
  MAX_ERROR_LENGTH,
  jobKeyToText,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import type { Job, JobHandler } from '../../api/types/queues.js';
import { DELETE } from '../../api/delete.js';

/** The settings and signals that all attempts of one worker share. */
export interface WorkerContext<T> extends QueueKeys<T> {
  /** How many attempts a job gets after its first. */
  readonly retries: number;
  readonly backoffMs: number;
  readonly leaseMs: number;
  readonly timeoutMs: number | undefined;
  /** Passes an error to the application's `onError`. Never throws. */
  readonly report: (error: unknown, job?: Job) => void;
  /** Fires when the worker stops claiming jobs. */
  readonly stopping: AbortSignal;
  /** Fires when the timeout of `worker.stop` has passed. */
  readonly aborting: AbortSignal;
}

const TIMEOUT_DETAILS = {
  outcome: 'unknown',
  advice: 'Make the handler faster, or raise the timeoutMs of the worker.',
} as const;

const ignore = (): void => {};

export function warnOfFailedJob<T>(queue: QueueKeys<T>, job: Job, thrown: unknown): void {
  const subject = `The handler of the Quorate jobs under ${queue.prefix} failed`;
  const place = ` in attempt ${job.attempt} of the job ${JSON.stringify(job.id)}`;
  warnOfError(queue.connection, subject, thrown, place);
}

/**
 * One attempt at a job. A claim postpones the job's due time by the lease duration, so if the
 * worker dies, the job simply becomes due again.
 *
 * Four events *interrupt* the handler, by firing its `job.signal`. After two of them, a handler
 * that does not return within `HANDLER_GRACE_MS` is *abandoned*: the attempt stores its result
 * without waiting for the handler.
 *
 *   event                         lease renewals  a handler that keeps running is
 *   the job's time limit          continue        abandoned
 *   `kv.close`                    continue        abandoned
 *   the timeout of `worker.stop`  stop            awaited
 *   the loss of the lease         stop            awaited
 *
 * `run` then stores one of three results:
 *
 * - Success, if the handler returned without having been interrupted. The job is deleted.
 * - A shutdown, if `close` or `stop` interrupted the handler and the job may run again. The job is
 *   requeued, and this attempt does not count.
 * - A failure, in all other cases. The job is requeued with a backoff, or becomes a dead letter.
 */
export class JobAttempt<T> {
  readonly startedAtMs: number;
  /** The job's key as text. */
  readonly name: string;
  /** Whether this attempt has succeeded and deleted the job. */
  isFinished = false;
  readonly #claim: JobClaim<T>;
  /** Controls the `job.signal` that the handler receives. */
  readonly #controller: AbortController;
  /**
   * Whether the signal had fired by the time the handler ended. The initial value is for an
   * abandoned handler, which has not ended.
   */
  #wasInterrupted = true;
  /**
   * Follows `signal.aborted` with a delay of one microtask. A handler that returned just before the
   * abort is only noticed in a microtask, and must not count as interrupted.
   */
  #isAborted = false;
  #renewals: Renewals | undefined;
  /** Set if the job's time limit aborted the signal. */
  #timeoutError: KvError | undefined;
  /** Cancels the `HANDLER_GRACE_MS` timer. Set once that grace period has started. */
  #cancelGrace: CancelTimer | undefined;
  /** When the lease began: at the claim, or at the renewal that follows a slow claim. */
  #leaseSendTime: SendTime;
  /** Whether a renewal was ever sent, whatever its result. */
  #wasRenewed = false;

  constructor(
    private readonly context: WorkerContext<T>,
    /** The job as the worker read it, before the claim. */
    private readonly found: FoundJob<JobRecord<T>>,
    /** Unique to this attempt. */
    claimId: string,
  ) {
    this.#controller = createGuardedController(context.connection);
    this.#claim = new JobClaim(context, found.key, claimId);
    this.#leaseSendTime = readSendTime(context.connection);
    this.startedAtMs = this.#leaseSendTime.sentAtMs;
    this.name = jobKeyToText(found.key);
  }

  /**
   * Claims the job with a compare-and-set. Returns false if another worker got it first. A claim
   * with an unknown outcome may have used up an attempt, so it is sent again. The retry either
   * takes effect or finds that the first claim did.
   */
  async claim(): Promise<boolean> {
    const { connection, leaseMs, retries } = this.context;
    const hasWon = await this.#withRetries(() => this.#claim.take(this.found, leaseMs, retries));
    if (!hasWon) return false;
    // Unlike the monotonic clock, `sleepClock` keeps running while the machine sleeps.
    const leaseAgeMs = connection.sleepClock.nowMs() - this.#leaseSendTime.sentAtSleepClockMs;
    if (leaseAgeMs < leaseMs / 2) return true;
    // After a slow response, little or none of the lease remains, so renew it before the job runs.
    return this.#withRetries(() => {
      this.#leaseSendTime = readSendTime(connection);
      return this.#renew();
    });
  }

  /**
   * Runs the handler, and then deletes the job, requeues it or makes it a dead letter (a job that
   * has run out of attempts). Calls `onHandled` when the handler has ended, before the result is
   * stored. Rejects if the result cannot be stored. The job then becomes due again when its lease
   * expires.
   */
  async run(handler: JobHandler<T>, onHandled: () => void): Promise<void> {
    const { connection, retries, backoffMs, aborting } = this.context;
    const { closingSignal } = connection;
    const previousAttempts = this.found.value.attempts;
    // If the job has no attempts left, its last attempt stored no result, so its worker has died.
    if (previousAttempts > retries) return this.#moveToDeadLetters(WORKER_DIED);
    if (aborting.aborted || closingSignal.aborted)
      return this.requeueWithoutPenalty(/* delayMs */ 0);
    const errorText = await this.#superviseHandler(handler);
    onHandled();
    // A handler whose signal has fired may have returned in the middle of its work.
    if (errorText === undefined && !this.#wasInterrupted) return this.#finish();
    const reason: unknown = this.#controller.signal.reason;
    // `retries: 0` promises that no job is completed twice. Such a job may run again only if the
    // handler threw after the deadline of `stop`, which shows that the work was not completed. A
    // throw after `close` proves nothing, because all of the handler's requests fail then.
    const threwAfterStopDeadline = errorText !== undefined && reason === aborting.reason;
    const mayRunAgain = retries > 0 || threwAfterStopDeadline;
    const isShutdown = this.#wasInterrupted && (aborting.aborted || closingSignal.aborted);
    if (isShutdown && mayRunAgain && !this.#timeoutError)
      return this.requeueWithoutPenalty(/* delayMs */ 0);
    if (previousAttempts === retries)
      return this.#moveToDeadLetters(errorText ?? formatThrown(reason, MAX_ERROR_LENGTH));
    return this.#requeue(previousAttempts + 1, backoffAfter(previousAttempts + 1, backoffMs));
  }

  /** Requeues the job without counting this attempt, because a shutdown is not the job's fault. */
  requeueWithoutPenalty(delayMs: number): Promise<void> {
    return this.#requeue(this.found.value.attempts, delayMs);
  }

  /**
   * Runs the handler until it ends, or until it is abandoned after the time limit or `close`.
   * Resolves with the text of the handler's error if it threw before its time limit.
   */
  async #superviseHandler(handler: JobHandler<T>): Promise<string | undefined> {
    const { connection, timeoutMs, report, aborting } = this.context;
    const { signal } = this.#controller;
    const id = parseCustomId(this.name) ?? this.name;
    const job = { id, attempt: this.found.value.attempts + 1, signal };
    let abandon!: (result: undefined) => void;
    const abandoned = new Promise<undefined>((resolve) => (abandon = resolve));
    const interruptWithGrace = (reason: unknown): void => {
      this.#cancelGrace ??= connection.timers.after(HANDLER_GRACE_MS, () => abandon(undefined));
      this.#abort(reason);
    };
    const timeOut = (): void => {
      const message = `The job has exceeded its time limit of ${timeoutMs} ms (timeoutMs).`;
      const error = new KvError('TIMED_OUT', message, TIMEOUT_DETAILS);
      const isFirstAbort = !signal.aborted;
      interruptWithGrace(error);
      if (!isFirstAbort) return;
      this.#timeoutError = error;
      report(error, job);
    };
    const cancelTimeout =
      timeoutMs === undefined ? undefined : connection.timers.after(timeoutMs, timeOut);
    // On `close`, interrupt the handler. If its signal fired earlier, it has already had time to
    // return, so abandon it at once.
    const onClose = {
      abort: (reason: unknown) =>
        signal.aborted ? abandon(undefined) : interruptWithGrace(reason),
    };
    linkToSignal(connection.closingSignal, onClose);
    const onStopDeadline = { abort: (reason: unknown) => this.#abort(reason) };
    linkToSignal(aborting, onStopDeadline);
    this.#renewals = this.#startRenewals();
    try {
      return await Promise.race([this.#callHandler(handler, job), abandoned]);
    } finally {
      this.#renewals.stop();
      unlinkFromSignal(aborting, onStopDeadline);
      unlinkFromSignal(connection.closingSignal, onClose);
      // The signal keeps its listeners in a Set, whose removed members can stay in memory until a
      // full garbage collection. So `onClose` must not keep this attempt and its data alive.
      onClose.abort = ignore;
      cancelTimeout?.();
      this.#cancelGrace?.();
    }
  }

  /** Fires the job's signal, unless it has fired already. */
  #abort(reason: unknown): void {
    if (this.#controller.signal.aborted) return;
    // An abort ends the renewals. During a grace period they continue, or the lease could expire
    // before the handler returns, and other workers would assume a crash.
    if (this.#cancelGrace === undefined) this.#renewals?.stop();
    void Promise.resolve().then(() => (this.#isAborted = true));
    this.#controller.abort(reason);
  }

  async #callHandler(handler: JobHandler<T>, job: Job): Promise<string | undefined> {
    try {
      await handler(this.found.value.data, job);
      return undefined;
    } catch (error) {
      if (this.#timeoutError) {
        // `onError` has already been called for this attempt.
        if (!isResponseToAbort(error, job.signal)) warnOfFailedJob(this.context, job, error);
        return undefined;
      }
      this.context.report(error, job);
      return formatThrown(error, MAX_ERROR_LENGTH);
    } finally {
      this.#wasInterrupted = this.#isAborted;
    }
  }

  /** Renews the lease periodically, and aborts the job's signal if it is lost. */
  #startRenewals(): Renewals {
    const { connection, leaseMs, report } = this.context;
    const lease: RenewableLease = {
      durationMs: leaseMs,
      validMs: leaseMs,
      renew: (options) => this.#renew(options),
      onError: report,
      onLost: (reason) => {
        const error = new KvError('TIMED_OUT', 'The lease on the job was lost.');
        this.#abort(error);
        // Only `expired` is an error to report: no renewal succeeded in time. In the other cases,
        // the job was taken over or removed, or this machine was asleep.
        if (reason === 'expired') report(error);
      },
    };
    return new Renewals(connection, lease, this.#leaseSendTime);
  }

  /** Deletes the completed job, even if another worker has claimed it in the meantime. */
  async #finish(): Promise<void> {
    // Requests through `leased` do not wait behind those of the application.
    const { jobs, ids } = this.context.leased;
    // A job with a caller-supplied id has an index entry in `ids`. The entry is deleted first, or
    // is given an expiry if the job has `keepIdMs`. A crash between the two writes then only makes
    // the job run again. In the opposite order, it would leave the entry behind forever.
    const id = parseCustomId(this.name);
    const ttlMs = this.found.value.keepIdMs;
    const nextIdEntry = ttlMs === undefined ? DELETE : this.name;
    if (id)
      await this.#withRetries(() =>
        ids.cas(id, { expect: { value: this.name }, ttlMs }, nextIdEntry),
      );
    // A QUORUM delete is cheaper, but a renewal that is still in flight could overwrite it.
    const consistency = this.#wasRenewed ? 'LINEARIZABLE' : 'QUORUM';
    await this.#withRetries(() => jobs.delete(this.found.key, { consistency }));
    this.isFinished = true;
  }

  async #requeue(attempts: number, delayMs: number): Promise<void> {
    await this.#withRetries(() => this.#claim.requeue(attempts, delayMs));
  }

  async #moveToDeadLetters(error: string): Promise<void> {
    await this.#withRetries(() => this.#claim.moveToDeadLetters(error, this.context.leaseMs));
  }

  /** Extends the lease. Returns false if this attempt no longer holds the job. */
  #renew(options?: RenewalRequest): Promise<boolean> {
    this.#wasRenewed = true;
    return this.#claim.renew(this.context.leaseMs, options);
  }

  /**
   * Retries a request after transient failures. Once the worker is stopping, it tries only once
   * more.
   */
  async #withRetries<R>(request: () => Promise<R>): Promise<R> {
    const { connection, stopping, report } = this.context;
    for (let failures = 0; ; failures++) {
      const isLastTry = failures > 0 && stopping.aborted;
      try {
        return await request();
      } catch (error) {
        if (isLastTry || !isTransient(error)) throw error;
        // When a worker finishes a job with a QUORUM delete, the key loses its deduplication table,
        // and refuses compare-and-sets that were stamped earlier. That is expected, so retry
        // immediately without reporting it.
        if (failures === 0 && error.code === 'REFUSED') continue;
        report(error);
        await connection.pause(connection.backoffMs(failures), stopping);
      }
    }
  }
}
