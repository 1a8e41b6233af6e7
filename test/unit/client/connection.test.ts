// Tests how a connection opens, chooses nodes, corrects its clock, and closes.
//
// `new FakeCluster()` has three nodes that share their records, and respond after 1 ms of virtual
// time. Its optional arguments are the number of nodes and the replication factor.
// `node.setUp(false)` stops a node, and its `behavior` says how it treats calls. `cluster.route`
// lists the nodes that were called. `runUntilResolved` advances the time until a promise resolves,
// and `runUntilSettled` returns the promise's value or error.
//
// The SDK pings every node every 2 s, to learn its clock, distance and state. Waits of a few
// seconds let these pings happen. `toBeCloseTo(x, -1)` allows a difference of 5 ms. The `outcome`
// of a failure is `none` if the request certainly had no effect, and otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import type { KvError } from '../../../src/core/errors.js';
import { connectThrough } from '../../../src/client/connect-through.js';
import { FakeCluster } from './fake-cluster.js';
import { seededRandom } from '../../support/seeded-random.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

function portsOf(cluster: FakeCluster) {
  return {
    clock: cluster.time.clock,
    timers: cluster.time.timers,
    random: seededRandom(1),
    linker: cluster,
  };
}

/** A cluster of three nodes. Only one can be reached, and its clock is wrong. */
function withOnly(id: string, skewMs: number): FakeCluster {
  const cluster = new FakeCluster();
  for (const node of cluster.nodes) if (node.member.id !== id) node.setUp(false);
  cluster.node(id).clock.skewMs = skewMs;
  return cluster;
}

describe('connecting', () => {
  test('finds the rest of the cluster through one endpoint', async () => {
    const cluster = new FakeCluster(5, 3);
    const kv = await cluster.connect({ endpoints: 'n2:7101' });
    const { members, name, replicationFactor } = kv.cluster();
    expect({ name, replicationFactor }).toEqual({ name: 'test', replicationFactor: 3 });
    expect(members.map(({ id, connected }) => ({ id, connected }))).toEqual(
      ['n1', 'n2', 'n3', 'n4', 'n5'].map((id) => ({ id, connected: true })),
    );
  });

  test('resolves when the first of the endpoints answers, though others are down', async () => {
    const cluster = new FakeCluster();
    cluster.node('n1').up = false;
    cluster.node('n2').up = false;
    const kv = await cluster.connect({ endpoints: ['n1:7101', 'n2:7101,n3:7101'] });
    expect(kv.cluster().members.map(({ connected }) => connected)).toEqual([false, false, true]);
    expect(await runUntilSettled(cluster, kv.put('k', 'v'))).toHaveProperty('version');
  });

  test('rejects with UNAVAILABLE when none answers in time, with the reason for each', async () => {
    const cluster = new FakeCluster(1, 1);
    cluster.node('n1').up = false;
    const connecting = connectThrough(
      { endpoints: 'n1:7101,nowhere:1', connectTimeoutMs: 1_000 },
      portsOf(cluster),
    );
    const error = (await runUntilSettled(cluster, connecting)) as KvError;
    expect(error).toMatchObject({ code: 'UNAVAILABLE', outcome: 'none' });
    expect(error.message).toContain('n1:7101: connection refused');
    expect(error.message).toContain('nowhere:1: connection refused');
    expect(error.message.match(/nowhere:1/g)).toHaveLength(1);
    expect(cluster.time.clock.monotonicMs()).toBe(1_000);
  });

  test('rejects with CANCELLED when its signal fires', async () => {
    const cluster = new FakeCluster(1, 1);
    cluster.node('n1').up = false;
    const controller = new AbortController();
    const connecting = connectThrough(
      { endpoints: 'n1:7101', signal: controller.signal },
      portsOf(cluster),
    );
    controller.abort('no more');
    expect(await runUntilSettled(cluster, connecting)).toMatchObject({
      code: 'CANCELLED',
      cause: 'no more',
    });
    expect(cluster.node('n1').links.size).toBe(0);
  });

  test('refuses nodes that belong to another cluster than the first one that answered', async () => {
    const cluster = new FakeCluster();
    cluster.node('n3').clusterId = 'cluster-2';
    const kv = await cluster.connect({ endpoints: 'n1:7101,n3:7101' });
    expect(kv.cluster().refused).toMatchObject([{ endpoint: 'n3:7101', code: 'WRONG_CLUSTER' }]);
    expect(kv.cluster().refused[0]?.message).toContain('other (cluster-2)');
    for (let i = 0; i < 20; i++) await runUntilResolved(cluster, kv.put(`k${i}`, 'v'));
    expect(cluster.route).not.toContain('n3');
  });

  test('refuses nodes of another cluster with the same name and ids', async () => {
    const cluster = new FakeCluster();
    for (const node of cluster.nodes) node.clusterIdentity = 'aa';
    cluster.node('n3').clusterIdentity = 'bb';
    const kv = await cluster.connect({ endpoints: 'n1:7101,n3:7101' });
    expect(kv.cluster().identity).toBe('aa');
    expect(kv.cluster().refused).toMatchObject([{ endpoint: 'n3:7101', code: 'WRONG_CLUSTER' }]);
    expect(kv.cluster().refused[0]?.message).toMatch(
      /another cluster that is also named test .*bb/,
    );
    for (let i = 0; i < 20; i++) await runUntilResolved(cluster, kv.put(`k${i}`, 'v'));
    expect(cluster.route).not.toContain('n3');
  });

  test('adopts the first identity that it hears, and uses further nodes once they know it', async () => {
    const cluster = new FakeCluster();
    // An empty identity means that the node does not know it yet. n2 reports the default, `aa`.
    for (const id of ['n1', 'n3']) cluster.node(id).clusterIdentity = '';
    const kv = await cluster.connect({ endpoints: 'n1:7101,n2:7101,n3:7101' });
    await cluster.time.advance(100);
    expect(kv.cluster()).toMatchObject({ identity: 'aa', refused: [] });
    expect(kv.cluster().members.map(({ connected }) => connected)).toEqual([true, true, false]);
    cluster.node('n3').clusterIdentity = 'aa';
    await cluster.time.advance(200);
    expect(kv.cluster().members.every(({ connected }) => connected)).toBe(true);
  });

  test('keeps one link to a node that has two names', async () => {
    const cluster = new FakeCluster();
    cluster.aliases.set('localhost:7101', 'n1:7101');
    const kv = await cluster.connect({ endpoints: 'localhost:7101,n1:7101' });
    await cluster.time.advance(100);
    expect(cluster.nodes.map(({ links }) => links.size)).toEqual([1, 1, 1]);
    expect(kv.cluster().members.every(({ connected }) => connected)).toBe(true);
  });

  test.each([
    ['', /endpoints: "" is not host:port/],
    ['localhost', /is not host:port/],
    ['localhost:0', /port from 1 to 65535/],
    ['localhost:70000', /port from 1 to 65535/],
    [[], /must name at least one/],
    [[7], /must be host:port, got number/],
    [undefined, /must be host:port/],
  ])('refuses the endpoints %j', async (endpoints, message) => {
    const cluster = new FakeCluster();
    const connecting = connectThrough({ endpoints: endpoints as string }, portsOf(cluster));
    const error = (await runUntilSettled(cluster, connecting)) as KvError;
    expect(error.code).toBe('INVALID_ARGUMENT');
    expect(error.message).toMatch(message);
    expect(cluster.opened).toEqual([]);
  });
});

describe('a connection', () => {
  test('uses the other nodes when one dies, and returns to that node when it is back', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = ''] = kv.preferenceOf('k');
    cluster.node(first).setUp(false);
    await runUntilResolved(cluster, kv.put('k', '1'));
    expect(cluster.route).not.toContain(first);
    cluster.node(first).setUp(true);
    await runUntilResolved(cluster, kv.put('k', '2'));
    expect(cluster.route.at(-1)).toBe(first);
  });

  test('finds a node again that has moved, and keeps no link to where it was', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    cluster.move('n2', 'n2:8101');
    const moved = () => kv.cluster().members.find(({ id }) => id === 'n2');
    await cluster.time.until(() => moved()?.connected === true, 15_000);
    expect(moved()?.address).toBe('n2:8101');
    cluster.move('n2', 'n2:9101');
    await cluster.time.until(() => moved()?.address === 'n2:9101', 15_000);
    await cluster.time.until(() => moved()?.connected === true, 1_000);
    expect(cluster.opened.filter((endpoint) => endpoint.startsWith('n2:'))).toEqual([
      'n2:7101',
      'n2:8101',
      'n2:9101',
    ]);
    await cluster.time.advance(60_000);
    expect(cluster.openLinks.map(({ endpoint }) => endpoint).sort()).toEqual([
      'n1:7101',
      'n2:9101',
      'n3:7101',
    ]);
  });

  test('retries what was on its way to a node that died', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = ''] = kv.preferenceOf('k');
    cluster.node(first).behavior = { kind: 'hang', stores: false };
    const put = kv.put('k', 'v');
    cluster.node(first).setUp(false);
    const startMs = cluster.time.clock.monotonicMs();
    expect(await runUntilResolved(cluster, put)).toHaveProperty('version');
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(50);
  });

  test('keeps a full window of requests through an outage of the only node, and spends no retries meanwhile', async () => {
    const cluster = new FakeCluster(1, 1);
    const kv = await cluster.connect();
    const node = cluster.node('n1');
    node.behavior = { kind: 'hang', stores: false };
    // As many as the request window holds.
    const puts = Array.from({ length: 2_048 }, (_, i) => kv.put(`key ${i}`, 'v'));
    node.setUp(false);
    node.behavior = { kind: 'serve' };
    await cluster.time.advance(2_000);
    node.setUp(true);
    await cluster.time.advance(3_500);
    expect(await Promise.all(puts)).toHaveLength(2_048);
  });

  test('waits for a node to come back when none is there', async () => {
    const cluster = new FakeCluster(1, 1);
    const kv = await cluster.connect();
    cluster.node('n1').setUp(false);
    const put = kv.put('k', 'v');
    await cluster.time.advance(500);
    cluster.node('n1').setUp(true);
    expect(await runUntilResolved(cluster, put)).toHaveProperty('version');
    cluster.node('n1').setUp(false);
    const error = await runUntilSettled(cluster, kv.put('k', 'v', { timeoutMs: 300 }));
    expect(error).toMatchObject({ code: 'UNAVAILABLE', outcome: 'none' });
    expect((error as KvError).message).toContain('n1: connection refused');
  });

  test('prefers other nodes to a distant node, but not to a node with one or two slow pings', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    const routeAfterPing = async (roundTripMs: number) => {
      cluster.node(first).roundTripMs = roundTripMs;
      await cluster.time.advance(2_000);
      await runUntilResolved(cluster, kv.get('k'));
      return cluster.route.at(-1);
    };
    // A node's distance is the minimum of its last three round trips.
    for (const roundTripMs of [1, 200, 1, 200, 200, 1]) {
      expect(await routeAfterPing(roundTripMs)).toBe(first);
    }
    for (let ping = 1; ping <= 3; ping++) await routeAfterPing(200);
    expect(await routeAfterPing(200)).toBe(second);
    expect(await routeAfterPing(1)).toBe(first);
  });

  test('writes through nodes whose clocks are right, and reads from any', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const [first = '', second = ''] = kv.preferenceOf('k');
    cluster.node(first).quarantined = true;
    await cluster.time.advance(4_000);
    await runUntilResolved(cluster, kv.put('k', 'v'));
    await runUntilResolved(cluster, kv.get('k'));
    expect(cluster.route).toEqual([second, first]);
    expect(kv.cluster().members.find(({ id }) => id === first)?.quarantined).toBe(true);
  });

  test('prefers replicas in its own zone', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect({ zone: 'z2' });
    for (let i = 0; i < 20; i++) await runUntilResolved(cluster, kv.get(`k${i}`));
    expect(new Set(cluster.route)).toEqual(new Set(['n2']));
  });

  test('corrects its clock by the median of the healthy nodes', async () => {
    const cluster = new FakeCluster(5, 3);
    const skews = [100, 150, 200, 60_000, 61_000];
    cluster.nodes.forEach((node, index) => {
      node.clock.skewMs = skews[index] as number;
    });
    cluster.node('n4').quarantined = true;
    cluster.node('n5').quarantined = true;
    const kv = await cluster.connect({}, cluster.time.clockWithSkew(-3_000));
    await cluster.time.advance(5_000);
    // The median of the first three nodes is 150 ms ahead, and the client is 3 s behind.
    expect(kv.cluster().clockOffsetMs).toBeCloseTo(3_150, -1);
  });

  test('ignores the clock of a quarantined node, even if no other node is connected', async () => {
    const cluster = withOnly('n1', 300_000);
    cluster.node('n1').quarantined = true;
    const kv = await cluster.connect();
    await cluster.time.advance(5_000);
    expect(kv.cluster().clockOffsetMs).toBe(0);
  });

  test('corrects its versions after the only node that it knew had a wrong clock', async () => {
    const cluster = withOnly('n1', 300_000);
    const kv = await cluster.connect();
    const early = await runUntilResolved(cluster, kv.put('a', '1'));
    expect(early.version.wallMs).toBeGreaterThan(cluster.time.clock.wallMs() + 299_000);
    for (const node of cluster.nodes) node.setUp(true);
    await cluster.time.advance(5_000);
    const { version } = await runUntilResolved(cluster, kv.put('b', '2'));
    expect(Math.abs(version.wallMs - cluster.time.clock.wallMs())).toBeLessThan(100);
    expect(version.writerLo).not.toBe(early.version.writerLo);
  });

  test('measures the nodes again when the local clock is set', async () => {
    const cluster = new FakeCluster();
    const clock = cluster.time.clockWithSkew(0);
    const kv = await cluster.connect({}, clock);
    clock.skewMs = 10_000;
    await cluster.time.advance(2_500);
    expect(kv.cluster().clockOffsetMs).toBeCloseTo(-10_000, -1);
  });

  test('drops clock measurements that a new one contradicts, however exact they were', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    await cluster.time.advance(5_000);
    for (const node of cluster.nodes) {
      node.roundTripMs = 5;
      node.clock.skewMs = 10_000;
    }
    await cluster.time.advance(2_100);
    expect(kv.cluster().clockOffsetMs).toBeCloseTo(10_000, -1);
  });

  test('gives writes a higher version than all that it has read', async () => {
    const cluster = new FakeCluster();
    const ahead = await cluster.connect({}, cluster.time.clockWithSkew(0));
    for (const node of cluster.nodes) node.clock.skewMs = 400;
    const written = await runUntilResolved(cluster, ahead.put('k', 'theirs'));
    const wallMs = written.version.wallMs + 400;
    const version = { ...written.version, wallMs };
    await runUntilResolved(cluster, ahead.put('k', 'far', { version }));
    for (const node of cluster.nodes) node.clock.skewMs = 0;
    const kv = await cluster.connect();
    expect(await runUntilResolved(cluster, kv.get('k'))).toBe('far');
    const next = await runUntilResolved(cluster, kv.put('k', 'mine'));
    expect(next).not.toHaveProperty('shadowedBy');
    expect(await runUntilResolved(cluster, kv.get('k'))).toBe('mine');
  });

  test('names the newer version that hides a write', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const { version } = await runUntilResolved(cluster, kv.put('k', 'new'));
    const older = { ...version, wallMs: version.wallMs - 100 };
    const written = await runUntilResolved(cluster, kv.put('k', 'old', { version: older }));
    expect(written).toEqual({ version: older, shadowedBy: version });
  });
});

describe('closing', () => {
  test('lets requests in flight finish, and refuses new ones', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = { kind: 'serve', delayMs: 1_000 };
    const put = kv.put('k', 'v');
    const closed = kv.close();
    const refused = await runUntilSettled(cluster, kv.namespace('a/').get('k'));
    expect(refused).toMatchObject({ code: 'UNAVAILABLE', outcome: 'none' });
    expect(await runUntilResolved(cluster, put)).toHaveProperty('version');
    await runUntilResolved(cluster, closed);
    expect(cluster.nodes.every(({ links }) => links.size === 0)).toBe(true);
    await cluster.time.advance(1_000);
    // No timer is left.
    expect(cluster.time.waiting).toBe(0);
  });

  test('ends a scan that is about to retry', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) {
      node.behavior = { kind: 'refuse', code: 'UNAVAILABLE', outcome: 'none' };
    }
    const page = kv.scan()[Symbol.asyncIterator]().next();
    const startMs = cluster.time.clock.monotonicMs();
    const closed = kv.close();
    const error = await runUntilSettled(cluster, page);
    expect(error).toMatchObject({ code: 'UNAVAILABLE', message: expect.stringMatching(/closed/) });
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(1_000);
    await runUntilResolved(cluster, closed);
  });

  test('ends waits and observers, releases locks, and leaves no timer', async () => {
    const cluster = new FakeCluster();
    const [kv, other] = [await cluster.connect(), await cluster.connect()];
    const held = await runUntilResolved(cluster, kv.lock('held', { ttlMs: 86_400_000 }));
    const chief = kv.election('chief', { ttlMs: 86_400_000 });
    const led = await runUntilResolved(cluster, chief.campaign('me'));
    const observing = (async () => {
      for await (const _ of chief.observe());
    })();
    const waiting = [kv.lock('held'), chief.campaign('again')];
    for (const one of waiting) one.catch(() => undefined);
    await cluster.time.advance(1_000);
    const startMs = cluster.time.clock.monotonicMs();
    // A listener of the lock's signal may close the connection too.
    held.signal.addEventListener('abort', () => void kv.close());
    const closed = kv.close();
    expect([held.held, held.signal.aborted, led.signal.aborted]).toEqual([false, true, true]);
    await runUntilResolved(cluster, closed);
    await runUntilResolved(cluster, observing);
    for (const one of waiting) {
      expect(await runUntilSettled<unknown>(cluster, one)).toMatchObject({ code: 'UNAVAILABLE' });
    }
    expect(await held.release()).toBe(true);
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThan(50);
    await runUntilResolved(cluster, other.lock('held', { waitMs: 0 }));
    await runUntilResolved(cluster, other.election('chief').campaign('other', { waitMs: 0 }));
    await runUntilResolved(cluster, other.close());
    await cluster.time.advance(100);
    expect(cluster.time.waiting).toBe(0);
    const late = await runUntilSettled<unknown>(cluster, kv.lock('held'));
    expect(late).toMatchObject({ code: 'UNAVAILABLE' });
  });

  test('lets calls finish that make several requests', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    const adding = Array.from({ length: 50 }, (_, at) => kv.counter(`c${at % 5}`).add());
    const closed = kv.close();
    await runUntilResolved(cluster, Promise.all(adding));
    await runUntilResolved(cluster, closed);
    const other = await cluster.connect();
    for (const at of [0, 1, 2, 3, 4]) {
      expect(await runUntilResolved(cluster, other.counter(`c${at}`).get())).toBe(10);
    }
  });

  test('cancels the requests that are still pending after 5 s', async () => {
    const cluster = new FakeCluster();
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.behavior = { kind: 'hang', stores: false };
    const put = kv.put('k', 'v', { timeoutMs: 60_000 });
    put.catch(() => undefined);
    const startMs = cluster.time.clock.monotonicMs();
    await runUntilResolved(cluster, kv.close());
    expect(cluster.time.clock.monotonicMs() - startMs).toBeLessThanOrEqual(5_000);
    expect(await runUntilSettled(cluster, put)).toMatchObject({
      code: 'CANCELLED',
      outcome: 'unknown',
    });
  });

  test('happens by itself at the end of `await using`', async () => {
    const cluster = new FakeCluster();
    {
      await using kv = await cluster.connect();
      await runUntilResolved(cluster, kv.put('k', 'v'));
    }
    expect(cluster.nodes.every(({ links }) => links.size === 0)).toBe(true);
  });
});
