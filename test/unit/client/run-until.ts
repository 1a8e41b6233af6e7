import { KvError } from '../../../src/core/errors.js';
import type { FakeCluster } from './fake-cluster.js';

/** Advances virtual time until the promise has a value or a KvError, and returns that. */
export async function runUntilSettled<T>(
  cluster: FakeCluster,
  promise: Promise<T>,
  limitMs = 10_000,
): Promise<T | KvError> {
  let hasEnded = false;
  const outcome = promise
    .catch((error: unknown) => {
      if (error instanceof KvError) return error;
      throw error;
    })
    .finally(() => {
      hasEnded = true;
    });
  outcome.catch(() => undefined);
  await cluster.time.until(() => hasEnded, limitMs);
  return outcome;
}

/** As {@link runUntilSettled}, but throws if the promise rejected. */
export async function runUntilResolved<T>(
  cluster: FakeCluster,
  promise: Promise<T>,
  limitMs?: number,
): Promise<T> {
  const result = await runUntilSettled(cluster, promise, limitMs);
  if (result instanceof KvError) throw result;
  return result;
}
