// The route that reads several keys in one read-only transaction (`kv.snapshot`).

import * as v from 'valibot';
import { perConnection, viewOf } from '../../../src/client/internal.js';
import { Permit, Window } from '../../../src/core/load/window.js';
import { MAX_TRANSACTION_KEYS } from '../../../src/core/transactions/transaction.js';
import type { Kv } from '../../../src/index.js';
import { entryView } from '../../output/entry-view.js';
import { HttpError } from '../problem.js';
import { defineRoute, type HttpRoute } from '../route.js';
import { BYTES, ENTRY } from '../schemas.js';

const MAX_VALUES_BYTES = 4 * 1024 * 1024;
/**
 * Limits how many keys one identity reads at once. The sizes of the values are unknown until they
 * arrive, so the window's `bytes` count keys instead. There is room for two snapshots of the
 * maximum size. Each identity has its own connection, and so its own window.
 */
const getWindow = perConnection(
  () => new Window({ calls: Infinity, bytes: 2 * MAX_TRANSACTION_KEYS }),
);

export const SNAPSHOT_ROUTE: HttpRoute = defineRoute({
  id: 'readSnapshot',
  method: 'GET',
  path: '/v1/snapshot',
  summary:
    'Read up to 32 keys as they were at one moment. The entries are in the order of the keys, without the absent ones.',
  parameters: { key: v.array(BYTES) },
  response: v.object({ entries: v.array(ENTRY) }),
  statuses: { 413: 'TOO_LARGE: the values have more than 4 MiB.' },
  async handle(kv, { key: keys }, call) {
    const found = await readWithPermit(kv, keys.length, () => kv.snapshot(keys));
    const entries = found.filter((entry) => entry !== undefined);
    const bytes = entries.reduce((sum, { value }) => sum + value.length, 0);
    if (bytes > MAX_VALUES_BYTES)
      throw new HttpError(
        'TOO_LARGE',
        `the values have ${bytes} bytes, the limit is ${MAX_VALUES_BYTES}`,
        {
          advice: 'Read fewer keys at once.',
        },
      );
    // Throws if the gateway is buffering too many bytes.
    call.reserve(bytes);
    return { entries: entries.map(entryView) };
  },
});

/** Waits until the identity's window has room for `keyCount` more keys, and then runs `read`. */
async function readWithPermit<T>(
  kv: Kv<Uint8Array>,
  keyCount: number,
  read: () => Promise<T>,
): Promise<T> {
  const { connection, profile } = viewOf(kv);
  const window = getWindow(connection);
  const nowMs = connection.nowMs();
  const permit = new Permit(nowMs, nowMs + profile.read.timeoutMs);
  permit.bytes = keyCount;
  window.enter(permit, nowMs);
  try {
    if (permit.state === 'waiting')
      await connection.waitForPermit(permit, permit.deadlineMs, connection.closingSignal);
    if (permit.state === 'running') return await read();
    throw new HttpError('OVERLOADED', 'too many snapshots of this identity are waiting');
  } finally {
    window.leave(permit, connection.nowMs());
  }
}
