import { KvError } from '../../core/errors.js';
import { tokenOf, type LeaseKv } from './lease-record.js';
import { LOOK_MS } from './lease-turns.js';
import { LeaseWatch } from './lease-watch.js';
import type { Leader } from '../linearizable.js';
import type { Connection } from '../connection.js';
import { FirstOf } from '../requests/signals.js';

/**
 * Implements `election.observe`. Yields the current leader of the election stored under `key`, and
 * then each change of leader, with undefined for no leader. Ends when the caller aborts or the
 * connection closes.
 */
export async function* leaders(
  kv: LeaseKv,
  connection: Connection,
  key: string,
  callers: AbortSignal | undefined,
): AsyncGenerator<Leader | undefined, void, void> {
  connection.checkOpen();
  const leaving = new FirstOf(connection.leaving, callers);
  const { signal } = leaving;
  const watch = new LeaseWatch(kv, connection, key);
  /**
   * The fencing token of the last reported leader. Empty for no leader; undefined before the first
   * report.
   */
  let told: string | undefined;
  try {
    while (!signal.aborted) {
      const leader = await look(watch, signal);
      const token = leader === 'unknown' ? told : (leader?.token ?? '');
      if (leader !== 'unknown' && token !== told) {
        told = token;
        yield leader;
      }
      if (leader === 'unknown') await connection.pause(connection.spread(LOOK_MS), signal);
      else await watch.changed(signal);
    }
  } finally {
    watch.close();
    leaving.release();
  }
}

/**
 * Reads the current leader. Returns undefined if there is none, and 'unknown' if the read was
 * canceled or should be retried.
 */
async function look(
  watch: LeaseWatch,
  signal: AbortSignal,
): Promise<Leader | undefined | 'unknown'> {
  try {
    const found = await watch.look({ signal });
    if (found === undefined || watch.isOver(found)) return undefined;
    return { value: found.value.value ?? '', token: tokenOf(found) };
  } catch (error) {
    if (error instanceof KvError && (error.retryable || signal.aborted)) return 'unknown';
    throw error;
  }
}
