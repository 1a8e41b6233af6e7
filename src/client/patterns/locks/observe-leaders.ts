import { KvError } from '../../../core/errors.js';
import { fencingTokenOf, type LeaseKv } from './lease-record.js';
import { LEASE_POLL_MS } from './lease-fairness.js';
import { LeaseObserver } from './lease-observer.js';
import type { Leader } from '../../api/types/linearizable.js';
import type { Connection } from '../../connection/connection.js';
import { CombinedSignal } from '../../../core/signals.js';

/**
 * Implements `election.observe`. Yields the current leader of the election stored under `key`, and
 * then each change of leader, with undefined for no leader. Ends when the caller aborts or the
 * connection closes.
 */
export async function* observeLeaders(
  kv: LeaseKv,
  connection: Connection,
  key: string,
  callerSignal: AbortSignal | undefined,
): AsyncGenerator<Leader | undefined, void, void> {
  connection.checkOpen();
  const cancellation = new CombinedSignal(connection.closingSignal, callerSignal);
  const { signal } = cancellation;
  const observer = new LeaseObserver(kv, connection, key);
  /**
   * The fencing token of the last reported leader. Empty for no leader; undefined before the first
   * report.
   */
  let reportedToken: string | undefined;
  try {
    while (!signal.aborted) {
      const leader = await readLeader(observer, signal);
      if (leader === 'unknown') {
        await connection.pause(connection.jitterMs(LEASE_POLL_MS), signal);
        continue;
      }
      // A leader is identified by its fencing token, which is unique to each acquisition.
      const token = leader?.token ?? '';
      if (token !== reportedToken) {
        reportedToken = token;
        yield leader;
      }
      await observer.waitForChange(signal);
    }
  } finally {
    observer.close();
    cancellation.release();
  }
}

/**
 * Reads the current leader. Returns undefined if there is none, and 'unknown' if the read was
 * canceled or should be retried.
 */
async function readLeader(
  observer: LeaseObserver,
  signal: AbortSignal,
): Promise<Leader | undefined | 'unknown'> {
  try {
    const found = await observer.read({ signal });
    if (found === undefined || observer.observeAndTestExpiry(found)) return undefined;
    return { value: found.value.value ?? '', token: fencingTokenOf(found) };
  } catch (error) {
    if (error instanceof KvError && (error.retryable || signal.aborted)) return 'unknown';
    throw error;
  }
}
