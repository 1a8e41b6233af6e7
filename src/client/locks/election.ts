import { KvError } from '../../core/errors.js';
import { tokenOf, type LeaseKv } from './lease-record.js';
import { LOOK_MS } from './lease-turns.js';
import { LeaseWatch } from './lease-watch.js';
import type { Leader } from '../linearizable.js';
import type { Connection } from '../connection.js';
import { FirstOf } from '../requests/signals.js';

/** The leader of the election under `key`, and then each change of it. */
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
  /** The token of the leader that was reported last; empty for no leader. */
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
