// Checks the documented limits on locks, on three real nodes. `times(n, f)` calls `f` n times, and
// `countResults` counts the calls by result: `ok`, or an error code.

import { afterEach, beforeEach, expect, test } from 'vitest';
import { connect, type Kv } from '../../../../src/index.js';
import { eventually } from '../../../support/eventually.js';
import { ProcessCluster } from '../../../support/process-cluster.js';
import { countResults, TIMEOUTS, times, waitUntilIdle } from './fixture.js';

/** By default 10 s, like a lock's own default. It grows if a busy machine sets longer timeouts. */
const ttlMs = 2 * TIMEOUTS.timeoutMs;

let cluster: ProcessCluster;
let holder: Kv<string>;
let rival: Kv<string>;

beforeEach(async () => {
  cluster = await ProcessCluster.start(3);
  holder = await connect({ endpoints: cluster.endpoints, ...TIMEOUTS });
  rival = await connect({ endpoints: cluster.endpoints, ...TIMEOUTS });
});
afterEach(async () => {
  await using running = cluster;
  try {
    await waitUntilIdle(running.endpoints);
  } finally {
    await Promise.all([holder.close(), rival.close()]);
  }
});

test('1,000 locks stay held beyond their time to live, and then pass to 1,000 waiters', async () => {
  const locks = await Promise.all(times(1_000, (n) => holder.lock(`${n}`, { ttlMs })));
  const expiryMs = performance.now() + ttlMs;
  let acquiredByRival = 0;
  const waiters = countResults(
    locks.map(async ({ token }, n) => {
      await using lock = await rival.lock(`${n}`, { ttlMs });
      acquiredByRival++;
      expect(lock.token > token).toBe(true);
    }),
  );
  await eventually(
    'the first time to live has passed',
    () => performance.now() > expiryMs,
    2 * ttlMs,
  );
  expect({ held: locks.filter(({ held }) => held).length, acquiredByRival }).toEqual({
    held: 1_000,
    acquiredByRival: 0,
  });
  expect(await countResults(locks.map((lock) => lock.release()))).toEqual({ ok: 1_000 });
  expect(await waiters).toEqual({ ok: 1_000 });
});

test('1,000 waiters for one lock get it one after another', async () => {
  const tokens: string[] = [];
  await Promise.all(
    times(1_000, async (n) => {
      await using lock = await (n % 2 === 0 ? holder : rival).lock('one');
      tokens.push(lock.token);
    }),
  );
  expect(new Set(tokens).size).toBe(1_000);
  expect(tokens).toEqual(tokens.toSorted());
});

test('300 holders notice that their locks were deleted, although only 256 of them watch their keys', async () => {
  const locks = await Promise.all(times(300, (n) => holder.lock(`${n}`, { ttlMs })));
  await Promise.all(times(300, (n) => rival.delete(`lock/${n}`, { consistency: 'LINEARIZABLE' })));
  await eventually('all signals fire', () => locks.every(({ signal }) => signal.aborted));
});
