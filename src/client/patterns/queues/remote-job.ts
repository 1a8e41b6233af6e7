// Renews, completes and fails a job on behalf of a worker in another process, such as a client of
// the HTTP gateway. The worker's receipt has all the state, so any connection can act for it.

import {
  backoffAfter,
  JobClaim,
  MAX_BACKOFF_MS,
  MAX_JOB_LEASE_MS,
  MIN_JOB_LEASE_MS,
} from './job-claim.js';
import { jobKeyToText, MAX_ERROR_LENGTH, parseCustomId, type QueueKeys } from './job-record.js';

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

/** A receipt needs no signature, because its bearer must also have the right to write the queue. */
export function formatReceipt(receipt: JobReceipt): string {
  const { key, claimId, attempt, leaseMs, retries, backoffMs } = receipt;
  const encodedKey = Buffer.from(key).toString('base64url');
  return [encodedKey, claimId, attempt, leaseMs, retries, backoffMs].join('.');
}

/** Returns undefined if the text is not a receipt. */
export function parseReceipt(text: string): JobReceipt | undefined {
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

/** The methods return the job's new state. If the receipt is stale, they do nothing. */
export class RemoteJob<T> {
  readonly #claim: JobClaim<T>;

  constructor(
    private readonly keys: QueueKeys<T>,
    private readonly receipt: JobReceipt,
  ) {
    this.#claim = new JobClaim(keys, receipt.key, receipt.claimId);
  }

  async renew(leaseMs: number): Promise<'running' | undefined> {
    return (await this.#claim.renew(leaseMs)) ? 'running' : undefined;
  }

  /** Deletes the job. If it has an id, atomically frees that or lets it expire. */
  async complete(): Promise<'done' | undefined> {
    const { jobs, ids } = this.keys;
    const { key } = this.receipt;
    const name = jobKeyToText(key);
    const id = parseCustomId(name);
    if (!id) return (await this.#claim.delete()) ? 'done' : undefined;
    return jobs.transaction(async (tx) => {
      const index = tx.in(ids);
      const [job, indexed] = await Promise.all([tx.get(key), index.get(id)]);
      if (!this.#claim.holds(job)) return undefined;
      tx.delete(key);
      if (indexed !== name) return 'done';
      if (job.keepIdMs === undefined) index.delete(id);
      else index.put(id, name, { ttlMs: job.keepIdMs });
      return 'done';
    });
  }

  async fail(error: string): Promise<'delayed' | 'dead' | undefined> {
    const { attempt, leaseMs, retries, backoffMs } = this.receipt;
    if (attempt > retries) {
      const isDead = await this.#claim.moveToDeadLetters(error.slice(0, MAX_ERROR_LENGTH), leaseMs);
      return isDead ? 'dead' : undefined;
    }
    const isRequeued = await this.#claim.requeue(attempt, backoffAfter(attempt, backoffMs));
    return isRequeued ? 'delayed' : undefined;
  }
}
