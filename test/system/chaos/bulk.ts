import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from '../../../src/index.js';
import { isTemporary } from './cluster.js';

export const BULK_PREFIX = 'bulk/';
const KEYS = 64;
const VALUE_BYTES = 192 * 1024;
const PAUSE_MS = 25;

/**
 * Writes large values until `signal` fires. Nobody judges them: they make the nodes begin logs,
 * write tables and compact, so that faults of the disk meet that work.
 */
export async function writeBulk(endpoints: readonly string[], signal: AbortSignal): Promise<void> {
  await using kv = await connect({ endpoints, timeoutMs: 1_000 });
  for (let count = 0; !signal.aborted; count++) {
    await kv
      .put(
        `${BULK_PREFIX}${count % KEYS}`,
        `b${count}~${randomBytes(VALUE_BYTES).toString('base64')}`,
      )
      .catch((error: unknown) => {
        if (!isTemporary(error)) throw error;
      });
    await sleep(PAUSE_MS);
  }
}
