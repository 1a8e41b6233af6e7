// `createClient` returns a client before it has connected, and so before it knows the cluster's
// time. Its calls must wait for the first connection, and keep their order.

import { describe, expect, test } from 'vitest';
import { KeyvQuorate } from '../../../src/adapters/keyv.js';
import { quorateDriver } from '../../../src/adapters/unstorage.js';
import { createClientThrough } from '../../../src/client/connect-through.js';
import { createClient, json, type Kv } from '../../../src/index.js';
import { startNode } from '../../../src/node/embedded.js';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';
import { freePorts } from '../../support/ports.js';
import { all, HOUR_MS, INVALID, upTo } from '../../support/shared-store.js';
import { tempFolder } from '../../support/temp-folder.js';
import { startClient } from './sim-client.js';

/** A client of `createClient`, whose wall clock is off by `aheadMs`. */
async function startUnconnectedClient(
  sim: SimCluster,
  aheadMs: number,
  name = 'unconnected',
): Promise<Kv<string>> {
  const { kv } = await startClient(
    sim,
    name,
    /* send */ undefined,
    /* host */ undefined,
    ({ clock, timers }) => ({
      clock: { wallMs: () => clock.wallMs() + aheadMs, monotonicMs: () => clock.monotonicMs() },
      timers,
    }),
    createClientThrough,
  );
  return kv;
}

async function first<T>(items: AsyncIterable<T>): Promise<T | undefined> {
  for await (const item of items) return item;
  return undefined;
}

/** Runs a worker until it gets a job, and returns the job's data. */
async function nextJob(kv: Kv<string>): Promise<string> {
  let tell: (data: string) => void;
  const told = new Promise<string>((resolve) => (tell = resolve));
  const worker = kv.queue<string>('q').work((data) => tell(data));
  await told;
  await worker.stop();
  return told;
}

/** Each makes one kind of call on `kv`, and returns whether it worked. The key `k` holds `old`. */
const FIRST_CALLS: Record<string, (kv: Kv<string>, other: Kv<string>) => Promise<boolean>> = {
  get: async (kv) => (await kv.get('k')) === 'old',
  put: async (kv, other) => (
    await kv.put('k', 'v', { ttlMs: 9_000 }),
    (await other.get('k')) === 'v'
  ),
  scan: async (kv) => (await all(kv.scan({ prefix: 'k' }))).length === 1,
  cas: async (kv) => (await kv.cas('k', { expect: { value: 'old' } }, 'v')).swapped,
  atomic: async (kv) => (await kv.atomic('k', (held) => `${held}!`)).value === 'old!',
  counter: async (kv) => (await kv.counter('c').add(2, { ttlMs: 9_000 })) === 2,
  transaction: async (kv) => (await kv.transaction().put('k', 'v').commit()).committed,
  snapshot: async (kv) => (await kv.snapshot(['k']))[0]?.value === 'old',
  lock: async (kv, other) => (await kv.lock('l')).held && (await other.tryLock('l')) === undefined,
  campaign: async (kv) => (await kv.election('e').campaign('me')).resign(),
  // `reset` is the first event of a watch.
  watch: async (kv) => (await first(kv.watch({ key: 'k' })))?.type === 'reset',
  cached: async (kv) => (await kv.cached({ key: 'k' })).get('k') === 'old',
  'queue.add': async (kv, other) => (await kv.queue('q').add('a'), (await nextJob(other)) === 'a'),
  'transaction.add': async (kv, other) => {
    await kv.transaction().add(kv.queue('q'), 'a').commit();
    return (await nextJob(other)) === 'a';
  },
  'queue.work': async (kv, other) => {
    await other.queue('q').add('later', { delayMs: HOUR_MS / 2 });
    await other.queue('q').add('now');
    return (await nextJob(kv)) === 'now';
  },
  stream: async (kv) => (
    await kv.stream('s').append([1]),
    (await all(kv.stream('s').read())).length === 1
  ),
  saga: async (kv) => (await kv.saga('s', [{ name: 'a', run() {} }]).run('1', 0)).state === 'done',
  session: async (kv, other) => {
    const earlier = other.session();
    await earlier.put('k', 'v');
    return (await kv.session(await earlier.token()).get('k')) === 'v';
  },
  mergingCounter: async (kv, other) => {
    await kv.mergingCounter('m').add(2);
    return (await other.mergingCounter('m').get()) === 2;
  },
  keyv: (kv) => new KeyvQuorate(kv).set('k', 1),
  unstorage: async (kv) => (await quorateDriver(kv).getItem('k')) === null,
};

describe.each([0, HOUR_MS, -300])('a client whose clock is %i ms ahead', (aheadMs) => {
  test('can begin with any call', () =>
    withSimCluster(3, {}, async (sim) => {
      const { kv: connected } = await startClient(sim, 'connected');
      for (const [name, call] of Object.entries(FIRST_CALLS)) {
        // `other` is a connected client with a correct clock, which prepares and checks the keys.
        const other = connected.namespace(`${name}/`);
        await other.put('k', 'old');
        await sim.sleep(50);
        await using kv = await startUnconnectedClient(sim, aheadMs, name);
        const beganMs = sim.world.kernel.nowMs;
        expect(await call(kv.namespace(`${name}/`), other), name).toBe(true);
        expect(sim.world.kernel.nowMs - beganMs, name).toBeLessThan(5_000);
      }
    }));
});

test('calls before the first connection keep their order, and the values that they were given', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = (await startUnconnectedClient(sim, -300)).withCodec(json<{ n: number }>());
    // All puts pass the same object, which changes after each of them.
    const value = { n: 0 };
    const puts = upTo(300).map((n) => kv.put(`k${n % 3}`, Object.assign(value, { n })));
    const read = kv.getMany(['k0', 'k1', 'k2']);
    await Promise.all(puts);
    expect(await read).toEqual([{ n: 297 }, { n: 298 }, { n: 299 }]);
  }));

test('close lets calls finish that began before the first connection, and refuses later calls', () =>
  withSimCluster(3, {}, async (sim) => {
    const { kv: other } = await startClient(sim, 'connected');
    const token = await other.session().token();
    const writes: Record<string, (kv: Kv<string>) => Promise<unknown>> = {
      put: (kv) => kv.put('put', 'v'),
      add: (kv) => kv.queue('q').add(1),
      transaction: (kv) => kv.transaction().add(kv.queue('q'), 2).commit(),
      session: (kv) => kv.session().put('session', 'v'),
      token: (kv) => kv.session(token).put('token', 'v'),
    };
    for (const [name, write] of Object.entries(writes)) {
      const kv = await startUnconnectedClient(sim, 0, name);
      const [early, closing] = [write(kv), kv.close()];
      await Promise.all([early, closing, expect(write(kv)).rejects.toThrow('has been closed')]);
    }
    expect(await other.getMany(['put', 'session', 'token'])).toEqual(['v', 'v', 'v']);
    expect(await other.queue('q').stats()).toMatchObject({ waiting: 2 });
  }));

test('a new session keeps its place in the order of calls before the first connection', () =>
  withSimCluster(3, {}, async (sim) => {
    const kv = await startUnconnectedClient(sim, 0);
    await Promise.all([kv.session().put('k', 'first'), kv.put('k', 'last')]);
    expect(await kv.get('k')).toBe('last');
  }));

describe('while no node responds', () => {
  test('wrong options are refused at once', () => {
    expect(() => createClient('no port')).toThrow(expect.objectContaining(INVALID));
  });

  test('close ends a watch, and later calls are refused', async () => {
    const kv = createClient(`127.0.0.1:${(await freePorts(1))[0]}`);
    const watching = expect(first(kv.watch())).rejects.toThrow('has been closed');
    expect(() => kv.cluster()).toThrow('No node has answered');
    await kv.close();
    await watching;
    await expect(kv.get('k')).rejects.toThrow('has been closed');
  });

  test('calls fail and name the endpoint, and succeed once a node is there', async () => {
    const endpoint = `127.0.0.1:${(await freePorts(1))[0]}`;
    await using kv = createClient({ endpoints: endpoint, timeoutMs: 50 });
    const failure = {
      code: 'UNAVAILABLE',
      outcome: 'none',
      message: expect.stringContaining(endpoint) as string,
    };
    const calls = [kv.put('k', 'v'), all(kv.scan()), kv.queue('q').add(1), kv.session().get('k')];
    await Promise.all(calls.map((call) => expect(call).rejects.toMatchObject(failure)));
    const data = tempFolder();
    await using node = await startNode({ node: 'n1', members: `n1=${endpoint}`, data });
    await node.ready();
    expect(await kv.get('k', { timeoutMs: 40_000 })).toBeUndefined();
  });
});
