import { KvError } from '../../../src/core/errors.js';
import type { FakeCluster } from './fake-cluster.js';

/** Advances virtual time until the promise has a value or a KvError, and returns that. */
export async function outcomeUnderTime<T>(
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

/** As {@link outcomeUnderTime}, but throws if the promise rejected. */
export async function resultUnderTime<T>(
  cluster: FakeCluster,
  promise: Promise<T>,
  limitMs?: number,
): Promise<T> {
  const result = await outcomeUnderTime(cluster, promise, limitMs);
  if (result instanceof KvError) throw result;
  return result;
}
