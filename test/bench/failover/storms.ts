import { randomBytes } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { tell } from '../speed/turns.js';
import { NODES, SLOWED_BY_MS, type FaultyCluster } from './faulty-cluster.js';

const WARM_UP_MS = 1_000;
const BLOCKED_MS = 300;

interface Load {
  readonly callers: number;
  readonly valueBytes: number;
  /** Every call scans one page of this many keys, instead. */
  readonly pageKeys?: number;
  /** Added to every message of a node, from the start. */
  readonly delayMs?: number;
  /** Happens after the warm-up. */
  readonly event?: (cluster: FaultyCluster) => unknown;
}

/** None of these is a reason to send a request twice. Half of the requests are puts, half gets. */
const LOADS: Readonly<Record<string, Load>> = {
  'full-load': { callers: 1_000, valueBytes: 256 },
  'far-apart': { callers: 200, valueBytes: 256, delayMs: 50 },
  'large-values': { callers: 8, valueBytes: 1024 * 1024 },
  scans: { callers: 8, valueBytes: 256, pageKeys: 1_000 },
  'blocked-loop': {
    callers: 200,
    valueBytes: 256,
    event: () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, BLOCKED_MS),
  },
  'all-slow': {
    callers: 200,
    valueBytes: 256,
    event: (cluster) => cluster.inject(NODES, { delayMs: SLOWED_BY_MS }),
  },
};

export const STORM_ROWS = Object.keys(LOADS);

export interface Storm {
  readonly row: string;
  readonly requests: number;
  readonly failed: number;
  /** Requests that the SDK sent to a second node. */
  readonly hedgedBySdk: number;
  /** Calls that coordinators sent to one more replica. */
  readonly hedgedByNodes: number;
}

export async function measureStorm(
  cluster: FaultyCluster,
  row: string,
  durationMs: number,
): Promise<Storm> {
  tell(row);
  const { callers, valueBytes, pageKeys = 0, delayMs = 0, event } = LOADS[row] as Load;
  const end = await cluster.inject(NODES, { delayMs });
  const kv = await cluster.cluster.connect();
  const value = randomBytes(valueBytes);
  await kv.putMany(Array.from({ length: pageKeys }, (_, i) => [`${row}/${i}`, value]));
  const scan = async (): Promise<void> => {
    for await (const entry of kv.scan({ prefix: `${row}/`, limit: pageKeys })) void entry;
  };
  const counts = { requests: 0, failed: 0 };
  const ending = new AbortController();
  const calling = Array.from({ length: callers }, async (_, caller) => {
    const key = `${row}/${caller}`;
    for (let i = caller; !ending.signal.aborted; i++) {
      const request = pageKeys > 0 ? scan() : i % 2 === 0 ? kv.put(key, value) : kv.get(key);
      await request.catch(() => counts.failed++);
      counts.requests++;
    }
  });
  await sleep(WARM_UP_MS);
  const byNodes = await cluster.hedges();
  const bySdk = kv.cluster().hedgedRequests;
  counts.requests = 0;
  await event?.(cluster);
  await sleep(durationMs);
  ending.abort();
  await Promise.all(calling);
  const hedgedBySdk = kv.cluster().hedgedRequests - bySdk;
  await end();
  await kv.close();
  return { row, ...counts, hedgedBySdk, hedgedByNodes: (await cluster.hedges()) - byNodes };
}
