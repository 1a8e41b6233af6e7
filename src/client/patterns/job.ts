import { KvError } from '../../core/errors.js';
import type { Version } from '../../core/records/version.js';
import type { Kv } from '../kv.js';
import { abortWith, releaseFrom } from '../requests/signals.js';
import type { Session } from '../session.js';
import type { DeadLetter, Job, JobHandler } from './queue-types.js';

export interface JobRecord<T> {
  readonly data: T;
  /** From when any worker may claim it: the end of its delay, its backoff or its lease. */
  readonly dueAtMs: number;
  /** How often it was claimed. */
  readonly attempts: number;
  /** Names the attempt that holds the lease, and its worker (rivals.ts). */
  readonly claim?: string;
}

/** A job as a scan or a watch has shown it. */
export interface FoundJob<T> {
  readonly keyText: string;
  readonly value: JobRecord<T>;
  readonly version: Version;
}

export interface QueueKeys<T> {
  readonly jobs: Kv<JobRecord<T>>;
  readonly dead: Kv<Omit<DeadLetter<T>, 'id'>>;
  readonly session: Session;
}

export interface Work<T> extends QueueKeys<T> {
  readonly handler: JobHandler<T>;
  readonly retries: number;
  readonly backoffMs: number;
  readonly leaseMs: number;
  /** Never throws. */
  readonly report: (error: unknown, job?: Job) => void;
}

/** Room in a value beside the data. JSON takes up to 6 bytes for a character of an error. */
export const BOOKKEEPING_BYTES = 2_048;
const MAX_ERROR_LENGTH = 300;
export const MAX_BACKOFF_MS = 3_600_000;

/**
 * One attempt at a job. To claim a job is to put off the time at which it is due, as with the
 * visibility timeout of SQS. If the worker dies, that time comes, and nobody needs to clean up.
 */
export class Attempt<T> {
  readonly #work: Work<T>;
  readonly #found: FoundJob<T>;
  readonly #claim: string;
  readonly #lost = new AbortController();
  #claimedAtMs = 0;
  #wasRenewed = false;

  constructor(work: Work<T>, found: FoundJob<T>, claim: string) {
    this.#work = work;
    this.#found = found;
    this.#claim = claim;
  }

  /** False if another worker was faster. */
  async claim(): Promise<boolean> {
    const { jobs, session, leaseMs, retries } = this.#work;
    const { keyText, value, version } = this.#found;
    this.#claimedAtMs = session.nowMs();
    const attempts = value.attempts + (value.attempts > retries ? 0 : 1);
    const next = { data: value.data, attempts, claim: this.#claim, dueAtMs: this.#in(leaseMs) };
    try {
      return (await jobs.cas(keyText, { expect: { version } }, next)).swapped;
    } catch (error) {
      // The plain delete of a finished job makes its key refuse claims that were sent before.
      if (error instanceof KvError && error.code === 'REFUSED') return false;
      throw error;
    }
  }

  /** Rejects if the result cannot be stored. The job then comes back when its lease ends. */
  async run(onHandled: () => void): Promise<void> {
    const { jobs, retries, backoffMs } = this.#work;
    const before = this.#found.value.attempts;
    if (before > retries) return this.#bury('The worker died or lost its connection.');
    const error = await this.#handle();
    onHandled();
    if (error === undefined) {
      // The job is done, whoever holds it by now. A plain delete is cheaper, but could lose to a
      // renewal that is under way.
      const consistency = this.#wasRenewed ? 'LINEARIZABLE' : 'QUORUM';
      await jobs.delete(this.#found.keyText, { consistency });
    } else if (before === retries) {
      await this.#bury(error);
    } else {
      const dueAtMs = this.#in(Math.min(backoffMs * 2 ** Math.min(before, 32), MAX_BACKOFF_MS));
      await this.#change(({ data, attempts }) => ({ data, attempts, dueAtMs }));
    }
  }

  /** Resolves with the handler's error as text, or undefined if it has succeeded. */
  async #handle(): Promise<string | undefined> {
    const { handler, report } = this.#work;
    const { keyText: id, value } = this.#found;
    const job = { id, attempt: value.attempts + 1, signal: this.#lost.signal };
    const stopRenewing = this.#keepLease();
    try {
      await handler(value.data, job);
      return undefined;
    } catch (error) {
      report(error, job);
      return String(error).slice(0, MAX_ERROR_LENGTH);
    } finally {
      stopRenewing();
    }
  }

  #keepLease(): () => void {
    const { session, leaseMs, report } = this.#work;
    const { timers } = session;
    const lose = () => this.#lost.abort(new KvError('TIMED_OUT', 'The lease of the job is lost.'));
    const endAfter = (sentMs: number) =>
      timers.after(Math.max(0, sentMs + leaseMs - session.nowMs()), lose);
    let cancelEnd = endAfter(this.#claimedAtMs);
    let isOver = false;
    const renew = async (): Promise<void> => {
      const sentMs = session.nowMs();
      if ((await this.#renew()) === undefined && !isOver) lose();
      cancelEnd();
      if (!isOver) cancelEnd = endAfter(sentMs);
    };
    const cancelRenewals = timers.every(leaseMs / 3, () => void renew().catch(report));
    const stop = (): void => {
      isOver = true;
      cancelEnd();
      cancelRenewals();
      releaseFrom(session.leaving, this.#lost);
    };
    this.#lost.signal.addEventListener('abort', stop);
    if (session.leaving.aborted) lose();
    else abortWith(session.leaving, this.#lost);
    return stop;
  }

  /** Writes the dead letter, then deletes the job. After a crash the next worker repeats both. */
  async #bury(error: string): Promise<void> {
    const held = await this.#renew();
    if (held === undefined) return;
    const letter = { data: held.data, attempts: held.attempts, error, failedAtMs: this.#in(0) };
    await this.#work.dead.cas(this.#found.keyText, { expect: 'absent' }, letter);
    await this.#change(() => undefined);
  }

  #renew(): Promise<JobRecord<T> | undefined> {
    this.#wasRenewed = true;
    return this.#change((held) => ({ ...held, dueAtMs: this.#in(this.#work.leaseMs) }));
  }

  /** Changes the job if this attempt still holds it, and then resolves with the new record. */
  async #change(update: (held: JobRecord<T>) => JobRecord<T> | undefined) {
    const { changed, value } = await this.#work.jobs.atomic(this.#found.keyText, (held) =>
      held?.claim === this.#claim ? update(held) : held,
    );
    return changed ? value : undefined;
  }

  #in(delayMs: number): number {
    return this.#work.session.stamp().wallMs + delayMs;
  }
}
