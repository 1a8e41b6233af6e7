// Retries for `kvctl backup` and `kvctl restore`, which ride out cluster failures for as long as
// `--give-up` allows.

import { KvError } from '../../../src/core/errors.js';
import { markIfPartial } from '../../output/failure.js';

const RETRY_PAUSE_MS = 500;

export interface RetryPolicy {
  readonly time: { nowMs(): number; pause(ms: number): Promise<void> };
  readonly giveUpMs: number;
}

/**
 * Pauses before the next attempt. Throws the error instead if it is not retryable, or if `giveUpMs`
 * has passed since `sinceMs`.
 */
export async function pauseOrThrow(
  { time, giveUpMs }: RetryPolicy,
  error: unknown,
  sinceMs: number,
): Promise<void> {
  if (!(error instanceof KvError && error.retryable) || time.nowMs() - sinceMs >= giveUpMs)
    throw error;
  await time.pause(RETRY_PAUSE_MS);
}

/** Repeats an idempotent action until it succeeds or the policy gives up. */
export async function retry<T>(policy: RetryPolicy, action: () => Promise<T>): Promise<T> {
  const startedAtMs = policy.time.nowMs();
  let mayHaveWritten = false;
  for (;;) {
    try {
      return await action();
    } catch (error) {
      mayHaveWritten ||= error instanceof KvError && error.outcome === 'unknown';
      try {
        await pauseOrThrow(policy, error, startedAtMs);
      } catch (failure) {
        // If any attempt may have taken effect, the error gets the outcome `unknown`.
        throw markIfPartial(failure, mayHaveWritten);
      }
    }
  }
}
