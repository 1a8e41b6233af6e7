import { KvError } from '../../core/errors.js';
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
  /** Never throws. */
  readonly report: (error: unknown, job?: Job) => void;
  /** Fires when the worker takes no more jobs. */
  readonly stopping: AbortSignal;
  /** Fires when the deadline of `stop` has passed. */
  readonly aborting: AbortSignal;
}

export const MAX_BACKOFF_MS = 3_600_000;

/**
 * One attempt at a job. To claim a job is to put off the time at which it is due, as with the
 * visibility timeout of SQS. If the worker dies, that time comes, and nobody needs to clean up.
 */
export class Attempt<T> {
  readonly startedAtMs: number;
  readonly name: string;
  readonly #lost = guardedController();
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
      const next = { data: value.data, attempts, claim: this.holder, dueAtMs: this.#in(leaseMs) };
      const result = await jobs.cas(key, { expect: { version } }, next);
      return result.swapped || this.#holds(result.found?.value);
    });
    // After a late answer little or nothing is left of the lease.
    if (!hasWon || connection.sleepClock.nowMs() - this.#confirmedAtMs < leaseMs / 2) return hasWon;
    return (await this.#retrying(() => this.#renew())) !== undefined;
  }

  /** Rejects if the result cannot be stored. The job then comes back when its lease ends. */
  async run(handler: JobHandler<T>, onHandled: () => void): Promise<void> {
    const { retries, backoffMs, aborting } = this.work;
    const before = this.found.value.attempts;
    if (before > retries) return this.#bury('The worker died or lost its connection.');
    if (aborting.aborted) return this.giveBack(0);
    const thrown = await this.#handle(handler);
    onHandled();
    // A handler whose signal has fired may have returned in the middle of its work.
    const { signal } = this.#lost;
    if (thrown === undefined && !signal.aborted) return this.#finish();
    // The handler may also have done all its work, and without retries no job may be done twice.
    if (aborting.aborted && (retries > 0 || thrown !== undefined)) return this.giveBack(0);
    if (before === retries) return this.#bury(thrown ?? reasonOf(signal.reason, MAX_ERROR_LENGTH));
    const delayMs = Math.min(backoffMs * 2 ** Math.min(before, 32), MAX_BACKOFF_MS);
    return this.#release(before + 1, delayMs);
  }

  /** Puts the job back without counting this attempt: the job is not to blame for a stop. */
  giveBack(delayMs: number): Promise<void> {
    return this.#release(this.found.value.attempts, delayMs);
  }

  /** Resolves with the handler's error as text, or undefined if it has returned. */
  async #handle(handler: JobHandler<T>): Promise<string | undefined> {
    const { value } = this.found;
    const id = givenIdIn(this.name) ?? this.name;
    const job = { id, attempt: value.attempts + 1, signal: this.#lost.signal };
    const stopRenewing = this.#keepLease();
    try {
      await handler(value.data, job);
      return undefined;
    } catch (error) {
      this.work.report(error, job);
      return reasonOf(error, MAX_ERROR_LENGTH);
    } finally {
      stopRenewing();
    }
  }

  #keepLease(): () => void {
    const { connection, leaseMs, report, aborting } = this.work;
    const { timers } = connection;
    const lose = () => this.#lost.abort(new KvError('TIMED_OUT', 'The lease of the job is lost.'));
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
    const signals = [connection.leaving, aborting];
    const stop = (): void => {
      isOver = true;
      cancelEnd();
      cancelRenewals();
      stopGuard();
      for (const signal of signals) releaseFrom(signal, this.#lost);
    };
    this.#lost.signal.addEventListener('abort', stop);
    if (connection.leaving.aborted) lose();
    else for (const signal of signals) abortWith(signal, this.#lost);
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
  }

  async #release(attempts: number, delayMs: number): Promise<void> {
    await this.#retrying(() =>
      this.#change(({ data }) => ({ data, attempts, dueAtMs: this.#in(delayMs) })),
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

  /** Outlasts failures of the cluster. A worker that is stopping tries once more. */
  async #retrying<R>(request: () => Promise<R>): Promise<R> {
    const { connection, stopping, report } = this.work;
    for (let failures = 0; ; failures++) {
      const isLast = failures > 0 && stopping.aborted;
      try {
        return await request();
      } catch (error) {
        if (isLast || !isTransient(error) || connection.leaving.aborted) throw error;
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
