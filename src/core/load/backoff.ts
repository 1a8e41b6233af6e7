/**
 * An exponential backoff policy for retries. The bound on the delay doubles from `baseMs` up to
 * `maxMs`.
 */
export interface Backoff {
  readonly baseMs: number;
  readonly maxMs: number;
}

/** As the `fraction` of {@link backoffMs}, selects the full delay instead of a random one. */
export const NO_JITTER = 1;

/**
 * The wait in ms before a retry; `retry` is 0 for the first one. `fraction` scales the bound,
 * and is usually a random number in [0, 1).
 *
 * Callers that failed together would retry together, and collide again. So the wait is random
 * between 0 and the bound ("full jitter": Brooker, "Exponential Backoff and Jitter", 2015).
 */
export function backoffMs(backoff: Backoff, retry: number, fraction: number): number {
  return fraction * Math.min(backoff.maxMs, backoff.baseMs * 2 ** retry);
}
