// Checks the documented limits on concurrent requests, on three real nodes.
//
// `times(n, f)` calls `f` n times, and `countResults` counts the calls by result: `ok`, or an error
// code. `expectRefusal` expects an error that names the given limit. Where further requests must
// wait, the test exceeds the limit and checks that all of them still succeed.

import { afterEach, beforeEach, expect, test } from 'vitest';
import { connect, type Kv } from '../../../../src/index.js';
import { openUnaryClient, type UnaryClient } from '../../../../src/wire/client/unary-client.js';
import { eventually } from '../../../support/eventually.js';
import { ProcessCluster } from '../../../support/process-cluster.js';
import { askAs } from '../../../support/unary-calls.js';
import { countResults, expectRefusal, MIB, TIMEOUTS, times, waitUntilIdle } from './fixture.js';

let cluster: ProcessCluster;
let kv: Kv<string>;
let n1: UnaryClient;

beforeEach(async () => {
  cluster = await ProcessCluster.start(3);
  kv = await connect({ endpoints: cluster.endpoints, ...TIMEOUTS });
  n1 = openUnaryClient(cluster.node('n1').endpoint, { timeoutMs: 20_000 });
});
afterEach(async () => {
  await using running = cluster;
  n1.close();
  try {
    await waitUntilIdle(running.endpoints);
  } finally {
    await kv.close();
  }
});

test.each(['QUORUM', 'LINEARIZABLE'] as const)(
  'a connection sends 2,048 requests at %s at once, and further ones wait',
  async (consistency) => {
    const puts = times(2_500, (n) => kv.put(`key/${n}`, `${n}`, { consistency }));
    expect(await countResults(puts)).toEqual({ ok: 2_500 });
    const gets = times(2_500, (n) => kv.get(`key/${n}`, { consistency }));
    expect(await Promise.all(gets)).toEqual(times(2_500, String));
  },
);

test('a connection sends 16 MiB at once, and further values wait', async () => {
  const value = 'v'.repeat(MIB);
  expect(await countResults(times(24, (n) => kv.put(`key/${n}`, value)))).toEqual({ ok: 24 });
  const values = await Promise.all(times(24, (n) => kv.get(`key/${n}`)));
  expect(values.filter((one) => one === value).length).toBe(24);
});

test('a node that is sent more than 64 MiB at once makes the calls wait instead of failing them', async () => {
  const value = Buffer.alloc(MIB);
  const puts = times(80, (n) =>
    askAs(/* identity */ '', n1.endpoint, (node) => node.put(Buffer.from(`key/${n}`), value)),
  );
  expect(await countResults(puts)).toEqual({ ok: 80 });
});

test('a node admits 8,192 requests at once, and refuses the next one', async () => {
  const value = Buffer.from('v');
  // Writes at ALL stay in flight while a replica is frozen. A batch runs 256 of them at once.
  cluster.node('n3').signal('SIGSTOP');
  const batches = times(32, (batch) =>
    n1.batch(
      times(256, (n) => ({ kind: 'put', key: Buffer.from(`${batch}/${n}`), value })),
      { consistency: 'ALL' },
    ),
  );
  try {
    await eventually(
      'all are in flight',
      async () => (await n1.status()).inFlight === 8_192,
      15_000,
    );
    await expectRefusal(() => n1.put(Buffer.from('more'), value), 8_192, 'OVERLOADED');
    // The SDK moves on to a node that has room.
    expect(await countResults(times(20, (n) => kv.put(`sdk/${n}`, 'v')))).toEqual({ ok: 20 });
  } finally {
    cluster.node('n3').signal('SIGCONT');
  }
  const results = (await Promise.all(batches)).flat();
  expect(results.filter(({ code }) => code === undefined).length).toBe(8_192);
});

test('a thousand concurrent changes of one key all count', async () => {
  const results = await Promise.all(times(1_000, () => kv.counter('hot').add()));
  expect(results).toEqual(times(1_000, (n) => n + 1));
});

/** The nth compare-and-set of one key, which replaces n - 1 with n. */
const swap = (n: number) =>
  kv.cas('key', { expect: n === 0 ? 'absent' : { value: `${n - 1}` } }, `${n}`);

test('a key remembers the outcomes of its last 127 LINEARIZABLE requests', async () => {
  const { requestId } = await swap(0);
  for (let n = 1; n < 127; n++) await swap(n);
  expect(await kv.outcome(requestId)).toMatchObject({ result: 'applied' });
  await swap(127);
  expect(await kv.outcome(requestId)).toMatchObject({ result: 'forgotten' });
});

test('a worker runs 1,000 jobs at once', async () => {
  const queue = kv.queue<number>('jobs');
  await expectRefusal(async () => queue.work(() => {}, { concurrency: 1_001 }), 1_000);
  await Promise.all(times(1_000, (n) => queue.add(n)));
  const running: (() => void)[] = [];
  const worker = queue.work(() => new Promise<void>((finish) => void running.push(finish)), {
    concurrency: 1_000,
  });
  await eventually('all jobs run', () => running.length === 1_000);
  for (const finish of running) finish();
  await worker.stop();
  expect(await queue.stats()).toMatchObject({ waiting: 0, running: 0, dead: 0 });
});
