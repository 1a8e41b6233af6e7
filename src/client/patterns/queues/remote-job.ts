// Renews, completes and fails a job on behalf of a worker in another process, such as a client of
// the HTTP gateway. With its job, the worker gets a *receipt*, which holds all the state of the
// claim. Any connection can therefore serve the worker's later requests.

import { KvError } from '../../../core/errors.js';
import { toPartialFailure } from '../../api/failures.js';
import type { TransactionContext } from '../../api/types/transactions.js';
import {
  backoffAfter,
  JobClaim,
  MAX_BACKOFF_MS,
  MAX_JOB_LEASE_MS,
  MIN_JOB_LEASE_MS,
} from './job-claim.js';
import { jobKeyToText, parseCustomId, type QueueKeys } from './job-record.js';

/**
 * A job's state after an attempt: it has succeeded (`done`), waits for a retry (`delayed`), or has
 * run out of attempts and become a *dead letter* under a separate key (`dead`).
 */
type FinalState = 'done' | 'delayed' | 'dead';

/** The options of a remote worker. They mean the same as those of `queue.work`. */
export interface ClaimTerms {
  readonly leaseMs: number;
  readonly retries: number;
  readonly backoffMs: number;
}

export interface JobReceipt extends ClaimTerms {
  readonly key: Uint8Array;
  readonly claimId: string;
  /** The first attempt is 1. */
  readonly attempt: number;
}

/**
 * Encodes a receipt as text. It needs no signature, because whoever presents a receipt must also
 * have the right to write the queue.
 */
export function formatReceipt(receipt: JobReceipt): string {
  const { key, claimId, attempt, leaseMs, retries, backoffMs } = receipt;
  const encodedKey = Buffer.from(key).toString('base64url');
  return [encodedKey, claimId, attempt, leaseMs, retries, backoffMs].join('.');
}

/** Returns undefined if the text is not a receipt. */
export function parseReceipt(text: string): JobReceipt | undefined {
  // The key, the claim's id, and four numbers. Up to 15 digits are always a safe integer.
  if (!/^[\w-]+\.[\w-]+(?:\.\d{1,15}){4}$/.test(text)) return undefined;
  const [key = '', claimId = '', ...numbers] = text.split('.');
  const [attempt = 0, leaseMs = 0, retries = 0, backoffMs = 0] = numbers.map(Number);
  const isInRange =
    attempt >= 1 &&
    leaseMs >= MIN_JOB_LEASE_MS &&
    leaseMs <= MAX_JOB_LEASE_MS &&
    backoffMs <= MAX_BACKOFF_MS;
  if (!isInRange) return undefined;
  return { key: Buffer.from(key, 'base64url'), claimId, attempt, leaseMs, retries, backoffMs };
}

/**
 * The job that a receipt refers to. Each method returns the job's new state. If the receipt's claim
 * no longer holds the job, for example because another worker has claimed it since, the method
 * changes nothing and returns undefined.
 */
export class RemoteJob<T> {
  readonly #claim: JobClaim<T>;
  /** The job's key as text. It ends with the job's id, if the job was added with one. */
  readonly #name: string;

  constructor(
    private readonly keys: QueueKeys<T>,
    private readonly receipt: JobReceipt,
  ) {
    this.#claim = new JobClaim(keys, receipt.key, receipt.claimId);
    this.#name = jobKeyToText(receipt.key);
  }

  async renew(leaseMs: number): Promise<'running' | undefined> {
    return (await this.#claim.renew(leaseMs)) ? 'running' : undefined;
  }

  /** Like {@link renew}, as part of a transaction. */
  async renewIn<V>(tx: TransactionContext<V>, leaseMs: number): Promise<'running' | undefined> {
    const jobs = tx.in(this.keys.jobs);
    const job = await jobs.get(this.receipt.key);
    if (!this.#claim.holds(job)) return undefined;
    jobs.put(this.receipt.key, this.#claim.toRenewed(job, leaseMs));
    return 'running';
  }

  /** Undoes the claim, so that the job loses no attempt. */
  async giveBack(): Promise<'waiting' | undefined> {
    const isRequeued = await this.#claim.requeue(this.receipt.attempt - 1, /* delayMs */ 0);
    return isRequeued ? 'waiting' : undefined;
  }

  /**
   * Renews the lease for a repeated request, which must not shorten a later renewal. Returns the job
   * as its claim did, instead of its state.
   */
  async resume(leaseMs: number): Promise<{ id: string; data: T; receipt: JobReceipt } | undefined> {
    const { receipt } = this;
    const job = await this.#claim.prolong(leaseMs);
    if (job === undefined) return undefined;
    return { id: parseCustomId(this.#name) ?? this.#name, data: job.data, receipt };
  }

  /** Completes the job or, given an `error`, fails the attempt. */
  async finish(error?: string): Promise<FinalState | undefined> {
    const { attempt, leaseMs, retries, backoffMs } = this.receipt;
    // Deleting a job without an id, or requeuing a job that has retries left, changes one key and
    // needs no transaction.
    if (error === undefined && !parseCustomId(this.#name))
      return (await this.#claim.delete()) ? 'done' : undefined;
    if (error !== undefined && attempt <= retries) {
      const isRequeued = await this.#claim.requeue(attempt, backoffAfter(attempt, backoffMs));
      return isRequeued ? 'delayed' : undefined;
    }
    try {
      return await this.keys.jobs.transaction((tx) => this.finishIn(tx, error));
    } catch (cause) {
      // A cluster may allow values that do not fit in a transaction. The dead letter of such a job
      // is written with separate requests below.
      const isTooLarge = cause instanceof KvError && cause.field === 'values';
      if (!isTooLarge || error === undefined) throw cause;
    }
    try {
      return (await this.#claim.moveToDeadLetters(error, leaseMs)) ? 'dead' : undefined;
    } catch (cause) {
      // The dead letter may have been written, although the job was not deleted.
      throw toPartialFailure(cause, 'Send the request again.');
    }
  }

  /** Like {@link finish}, as part of a transaction. */
  async finishIn<V>(tx: TransactionContext<V>, error?: string): Promise<FinalState | undefined> {
    const { key, attempt, retries, backoffMs } = this.receipt;
    const [jobs, ids] = [tx.in(this.keys.jobs), tx.in(this.keys.ids)];
    const job = await jobs.get(key);
    if (!this.#claim.holds(job)) return undefined;
    if (error !== undefined && attempt <= retries) {
      jobs.put(key, this.#claim.toRequeued(job, attempt, backoffAfter(attempt, backoffMs)));
      return 'delayed';
    }
    jobs.delete(key);
    if (error !== undefined) {
      tx.in(this.keys.dead).put(key, this.#claim.toDeadLetter(job, error));
      return 'dead';
    }
    // Free the job's id, at once or after `keepIdMs`. `ids` maps each id in use to its job's key.
    const id = parseCustomId(this.#name);
    if (!id || (await ids.get(id)) !== this.#name) return 'done';
    if (job.keepIdMs === undefined) ids.delete(id);
    else ids.put(id, this.#name, { ttlMs: job.keepIdMs });
    return 'done';
  }
}
