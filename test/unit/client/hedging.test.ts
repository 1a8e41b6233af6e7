// Tests when the SDK probes a silent node, finds it lagging, and hedges its requests.
//
// `new FakeCluster()` has three nodes that share their records, and respond after 1 ms of virtual
// time. Its optional arguments are the number of nodes and the replication factor. A `script` says
// how the next calls are treated, one entry per call, and a node's `behavior` applies after that.
// `cluster.sent` lists the calls that were sent, and `cluster.route` their nodes.
// `link.respondToPending` ends the calls that hang. `runUntilResolved` advances the time until a
// promise resolves, and `runUntilSettled` returns the promise's value or error.
//
// A node is probed after 30 ms of silence, or 100 ms for LINEARIZABLE requests. A lagging node is
// probed again at least every 2 s, so a wait of several seconds lets the SDK notice a recovery. A
// race with `'waiting'` checks that a promise has already resolved. The `outcome` of a failure is
// `none` if the request certainly had no effect, and otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { HEDGE_BATCH_SIZE } from '../../../src/client/connection/tuning.js';
import { ACCESS_KEY } from '../../../src/core/access/access-record.js';
import { RESULT_CODES } from '../../../src/core/paxos/dedup-table.js';
import { versionOf } from '../../../src/core/records/record.js';
import { SUCCESS_RESPONSE } from '../../../src/io/messages/link.js';
import { FakeCluster, SERVE, type Behavior } from './fake-cluster.js';
import { refusal } from './fake-register.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

const HANG: Behavior = { kind: 'hang', stores: false };
const KEYS = Array.from({ length: 300 }, (_, i) => `key ${i}`);
/** The response to a LINEARIZABLE write that has taken effect. Its version does not matter. */
const APPLIED = { ...SUCCESS_RESPONSE, result: RESULT_CODES.applied, version: new Uint8Array(16) };
const LINEARIZABLE = { consistency: 'LINEARIZABLE' } as const;

/** Connects and reads all keys once, so that the SDK knows the usual response times. */
async function connectAndWarmUp(cluster = new FakeCluster()) {
  const kv = await cluster.connect({ timeoutMs: 60_000 });
  const getAll = () => runUntilResolved(cluster, Promise.all(KEYS.map((key) => kv.get(key))));
  await getAll();
  cluster.sent.length = 0;
  return { cluster, kv, getAll };
}

function listLagging(kv: Kv<string>): string[] {
  return kv.cluster().members.flatMap((member) => (member.lagging ? [member.id] : []));
}

describe('a node that falls silent', () => {
  test('has its requests hedged, and gets only probes until it responds to them quickly', async () => {
    const { cluster, kv, getAll } = await connectAndWarmUp();
    const keysAtN1 = () =>
      cluster.sent.splice(0).filter(({ node, key }) => node === 'n1' && KEYS.includes(key));
    cluster.node('n1').behavior = HANG;
    const gets = Promise.all(KEYS.map((key) => kv.get(key)));
    await cluster.time.advance(100);
    expect(await Promise.race([gets, Promise.resolve('waiting')])).toHaveLength(KEYS.length);
    expect(kv.cluster().hedgedRequests).toBe(keysAtN1().length);
    for (const behavior of [HANG, { kind: 'serve', delayMs: 200 } as const]) {
      cluster.node('n1').behavior = behavior;
      for (const link of cluster.node('n1').links)
        link.respondToPending(refusal('TIMED_OUT', 'none', 'no answer'));
      await cluster.time.advance(10_000);
      await getAll();
      expect([listLagging(kv), keysAtN1()]).toEqual([['n1'], []]);
    }
    cluster.node('n1').behavior = SERVE;
    await cluster.time.advance(3_000);
    await getAll();
    expect(listLagging(kv)).toEqual([]);
    // n1 gets its share again, which is about a third of the 300 keys.
    expect(keysAtN1().length).toBeGreaterThan(50);
  });

  test('has a request hedged even while the connection closes', async () => {
    const { cluster, kv } = await connectAndWarmUp();
    cluster.script = [HANG];
    const [written] = await runUntilResolved(cluster, Promise.all([kv.put('k', 'v'), kv.close()]));
    expect(written).toHaveProperty('version');
  });

  test('is probed with the key of the request if that is reserved, because no role may read the next key', async () => {
    const { cluster, kv } = await connectAndWarmUp();
    cluster.script = [HANG];
    await runUntilResolved(cluster, kv.get(ACCESS_KEY));
    // A probe normally reads the key after that of the request, and the fake cluster does not list
    // such reads. Here it lists more than the request and its hedge.
    expect(cluster.sent.length).toBeGreaterThan(2);
    for (const { key } of cluster.sent) expect(key).toMatch(/access$/);
  });

  test('is found lagging even if the next replica is silent too', async () => {
    const { cluster, kv } = await connectAndWarmUp(new FakeCluster(5, 5));
    const silent = kv.preferenceOf('k').slice(0, 2);
    for (const id of silent) cluster.node(id).behavior = HANG;
    await runUntilResolved(cluster, kv.get('k'));
    expect(listLagging(kv)).toEqual(silent.toSorted());
  });

  test('has the page of a scan hedged', async () => {
    const { cluster, kv } = await connectAndWarmUp();
    await runUntilResolved(cluster, kv.put('k', 'v'));
    cluster.node('n1').behavior = HANG;
    const startMs = cluster.time.clock.monotonicMs();
    while (listLagging(kv).length === 0) {
      const first = await runUntilResolved(cluster, kv.scan()[Symbol.asyncIterator]().next());
      expect(first.value).toMatchObject({ value: 'v' });
    }
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(500);
    expect([listLagging(kv), kv.cluster().hedgedRequests]).toEqual([['n1'], 1]);
  });
});

describe.each([
  ['a get', (kv: Kv<string>) => kv.get('k')],
  ['a page', (kv: Kv<string>) => kv.scan()[Symbol.asyncIterator]().next()],
])('a node that refuses %s', (_, ask) => {
  test.each([
    ['gets no other calls for a while after UNAVAILABLE', 'UNAVAILABLE', false],
    ['still gets other calls after TIMED_OUT', 'TIMED_OUT', true],
  ] as const)('%s', async (__, code, isAsked) => {
    const { cluster, kv, getAll } = await connectAndWarmUp();
    const node = cluster.node(kv.preferenceOf('k')[0] ?? '');
    node.script = [{ kind: 'refuse', code, outcome: 'none' }];
    while (node.script.length > 0) await runUntilResolved<unknown>(cluster, ask(kv));
    cluster.sent.length = 0;
    await getAll();
    expect(cluster.route.includes(node.member.id)).toBe(isAsked);
  });
});

describe('a probe that fails with a permanent error', () => {
  const REFUSE: Behavior = { kind: 'refuse', code: 'FORBIDDEN', outcome: 'none' };

  test('does not keep a silent node from being found lagging', async () => {
    const { cluster, kv } = await connectAndWarmUp();
    const [first = ''] = kv.preferenceOf('k');
    // The node serves the get slowly, and refuses the probes.
    Object.assign(cluster.node(first), {
      script: [{ kind: 'serve', delayMs: 900 }],
      behavior: REFUSE,
    });
    void kv.get('k');
    await cluster.time.advance(150);
    expect(listLagging(kv)).toEqual([first]);
  });

  test('does not count against a node that has responded in the meantime', async () => {
    const { cluster, kv } = await connectAndWarmUp();
    const slowly: Behavior = { kind: 'serve', delayMs: 100 };
    for (const node of cluster.nodes) node.behavior = slowly;
    const [first = ''] = kv.preferenceOf('k');
    Object.assign(cluster.node(first), { script: [slowly], behavior: REFUSE });
    void kv.get('k');
    await cluster.time.advance(200);
    expect(listLagging(kv)).toEqual([]);
  });

  test('does not show that another node is faster', async () => {
    const { cluster, kv } = await connectAndWarmUp();
    for (const node of cluster.nodes) node.behavior = REFUSE;
    cluster.node(kv.preferenceOf('k')[0] as string).behavior = { kind: 'serve', delayMs: 200 };
    await runUntilResolved(cluster, kv.get('k'));
    expect(kv.cluster().hedgedRequests).toBe(0);
  });
});

test('when all nodes are slow, no request is hedged, and no node is lagging', async () => {
  const { cluster, kv, getAll } = await connectAndWarmUp();
  for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 200 };
  for (let i = 0; i < 5; i++) await getAll();
  expect([kv.cluster().hedgedRequests, listLagging(kv)]).toEqual([0, []]);
});

test('a node that was silent for a long time is hedged just as quickly the next time', async () => {
  const { cluster, kv, getAll } = await connectAndWarmUp();
  for (let times = 0; times < 3; times++) {
    cluster.node('n1').behavior = HANG;
    const gets = Promise.all(KEYS.map((key) => kv.get(key)));
    await cluster.time.advance(100);
    expect(await Promise.race([gets, Promise.resolve('waiting')])).toHaveLength(KEYS.length);
    await cluster.time.advance(2_000);
    cluster.node('n1').behavior = SERVE;
    for (const link of cluster.node('n1').links)
      link.respondToPending(refusal('TIMED_OUT', 'none', 'no answer'));
    await cluster.time.advance(6_000);
    await getAll();
  }
});

/** Sends 2,000 LINEARIZABLE puts to a silent coordinator. The other nodes take `delayMs`. */
async function sendBurst(delayMs: number, timeoutMs = 5_000) {
  const { cluster, kv } = await connectAndWarmUp();
  await runUntilResolved(cluster, kv.put('k', 'v', LINEARIZABLE));
  const coordinator = cluster.node(cluster.route[0] as string);
  coordinator.behavior = HANG;
  const options = { ...LINEARIZABLE, timeoutMs };
  const puts = Promise.all(Array.from({ length: 2_000 }, (_, n) => kv.put(`${n}`, 'v', options)));
  // The other nodes respond quickly to the first probe.
  await cluster.time.advance(150);
  for (const node of cluster.nodes)
    if (node !== coordinator) node.behavior = { kind: 'serve', delayMs };
  return { cluster, kv, coordinator, puts };
}

describe('a burst of LINEARIZABLE requests', () => {
  test('has only one batch hedged while its node is briefly slow, and does not delay a later hedge', async () => {
    const { cluster, kv, coordinator, puts } = await sendBurst(/* delayMs */ 800);
    // The coordinator recovers after 800 ms in all, before any hedge has had its response.
    await cluster.time.advance(650);
    for (const node of cluster.nodes) node.behavior = SERVE;
    for (const link of coordinator.links) link.respondToPending(APPLIED);
    await runUntilResolved(cluster, puts);
    expect(kv.cluster().hedgedRequests).toBe(HEDGE_BATCH_SIZE);

    await cluster.time.advance(10_000);
    for (let n = 0; n < 50; n++) await runUntilResolved(cluster, kv.put('k', 'v', LINEARIZABLE));
    coordinator.behavior = HANG;
    const put = kv.put('k', 'v', LINEARIZABLE);
    await cluster.time.advance(300);
    expect(await Promise.race([put, Promise.resolve('waiting')])).toHaveProperty('version');
  });

  test('is hedged at once if its timeout is too short to wait', async () => {
    const { cluster, puts } = await sendBurst(/* delayMs */ 600, /* timeoutMs */ 1_000);
    expect(await runUntilResolved(cluster, puts)).toHaveLength(2_000);
  });

  test.each([
    { delayMs: 5, withinMs: 400 },
    { delayMs: 300, withinMs: 2_800 },
  ])(
    'fails over from a frozen node within $withinMs ms if the other nodes take $delayMs ms',
    async ({ delayMs, withinMs }) => {
      const { cluster, puts } = await sendBurst(delayMs);
      await cluster.time.advance(withinMs);
      expect(await Promise.race([puts, Promise.resolve('waiting')])).toHaveLength(2_000);
    },
  );
});

/** Starts a put whose first attempt hangs on `link`, and whose hedge fails with REFUSED. */
async function putWithRefusedHedge() {
  const { cluster, kv } = await connectAndWarmUp();
  cluster.script = [HANG, { kind: 'refuse', code: 'REFUSED', outcome: 'none' }];
  const put = kv.put('k', 'v', { ...LINEARIZABLE, timeoutMs: 8_000 });
  put.catch(() => {});
  await cluster.time.advance(300);
  expect(cluster.sent).toHaveLength(2);
  const [link] = cluster.node(cluster.route[0] as string).links;
  return { cluster, put, link: link as NonNullable<typeof link> };
}

describe('a write whose hedge is refused', () => {
  test('succeeds if the first attempt does, at any time before the deadline', async () => {
    const { cluster, put, link } = await putWithRefusedHedge();
    // Until shortly before the timeout of 8 s.
    await cluster.time.advance(7_000);
    link.respondToPending(APPLIED);
    expect(await runUntilSettled(cluster, put)).toHaveProperty('version');
  });

  test('keeps its request id and ends as unknown if the first attempt stays open', async () => {
    const { cluster, put } = await putWithRefusedHedge();
    expect(await runUntilSettled(cluster, put)).toMatchObject({
      code: 'REFUSED',
      outcome: 'unknown',
    });
    expect(cluster.sent).toHaveLength(2);
  });

  test('gets a new request id once the first attempt is refused too', async () => {
    const { cluster, put, link } = await putWithRefusedHedge();
    link.respondToPending(refusal('REFUSED', 'none', 'as told'));
    await runUntilResolved(cluster, put);
    const [first, second, third] = cluster.sent.map(({ record }) => versionOf(record));
    expect(second).toEqual(first);
    expect(third).not.toEqual(first);
  });
});
