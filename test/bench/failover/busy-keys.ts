// Callers of keys that transactions write without a pause, so that a fault interrupts some commits.

import { EventEmitter, once } from 'node:events';
import type { Kv } from '../../../src/index.js';
import type { Task } from '../speed/task.js';

const PREFIX = 'busy/';
/** The keys of each writer. */
const GROUPS = Array.from({ length: 8 }, (_, writer) =>
  [0, 1, 2].map((at) => `${PREFIX}${writer}/${at}`),
);
const KEYS = GROUPS.flat();

/** The row of the writers, which run whenever one of `BUSY_READERS` does. */
export const BUSY_WRITERS_ROW = 'busy-transaction';

/** Each call covers all keys, so that it meets whichever commit was interrupted. */
export const BUSY_READERS = {
  'busy-get-one': getAll('ONE'),
  'busy-get': getAll('QUORUM'),
  'busy-get-linearizable': getAll('LINEARIZABLE'),
  'busy-scan': (kv: Kv<number>) => async () => {
    for await (const entry of kv.scan({ prefix: PREFIX })) void entry;
  },
  'busy-watch': watchAll,
};

/** One call for each writer. The values are the time at which their transaction began. */
export function busyWriters(kv: Kv<number>): (() => Promise<unknown>)[] {
  return GROUPS.map(
    (keys) => () =>
      keys.reduce((all, key) => all.put(key, performance.now()), kv.transaction()).commit(),
  );
}

function getAll(consistency: Task['level']) {
  return (kv: Kv<number>) => () => Promise.all(KEYS.map((key) => kv.get(key, { consistency })));
}

/** A call lasts until the watch has delivered, for every key, a write that began after the call. */
function watchAll(kv: Kv<number>, timeoutMs: number): () => Promise<void> {
  const writtenMs = new Map<string, number>();
  const changes = new EventEmitter();
  const follow = async (): Promise<void> => {
    for await (const change of kv.watch({ prefix: PREFIX })) {
      if (change.type !== 'put') continue;
      writtenMs.set(change.keyText, change.value);
      changes.emit('put');
    }
  };
  // Closing the connection ends the watch. If it ends earlier, the calls time out.
  follow().catch(() => {});
  return async () => {
    const [beganMs, signal] = [performance.now(), AbortSignal.timeout(timeoutMs)];
    while (KEYS.some((key) => (writtenMs.get(key) ?? 0) < beganMs))
      await once(changes, 'put', { signal });
  };
}
