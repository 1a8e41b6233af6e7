import { KvError } from '../../core/errors.js';
import type { CancelTimer } from '../../io/ports/timers.js';
import { guardedController, reasonOf } from '../reason.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import {
  givenIdIn,
  MAX_ERROR_LENGTH,
  textOf,
  Unreadable,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { isTransient } from '../pattern-context.js';
import type { Job, JobHandler } from './queue-types.js';

/** What the attempts of one worker share. */
export interface Work<T> extends QueueKeys<T> {
  readonly retries: number;
  readonly backoffMs: number;
  readonly leaseMs: number;
  readonly timeoutMs: number | undefined;
  /** Never throws. */
  readonly report: (error: unknown, job?: Job) => void;
  /** Fires when the worker takes no more jobs. */
  readonly stopping: AbortSignal;
  /** Fires when the deadline of `stop` has passed. */
  readonly aborting: AbortSignal;
}

export const MAX_BACKOFF_MS = 3_600_000;
/** How long a handler has to end after a deadline or `close`, before its job goes on without it. */
export const HANDLER_GRACE_MS = 500;
const TIMEOUT_DETAILS = {
  outcome: 'unknown',
  advice: 'Make the handler faster, or raise the timeoutMs of the worker.',
} as const;

/**
 * One attempt at a job. To claim a job is to put off the time at which it is due, as with the
 * visibility timeout of SQS. If the worker dies, that time comes, and nobody needs to clean up.
 */
export class Attempt<T> {
  readonly startedAtMs: number;
  readonly name: string;
  /** Whether this attempt has succeeded and deleted the job. */
  isFinished = false;
  /** Aborts the signal of the job. */
  readonly #controller = guardedController();
  /** Whether the signal had fired when the handler ended, or was abandoned. */
  #wasInterrupted = true;
  /** Set if the time limit is what has aborted the signal. */
  #timeoutError: KvError | undefined;
  /** Set once the worker waits only `HANDLER_GRACE_MS` more for the handler. */
  #cancelGrace: CancelTimer | undefined;
  /** When the request was sent that last set the lease. */
  #leasedAtMs: number;
  /** `#leasedAtMs` by the clock that counts sleep. */
  #confirmedAtMs: number;
  #wasRenewed = false;

  constructor(
    private readonly work: Work<T>,
    private readonly found: FoundJob<JobRecord<T>>,
    private readonly holder: string,
  ) {
    this.startedAtMs = this.#leasedAtMs = work.connection.nowMs();
    this.#confirmedAtMs = work.connection.sleepClock.nowMs();
    this.name = textOf(found.key);
  }

  /**
   * False if another worker was faster. A claim of unknown outcome may have used up an attempt, so
   * it is sent again: that either takes effect, or finds the first one.
   */
  async claim(): Promise<boolean> {
    const { jobs, connection, leaseMs, retries } = this.work;
    const { key, value, version } = this.found;
    const attempts = value.attempts + (value.attempts > retries ? 0 : 1);
    const hasWon = await this.#retrying(async () => {
      // The fields have the order in which `jobCodec` decodes them, so a renewal needs no JSON merge.
      const next = { data: value.data, dueAtMs: this.#in(leaseMs), attempts, claim: this.holder };
      const result = await jobs.cas(key, { expect: { version } }, next);
      return result.swapped || this.#holds(result.found?.value);
    });
    // After a late answer little or nothing is left of the lease.
    if (!hasWon || connection.sleepClock.nowMs() - this.#confirmedAtMs < leaseMs / 2) return hasWon;
    return (await this.#retrying(() => this.#renew())) !== undefined;
  }

  /** Rejects if the result cannot be stored. The job then comes back when its lease ends. */
  async run(handler: JobHandler<T>, onHandled: () => void): Promise<void> {
    const { connection, retries, backoffMs, aborting } = this.work;
    const { leaving } = connection;
    const before = this.found.value.attempts;
    if (before > retries) return this.#bury('The worker died or lost its connection.');
    if (aborting.aborted || leaving.aborted) return this.giveBack(0);
    const thrown = await this.#handle(handler);
    onHandled();
    // A handler whose signal has fired may have returned in the middle of its work.
    if (thrown === undefined && !this.#wasInterrupted) return this.#finish();
    const reason: unknown = this.#controller.signal.reason;
    // The handler may also have done all its work, and without retries no job may be done twice. A
    // throw after `close` does not prove otherwise: any request of the handler fails then.
    const mayRunAgain = retries > 0 || (thrown !== undefined && reason === aborting.reason);
    const isShutdown = this.#wasInterrupted && (aborting.aborted || leaving.aborted);
    if (isShutdown && mayRunAgain && !this.#timeoutError) return this.giveBack(0);
    if (before === retries) return this.#bury(thrown ?? reasonOf(reason, MAX_ERROR_LENGTH));
    const delayMs = Math.min(backoffMs * 2 ** Math.min(before, 32), MAX_BACKOFF_MS);
    return this.#release(before + 1, delayMs);
  }

  /** Puts the job back without counting this attempt: the job is not to blame for a stop. */
  giveBack(delayMs: number): Promise<void> {
    return this.#release(this.found.value.attempts, delayMs);
  }

  /**
   * Runs the handler until it ends, or is abandoned after the time limit or `close`. Resolves with
   * its error as text, if it has thrown one of its own.
   */
  async #handle(handler: JobHandler<T>): Promise<string | undefined> {
    const { connection, timeoutMs, report } = this.work;
    const { signal } = this.#controller;
    const id = givenIdIn(this.name) ?? this.name;
    const job = { id, attempt: this.found.value.attempts + 1, signal };
    let abandon!: (result: undefined) => void;
    const abandoned = new Promise<undefined>((resolve) => (abandon = resolve));
    const interrupt = (reason: unknown): void => {
      this.#cancelGrace ??= connection.timers.after(HANDLER_GRACE_MS, () => abandon(undefined));
      this.#controller.abort(reason);
    };
    const timeOut = (): void => {
      const message = `The job has exceeded its time limit of ${timeoutMs} ms (timeoutMs).`;
      const error = new KvError('TIMED_OUT', message, TIMEOUT_DETAILS);
      const isFirst = !signal.aborted;
      interrupt(error);
      if (isFirst) report((this.#timeoutError = error), job);
    };
    const cancelTimeout =
      timeoutMs === undefined ? undefined : connection.timers.after(timeoutMs, timeOut);
    // A handler whose signal has fired earlier has had its time to end.
    const onClose = {
      abort: (reason: unknown) => (signal.aborted ? abandon(undefined) : interrupt(reason)),
    };
    abortWith(connection.leaving, onClose);
    const stopRenewing = this.#keepLease();
    try {
      return await Promise.race([this.#call(handler, job), abandoned]);
    } finally {
      stopRenewing();
      releaseFrom(connection.leaving, onClose);
      cancelTimeout?.();
      this.#cancelGrace?.();
    }
  }

  async #call(handler: JobHandler<T>, job: Job): Promise<string | undefined> {
    // Set in a microtask, which runs after the end of a handler that has settled before the abort.
    let isAborted = false;
    job.signal.addEventListener('abort', () => {
      void Promise.resolve().then(() => (isAborted = true));
    });
    try {
      await handler(this.found.value.data, job);
      return undefined;
    } catch (error) {
      if (this.#timeoutError) return undefined;
      this.work.report(error, job);
      return reasonOf(error, MAX_ERROR_LENGTH);
    } finally {
      this.#wasInterrupted = isAborted;
    }
  }

  #keepLease(): () => void {
    const { connection, leaseMs, report, aborting } = this.work;
    const { timers } = connection;
    const lose = () =>
      this.#controller.abort(new KvError('TIMED_OUT', 'The lease of the job is lost.'));
    const loseAtEnd = () =>
      timers.after(Math.max(0, this.#leasedAtMs + leaseMs - connection.nowMs()), lose);
    let cancelEnd = loseAtEnd();
    let isOver = false;
    const renew = async (): Promise<void> => {
      if ((await this.#renew()) === undefined && !isOver) lose();
      cancelEnd();
      if (!isOver) cancelEnd = loseAtEnd();
    };
    const startRenewal = () => void renew().catch(report);
    const cancelRenewals = timers.every(leaseMs / 3, startRenewal);
    const stopGuard = connection.sleepClock.guard({
      confirmedAtMs: () => this.#confirmedAtMs,
      lifeMs: leaseMs,
      renew: startRenewal,
      lose,
    });
    const stop = (): void => {
      isOver = true;
      cancelEnd();
      cancelRenewals();
      stopGuard();
      releaseFrom(aborting, this.#controller);
    };
    // A lease that ran out during the grace period would look like a crash.
    this.#controller.signal.addEventListener('abort', () => this.#cancelGrace ?? stop());
    abortWith(aborting, this.#controller);
    return stop;
  }

  /** The job is done, whoever holds it by now. */
  async #finish(): Promise<void> {
    const { jobs, ids } = this.work;
    // The id goes first. After a crash in between, the job comes back, but an id would stay for ever.
    const id = givenIdIn(this.name);
    if (id) await this.#retrying(() => ids.cas(id, { expect: { value: this.name } }, undefined));
    // A plain delete is cheaper, but could lose to a renewal that is in flight.
    const consistency = this.#wasRenewed ? 'LINEARIZABLE' : 'QUORUM';
    await this.#retrying(() => jobs.delete(this.found.key, { consistency }));
    this.isFinished = true;
  }

  async #release(attempts: number, delayMs: number): Promise<void> {
    await this.#retrying(() =>
      this.#change(({ data }) => ({ data, dueAtMs: this.#in(delayMs), attempts })),
    );
  }

  /** Writes the dead letter, then deletes the job. After a crash the next worker repeats both. */
  #bury(error: string): Promise<void> {
    return this.#retrying(async () => {
      const held = await this.#renew();
      if (held === undefined) return;
      const letter = { data: held.data, attempts: held.attempts, error, failedAtMs: this.#in(0) };
      await this.work.dead.cas(this.found.key, { expect: 'absent' }, letter);
      await this.#change(() => undefined);
    });
  }

  /** Resolves with the record; undefined if this attempt no longer holds the job. */
  async #renew(): Promise<JobRecord<T> | undefined> {
    const { connection, leaseMs } = this.work;
    const sentMs = connection.nowMs();
    const confirmedAtMs = connection.sleepClock.nowMs();
    this.#wasRenewed = true;
    const record = await this.#change((held) => ({ ...held, dueAtMs: this.#in(leaseMs) }));
    if (!this.#holds(record)) return undefined;
    this.#leasedAtMs = Math.max(this.#leasedAtMs, sentMs);
    this.#confirmedAtMs = Math.max(this.#confirmedAtMs, confirmedAtMs);
    return record;
  }

  /** Changes the job if this attempt still holds it. Resolves with what the key then has. */
  async #change(update: (held: JobRecord<T>) => JobRecord<T> | undefined) {
    const { jobs } = this.work;
    return (await jobs.atomic(this.found.key, (held) => (this.#holds(held) ? update(held) : held)))
      .value;
  }

  #holds(record: JobRecord<T> | Unreadable | undefined): record is JobRecord<T> {
    return !(record instanceof Unreadable) && record?.claim === this.holder;
  }

  /** Outlasts failures of the cluster. A worker that is stopping or closing tries once more. */
  async #retrying<R>(request: () => Promise<R>): Promise<R> {
    const { connection, stopping, report } = this.work;
    for (let failures = 0; ; failures++) {
      const isLast = failures > 0 && stopping.aborted;
      try {
        return await request();
      } catch (error) {
        if (isLast || !isTransient(error)) throw error;
        // The plain delete of a finished job makes its key refuse requests that were sent before.
        if (failures === 0 && error.code === 'REFUSED') continue;
        report(error);
        await connection.pause(connection.backoffMs(failures), stopping);
      }
    }
  }

  #in(delayMs: number): number {
    return this.work.connection.stamp().wallMs + delayMs;
  }
}
