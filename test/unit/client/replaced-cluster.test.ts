// Tests a connection whose nodes are replaced by those of another cluster. The fake nodes n1 to n3
// run in virtual time. The original cluster has the identity `aa`, and the new one `bb`. An empty
// identity means that a cluster has not agreed on one yet.
//
// `cluster.script` says how the next calls are treated. A call that hangs gets no response, but
// takes effect if `stores` is set. `runUntilResolved` advances the time until a promise resolves,
// and `runUntilSettled` returns the promise's value or error. The `outcome` of a failure is `none`
// if the request certainly had no effect, and otherwise `unknown`.

import { afterEach, beforeEach, describe, expect, test, vi, type MockInstance } from 'vitest';
import { FakeCluster } from './fake-cluster.js';
import { runUntilSettled, runUntilResolved } from './run-until.js';

const ALL_ENDPOINTS = 'n1:7101,n2:7101,n3:7101';
let cluster: FakeCluster;
let warn: MockInstance;

beforeEach(() => {
  cluster = new FakeCluster();
  warn = vi.spyOn(process, 'emitWarning').mockImplementation(() => {});
});
afterEach(() => warn.mockRestore());

/** Stops the nodes. For a node that is already down, its links report another failed dial. */
function stop(...ids: string[]): void {
  for (const id of ids) cluster.node(id).setUp(false);
}

async function start(identity: string, ...ids: string[]): Promise<void> {
  for (const id of ids) cluster.node(id).clusterIdentity = identity;
  for (const id of ids) cluster.node(id).setUp(true);
  await cluster.time.advance(20);
}

const first = (items: AsyncIterable<unknown>) => items[Symbol.asyncIterator]().next();

async function replaceAll(identity = 'bb'): Promise<void> {
  stop('n1', 'n2', 'n3');
  cluster.records.clear();
  await start(identity, 'n1', 'n2', 'n3');
}

describe('a new cluster at the addresses of the old one', () => {
  test.each([
    ['neither is', false, false],
    ['only the old one is', true, false],
    ['only the new one is', false, true],
  ])('gets no request if %s kvctl dev', async (_, wasDev, isDev) => {
    for (const node of cluster.nodes) node.development = wasDev;
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    for (const node of cluster.nodes) node.development = isDev;
    await replaceAll();
    expect(await runUntilSettled(cluster, kv.put('k', 'v'))).toMatchObject({
      code: 'WRONG_CLUSTER',
      outcome: 'none',
      message: expect.stringContaining('connect again') as string,
    });
    expect(cluster.sent).toEqual([]);
    expect(kv.cluster().identity).toBe('aa');
    expect(warn).not.toHaveBeenCalled();
  });

  test('ends reads, scans, watches and waits for a lock', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    await replaceAll();
    for (const call of [
      () => kv.get('k'),
      () => first(kv.scan()),
      () => first(kv.watch()),
      () => kv.lock('l'),
    ])
      expect(await runUntilSettled<unknown>(cluster, call())).toMatchObject({
        code: 'WRONG_CLUSTER',
      });
  });

  test('is named as empty before it is initialized, and the old one is used when it returns', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    await replaceAll('');
    expect(await runUntilSettled(cluster, kv.get('k'))).toMatchObject({
      code: 'UNAVAILABLE',
      message: expect.stringMatching(
        /empty data folder.*volumes are mounted.*cluster init/,
      ) as string,
    });
    await replaceAll('bb');
    await replaceAll('aa');
    await runUntilResolved(cluster, kv.put('k', 'v'));
  });
});

describe('a kvctl dev that replaces the previous one', () => {
  beforeEach(() => {
    for (const node of cluster.nodes) node.development = true;
  });

  test.each([ALL_ENDPOINTS, 'n2:7101', 'alias:1'])(
    'is used, with one warning, by a connection to %s',
    async (endpoints) => {
      cluster.aliases.set('alias:1', 'n1:7101');
      const kv = await cluster.connect({ endpoints });
      await replaceAll();
      await runUntilResolved(cluster, kv.put('k', 'v'));
      await cluster.time.advance(10_000);
      expect(kv.cluster()).toMatchObject({ identity: 'bb', refused: [] });
      expect(cluster.openLinks).toHaveLength(3);
      expect(warn).toHaveBeenCalledOnce();
    },
  );

  test('is used if it has another name', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    // A fake node with this cluster id reports the name `other`.
    for (const node of cluster.nodes) node.clusterId = 'cluster-2';
    await replaceAll();
    expect(kv.cluster()).toMatchObject({ name: 'other', identity: 'bb' });
  });

  test('gets no request before it has an identity, and none that the old one may have applied', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    cluster.script = [{ kind: 'hang', stores: true }];
    const sent = kv.put('sent', 'v').catch((error: unknown) => error);
    await replaceAll('');
    const unsent = kv.put('unsent', 'v');
    await cluster.time.advance(500);
    expect(cluster.sent).toHaveLength(1);
    for (const node of cluster.nodes) node.clusterIdentity = 'bb';
    await runUntilResolved(cluster, unsent);
    expect(await sent).toMatchObject({ code: 'WRONG_CLUSTER', outcome: 'unknown' });
    expect(cluster.sent.map(({ key }) => key)).toEqual(['sent', 'unsent']);
  });

  test('is noticed by a connection that was opened before the old cluster had an identity', async () => {
    for (const node of cluster.nodes) node.clusterIdentity = '';
    const kv = await cluster.connect();
    for (const node of cluster.nodes) node.clusterIdentity = 'aa';
    await cluster.time.advance(200);
    expect(kv.cluster().identity).toBe('aa');
    await replaceAll();
    expect(warn).toHaveBeenCalledOnce();
  });

  test('ends locks and leaderships at once, and serves those who wait for one', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    const lock = await runUntilResolved(cluster, kv.lock('l'));
    const term = await runUntilResolved(cluster, kv.election('e').campaign('me'));
    cluster.script = [{ kind: 'hang', stores: false }];
    const waiting = kv.lock('l');
    await cluster.time.advance(5);
    await replaceAll();
    expect([lock.held, term.held]).toEqual([false, false]);
    expect(lock.signal.reason).toMatchObject({ code: 'WRONG_CLUSTER' });
    const next = await runUntilResolved(cluster, waiting);
    expect(await runUntilResolved(cluster, lock.release())).toBe(false);
    expect(next.held).toBe(true);
  });

  test("cancels a write that has a lost lock's signal", async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    const { signal } = await runUntilResolved(cluster, kv.lock('l'));
    cluster.script = [{ kind: 'hang', stores: true }];
    const sent = kv.put('k', 'v', { signal }).catch((error: unknown) => error);
    await replaceAll();
    expect(await sent).toMatchObject({
      code: 'CANCELLED',
      outcome: 'unknown',
      cause: { code: 'WRONG_CLUSTER' },
    });
  });

  test('does not continue a scan of the old one', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    for (const key of 'abcd') await runUntilResolved(cluster, kv.put(key, 'v'));
    const scanning = async () => {
      for await (const { keyText } of kv.scan({ pageSize: 1 }))
        if (keyText === 'a') stop('n1', 'n2', 'n3');
    };
    const failure = scanning().catch((error: unknown) => error);
    await cluster.time.advance(50);
    await replaceAll();
    expect(await runUntilSettled(cluster, failure)).toMatchObject({ code: 'WRONG_CLUSTER' });
  });
});

describe('nodes of another cluster', () => {
  test('are refused while one node of the original cluster is left', async () => {
    const kv = await cluster.connect({ endpoints: 'n1:7101' });
    stop('n1', 'n2');
    await start('bb', 'n1', 'n2');
    await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(cluster.route).toEqual(['n3']);
    expect(kv.cluster().refused).toHaveLength(2);
  });

  test('are refused while they hold only one address and the original nodes are down, and that address is used again later', async () => {
    const kv = await cluster.connect({ endpoints: ALL_ENDPOINTS });
    stop('n1', 'n2', 'n3');
    await start('bb', 'n3');
    stop('n1', 'n2');
    expect(await runUntilSettled(cluster, kv.put('k', 'v'))).toMatchObject({
      outcome: 'none',
      message: expect.stringContaining('n3:7101 belongs to another cluster') as string,
    });
    stop('n3');
    await start('aa', 'n3');
    await runUntilResolved(cluster, kv.put('k', 'v'));
    expect(kv.cluster()).toMatchObject({ identity: 'aa', refused: [] });
    expect(warn).not.toHaveBeenCalled();
  });
});
