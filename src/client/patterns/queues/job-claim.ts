// The conditional writes with which a queue worker takes a job, keeps it and gives it up.
//
// A job can be claimed from its `dueAtMs` on. A claim moves that time to the end of the worker's
// *lease*, so the job of a dead worker becomes due again. A job that has run out of attempts is
// moved to a separate key, as a *dead letter*.

import type { Version } from '../../../core/records/version.js';
import { bytesCodec } from '../../api/codecs/codec.js';
import { encodeValue } from '../../api/entry.js';
import type { TransactionOptions } from '../../api/types/transactions.js';
import {
  createJobCodec,
  MAX_ERROR_LENGTH,
  UnreadableJob,
  type FoundJob,
  type JobRecord,
  type QueueKeys,
} from './job-record.js';
import { DELETE } from '../../api/delete.js';

export const DEFAULT_RETRIES = 3;
export const DEFAULT_BACKOFF_MS = 1_000;
export const MAX_BACKOFF_MS = 3_600_000;
export const DEFAULT_JOB_LEASE_MS = 30_000;
export const MIN_JOB_LEASE_MS = 100;
export const MAX_JOB_LEASE_MS = 86_400_000;
/** The error in the dead letter of a job whose lease expired during its last attempt. */
export const WORKER_DIED = 'The worker died or lost its connection.';
/** Keeps the backoff factor finite, however many attempts a job has had. */
const MAX_DOUBLINGS = 32;

/** Returns the delay after the given attempt has failed. The first attempt is 1. */
export function backoffAfter(attempt: number, backoffMs: number): number {
  return Math.min(backoffMs * 2 ** Math.min(attempt - 1, MAX_DOUBLINGS), MAX_BACKOFF_MS);
}

/**
 * One claim of one job. The claim holds the job as long as the `claim` field of the job's record
 * equals `id`, even after the lease has expired. Every method is safe to repeat.
 */
export class JobClaim<T> {
  readonly #codec = createJobCodec<T>();
  /**
   * What this claim last wrote to the job's key, so that a renewal needs no read. The record is
   * kept encoded, because a handler may modify the decoded data.
   */
  #lastWrite: { readonly bytes: Uint8Array; readonly version: Version } | undefined;

  constructor(
    private readonly keys: QueueKeys<T>,
    readonly key: Uint8Array,
    readonly id: string,
  ) {}

  /**
   * Claims the job by postponing its due time. Returns false if the job has changed since it was
   * `found`. A job that has no attempts left is claimed only to make it a dead letter, which does
   * not count as an attempt.
   */
  async take(found: FoundJob<JobRecord<T>>, leaseMs: number, retries: number): Promise<boolean> {
    const { value, version } = found;
    // Keep the fields in the order in which the job codec decodes them. Otherwise a transaction
    // that updates the job would have to merge its change into the stored JSON text, which is
    // slower.
    const next = {
      data: value.data,
      dueAtMs: this.#wallTimeAfter(leaseMs),
      // A job gets `retries + 1` attempts, so with more than `retries` it has none left.
      attempts: value.attempts + (value.attempts > retries ? 0 : 1),
      claim: this.id,
      keepIdMs: value.keepIdMs,
    };
    // Encode the record here, so that `#lastWrite` can keep the same bytes.
    const bytes = encodeValue(this.#codec, next);
    const encodedJobs = this.keys.jobs.withCodec(bytesCodec);
    const result = await encodedJobs.cas(this.key, { expect: { version } }, bytes);
    if (result.swapped) this.#lastWrite = { bytes, version: result.version };
    // If this is a retry, the earlier request may have claimed the job.
    return result.swapped || this.holds(result.found && this.#codec.decode(result.found.value));
  }

  /** Returns whether a job's record belongs to this claim. */
  holds(record: JobRecord<T> | UnreadableJob | undefined): record is JobRecord<T> {
    return !(record instanceof UnreadableJob) && record?.claim === this.id;
  }

  /** Restarts the lease. Like the other writes, it returns false if the claim is lost. */
  async renew(leaseMs: number, options?: TransactionOptions): Promise<boolean> {
    return (await this.#renew(leaseMs, options)) !== undefined;
  }

  /** Like {@link renew}, but keeps a lease that ends later. Returns the record if it is held. */
  prolong(leaseMs: number): Promise<JobRecord<T> | undefined> {
    return this.#replace((held) => ({
      ...held,
      dueAtMs: Math.max(held.dueAtMs, this.#wallTimeAfter(leaseMs)),
    }));
  }

  /**
   * Gives the job up, and makes it due after `delayMs`. `attempts` becomes its count of attempts.
   */
  async requeue(attempts: number, delayMs: number): Promise<boolean> {
    return (await this.#replace((held) => this.toRequeued(held, attempts, delayMs))) !== undefined;
  }

  toRenewed(held: JobRecord<T>, leaseMs: number): JobRecord<T> {
    return { ...held, dueAtMs: this.#wallTimeAfter(leaseMs) };
  }

  toRequeued({ data, keepIdMs }: JobRecord<T>, attempts: number, delayMs: number): JobRecord<T> {
    return { data, dueAtMs: this.#wallTimeAfter(delayMs), attempts, keepIdMs };
  }

  toDeadLetter({ data, attempts, keepIdMs }: JobRecord<T>, error: string): object {
    const failedAtMs = this.#wallTimeAfter(/* delayMs */ 0);
    return { data, attempts, error: error.slice(0, MAX_ERROR_LENGTH), failedAtMs, keepIdMs };
  }

  /**
   * Writes the dead letter, and then deletes the job. After a crash, the next worker repeats both
   * steps.
   */
  async moveToDeadLetters(error: string, leaseMs: number): Promise<boolean> {
    // The renewal checks that the claim still holds the job, and keeps it during the two writes.
    const held = await this.#renew(leaseMs);
    if (held === undefined) return false;
    const letter = this.toDeadLetter(held, error);
    await this.keys.leased.dead.cas(this.key, { expect: 'absent' }, letter);
    await this.delete();
    return true;
  }

  async delete(): Promise<boolean> {
    return (await this.#replace(() => undefined)) !== undefined;
  }

  #renew(leaseMs: number, options?: TransactionOptions): Promise<JobRecord<T> | undefined> {
    return this.#replace((held) => this.toRenewed(held, leaseMs), options);
  }

  /**
   * Replaces the job's record with the result of `update`, or deletes the job if that is undefined.
   * Returns the previous record, or undefined if the claim is lost.
   *
   * This is a loop of compare-and-sets, because `kv.atomic` would wait behind any transaction of
   * the application that uses the job's key.
   */
  async #replace(
    update: (held: JobRecord<T>) => JobRecord<T> | undefined,
    options?: TransactionOptions,
  ): Promise<JobRecord<T> | undefined> {
    // Requests through `leased` do not wait behind those of the application.
    const { jobs } = this.keys.leased;
    const written = this.#lastWrite;
    let entry = written
      ? { value: this.#codec.decode(written.bytes), version: written.version }
      : await jobs.getEntry(this.key, { ...options, consistency: 'LINEARIZABLE' });
    while (entry !== undefined && this.holds(entry.value)) {
      const [expect, next] = [{ version: entry.version }, update(entry.value)];
      const result = await jobs.cas(this.key, { ...options, expect }, next ?? DELETE);
      if (result.swapped) {
        this.#lastWrite = next && { bytes: this.#codec.encode(next), version: result.version };
        return entry.value;
      }
      entry = result.found;
    }
    return undefined;
  }

  /** Due times use the cluster's clock, which is the time in a newly stamped version. */
  #wallTimeAfter(delayMs: number): number {
    return this.keys.connection.stamp().wallMs + delayMs;
  }
}
