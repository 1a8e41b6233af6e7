// The terms on which a worker runs jobs, and what they make of a job when its attempt has ended.

import type { Connection } from '../../connection/connection.js';

export const DEFAULT_RETRIES = 3;
export const DEFAULT_BACKOFF_MS = 1_000;
export const MAX_BACKOFF_MS = 3_600_000;
export const DEFAULT_JOB_LEASE_MS = 30_000;
export const MIN_JOB_LEASE_MS = 100;
export const MAX_JOB_LEASE_MS = 86_400_000;
export const MAX_WORKER_NAME_BYTES = 200;
/** Keeps the backoff factor finite, however many attempts a job has had. */
const MAX_DOUBLINGS = 32;
/** The most that jitter adds to a backoff, as a fraction of it. */
const MAX_JITTER = 0.25;

/** These mean the same as the options of `queue.work`. */
export interface ClaimTerms {
  readonly leaseMs: number;
  readonly retries: number;
  readonly worker: string;
}

export interface Requeue {
  readonly state: 'delayed';
  readonly delayMs: number;
  /** How many attempts count as used. */
  readonly attempts: number;
  readonly error?: string;
}

export type AttemptResult =
  { readonly state: 'done' } | Requeue | { readonly state: 'dead'; readonly error: string };

/** The result of an attempt that does not count. Attempts are numbered from 1. */
export function postpone(attempt: number, delayMs: number): Requeue {
  return { state: 'delayed', delayMs, attempts: attempt - 1 };
}

/** The result of a failed attempt. `getDelayMs` is called only if the job gets a retry. */
export function fail(
  attempt: number,
  retries: number,
  error: string,
  getDelayMs: () => number,
): AttemptResult {
  if (attempt > retries) return { state: 'dead', error };
  return { state: 'delayed', delayMs: getDelayMs(), attempts: attempt, error };
}

/**
 * Returns the delay after a failed attempt. Jitter spreads the retries of jobs that failed
 * together.
 */
export function backoffAfter(connection: Connection, attempt: number, backoffMs: number): number {
  const delayMs = Math.min(backoffMs * 2 ** Math.min(attempt - 1, MAX_DOUBLINGS), MAX_BACKOFF_MS);
  return delayMs + (connection.randomHash() % (Math.floor(delayMs * MAX_JITTER) + 1));
}
