// Synchronous callbacks, as of `atomic`, get a limited *time slice* in each event loop turn, so
// that they cannot block I/O. All groups of a connection share that slice.

import { nextTurn } from '../../../io/ports/timers.js';
import type { Connection } from '../../connection/connection.js';
import type { CallGroup } from './call-group.js';
import { CALLBACK_SLICE_MS } from './tuning.js';

/** The end of each connection's current slice. */
const sliceEnds = new WeakMap<Connection, number>();

/**
 * Calls `runCallbacks`, which must start no further callback after `untilMs`. If this turn's slice
 * is used up, it first waits for a later turn.
 */
export async function runInTimeSlice<T, R, A>(
  { retry: { connection }, first }: CallGroup<T, R>,
  runCallbacks: (untilMs: number) => A | Promise<A>,
): Promise<A> {
  while (connection.nowMs() > (sliceEnds.get(connection) ?? Infinity))
    await nextTurn(connection.timers);
  let endMs = sliceEnds.get(connection);
  if (endMs === undefined) {
    endMs = connection.nowMs() + CALLBACK_SLICE_MS;
    sliceEnds.set(connection, endMs);
    connection.timers.turn(() => sliceEnds.delete(connection));
  }
  return runCallbacks(Math.min(endMs, connection.nowMs() + first.maxCallbackMs));
}
