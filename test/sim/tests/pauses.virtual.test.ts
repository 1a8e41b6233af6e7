// The law `no-pause`: one slow node of three must not hold up requests, because the SDK and the
// coordinators hedge. They must also not hedge without need. pauses.ts has the faults and the
// bounds.
//
// A `Scene` is a simulated cluster of three nodes, and `CALLER` and `WRITER` are the hosts of its
// clients. `SILENCES` are the faults that make a node stop responding, and `SLOWDOWNS` add 200 ms
// to its round trips. `KINDS` has each kind of request with its latency bound. `timeRequests` times
// steady requests before and during a fault, and `checkPauses` reports those that failed or
// exceeded their bound.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import type { Link, NodeCall } from '../../../src/io/messages/link.js';
import { withoutStages } from '../../features/transactions/interference.js';
import { lawsOf } from '../check/laws.js';
import type { Defect } from '../defects/defect.js';
import type { SimNode } from '../world/node.js';
import {
  CALLER,
  checkPauses,
  KINDS,
  p99sOf,
  Scene,
  SILENCES,
  SLOWDOWNS,
  timeRequests,
  WRITER,
  type Fault,
  type Kind,
} from './pauses.js';
import { wrapLinker, wrapPeer } from '../defects/wrap.js';

const ALL_KINDS = Object.keys(KINDS) as Kind[];
/**
 * The nodes that get the fault, one per run; node 0 is the preferred coordinator. Plain requests
 * use all nodes alike, so one run is enough. A watch has one feeder, and rounds have one
 * coordinator.
 */
const VICTIMS: Partial<Record<Kind, number[]>> = {
  watch: [0, 1, 2],
  'LINEARIZABLE get': [0, 1],
  'LINEARIZABLE put': [0, 1],
  transaction: [0, 1],
};

describe.each(Object.keys(SILENCES) as Fault[])('while one node is %s', (fault) => {
  test.each(ALL_KINDS)('no %s fails or exceeds its latency bound', async (kind) => {
    for (const node of VICTIMS[kind] ?? [0]) {
      const timed = await timeRequests({ kind, fault, node, faultMs: 1_000 });
      expect(checkPauses(kind, timed)).toEqual([]);
    }
  });
});

describe.each(Object.keys(SLOWDOWNS) as Fault[])('a second after one node is %s', (fault) => {
  const kinds: Kind[] = ['put', 'get', 'scan page', 'LINEARIZABLE put', 'transaction'];
  test.each(kinds)('the p99 of a %s is at most twice the healthy one', async (kind) => {
    // A coordinator may not call the slow node until after that second, and then a few requests are
    // delayed. Three runs give enough requests for the p99 to exclude those few.
    const timed = [];
    for (const seed of [1, 2, 3])
      timed.push(...(await timeRequests({ kind, fault, node: 0, faultMs: 4_000, seed })));
    const { healthyMs, faultyMs } = p99sOf(timed);
    expect(faultyMs).toBeLessThanOrEqual(2 * healthyMs);
  });
});

test('the planted defect "a hedge goes where the first attempt went" violates no-pause', async () => {
  const firstLinks = new WeakMap<NodeCall['record'], Link>();
  const defect: Defect = {
    name: 'a hedge goes where the first attempt went',
    linker: (linker) =>
      wrapLinker(linker, (call, link) => {
        if (call.kind === 'put' && !firstLinks.has(call.record)) firstLinks.set(call.record, link);
        (firstLinks.get(call.record) ?? link).send(call);
      }),
  };
  const timed = await timeRequests({ kind: 'put', fault: 'frozen', node: 0, defect });
  expect(lawsOf(checkPauses('put', timed))).toEqual(['no-pause']);
});

type Request = (kv: Kv<string>, index: number) => Promise<unknown>;
const plainRequest: Request = (kv, index) =>
  index % 2 === 0 ? kv.put(`key/${index % 100}`, 'v') : kv.get(`key/${index % 100}`);

const hotKeyPut: Request = (kv) => kv.put('hot', 'v', { consistency: 'LINEARIZABLE' });

describe('under 1 % of requests are hedged', () => {
  const REQUESTS = 1_600;

  /** Has 16 callers make the requests, and calls `midway` after a quarter. Counts the hedges. */
  function countHedges(request: Request, midway: (scene: Scene) => void, connections = 1) {
    const scene = new Scene(/* seed */ 1);
    return scene.play(async (first) => {
      const kvs = [first];
      while (kvs.length < connections) kvs.push(await scene.connect(CALLER));
      let index = 0;
      const callers = Array.from({ length: 16 }, async (_, i) => {
        while (index < REQUESTS) {
          if (index === REQUESTS / 4) midway(scene);
          await request(kvs[i % connections] as Kv<string>, index++);
        }
      });
      await Promise.all(callers);
      return kvs.reduce((sum, kv) => sum + kv.cluster().hedgedRequests, 0);
    });
  }

  test.each<[string, (scene: Scene) => void]>([
    ['without a fault', () => {}],
    [
      'when all links get a delay of 50 ms',
      ({ world }) => {
        for (const from of world.hosts())
          for (const to of world.hosts()) world.network.delay(from, to, 50);
      },
    ],
    [
      'when all disks become slow',
      ({ world }) => world.nodes.forEach(({ disk }) => (disk.slowness = 200)),
    ],
    [
      'when all nodes freeze for a while',
      ({ world }) => {
        for (const node of world.nodes) node.pause();
        world.kernel.schedule(300, undefined, () => world.nodes.forEach((node) => node.resume()));
      },
    ],
    [
      'when the client is blocked for a while',
      ({ world, processes: [client] }) => {
        client?.pause();
        world.kernel.schedule(500, undefined, () => client?.resume());
      },
    ],
  ])('%s', async (_, midway) => {
    expect(await countHedges(plainRequest, midway)).toBeLessThan(REQUESTS / 100);
  });

  test('when many connections change one key', async () => {
    expect(await countHedges(hotKeyPut, () => {}, /* connections */ 16)).toBeLessThan(
      REQUESTS / 100,
    );
  });
});

test('a long wait for a lock causes no hedge, and makes no node count as lagging', async () => {
  const scene = new Scene(/* seed */ 1);
  await scene.play(async (kv) => {
    const lock = await (await scene.connect(WRITER)).lock('job');
    const waiting = kv.lock('job');
    await scene.world.kernel.sleep(5_000);
    await lock.release();
    await waiting;
    expect(kv.cluster().hedgedRequests).toBe(0);
    expect(kv.cluster().members.filter(({ lagging }) => lagging)).toEqual([]);
  });
});

test.each([0, 1, 2])(
  'a waiter gets a lock at once, and a connection closes at once, with node %i frozen',
  async (node) => {
    const scene = new Scene(/* seed */ 1);
    const { kernel, nodes } = scene.world;
    await scene.play(async (kv) => {
      const lock = await (await scene.connect(WRITER)).lock('job');
      const waiting = kv.lock('job');
      // Freeze the node just before the SDK's next pings, so that a ping is pending at the close.
      await kernel.sleep(1_850);
      nodes[node]?.pause();
      const frozenMs = kernel.nowMs;
      await lock.release();
      await (await waiting).release();
      await kernel.sleep(150);
      await kv.close();
      expect(kernel.nowMs - frozenMs).toBeLessThan(600);
    });
  },
);

// Every ordered pair of two different nodes.
test.each([0, 1, 2].flatMap((cut) => [1, 2].map((after) => [cut, (cut + after) % 3])))(
  'a busy watch stays within its bound when node %i is cut off, although node %i was frozen before',
  async (cut, frozen) => {
    const scene = new Scene(/* seed */ 1);
    const { world } = scene;
    const { kernel, nodes } = world;
    await scene.play(async (kv) => {
      // `change` writes a key, and waits until the watch delivers the write.
      const change = await KINDS.watch.caller(kv, scene);
      let index = 0;
      const longestIn = async (forMs: number): Promise<number> => {
        let longestMs = 0;
        for (const untilMs = kernel.nowMs + forMs; kernel.nowMs < untilMs;) {
          const beganMs = kernel.nowMs;
          await change('key/0', index++);
          longestMs = Math.max(longestMs, kernel.nowMs - beganMs);
          await kernel.sleep(25);
        }
        return longestMs;
      };
      // Keep the watch busy before, during and after the freeze. Only the last phase is judged.
      await longestIn(2_500);
      nodes[frozen]?.pause();
      await longestIn(1_900);
      nodes[frozen]?.resume();
      await longestIn(2_500);
      SILENCES['cut off from its peers'](world, nodes[cut] as SimNode);
      expect(await longestIn(1_500)).toBeLessThanOrEqual(KINDS.watch.boundMs);
    });
  },
);

test.each([
  { path: 'stages', firstResult: { committed: true } },
  { path: 'intents', firstResult: { code: 'TIMED_OUT' } },
])(
  'a commit whose $path are lost between the nodes does not block the next commit of its keys',
  async ({ path, firstResult }) => {
    // Calls between nodes are lost for 100 ms. A staged commit still succeeds, whereas a commit
    // through intents times out. The second commit must succeed in both cases.
    if (path === 'intents') withoutStages();
    let isLosing = false;
    const defect: Defect = {
      name: 'calls between nodes are lost',
      peer: (peer) =>
        wrapPeer(peer, {
          apply: (call, slot) => (isLosing ? undefined : peer.apply(call, slot)),
          prepare: (call, slot) => (isLosing ? undefined : peer.prepare(call, slot)),
        }),
    };
    const scene = new Scene(/* seed */ 1, defect);
    const { kernel } = scene.world;
    await scene.play(async (kv) => {
      const commit = () =>
        kv.transaction().put('a', 'v').put('b', 'v').commit({ timeoutMs: 1_000 });
      isLosing = true;
      kernel.schedule(100, undefined, () => (isLosing = false));
      expect(await commit().catch((error: unknown) => error)).toMatchObject(firstResult);
      await expect(commit()).resolves.toMatchObject({ committed: true });
    });
  },
);

test('256 concurrent commits all end within their bound when any one node freezes', async () => {
  const scene = new Scene(/* seed */ 1);
  const { kernel, nodes } = scene.world;
  await scene.play(async (kv) => {
    for (const node of nodes) {
      const commits = Array.from({ length: 256 }, (_, i) =>
        kv.transaction().put(`a${i}`, 'v').put(`b${i}`, 'v').commit(),
      );
      // Freeze the node while the commits are in flight.
      await kernel.sleep(2);
      node.pause();
      const frozenMs = kernel.nowMs;
      await Promise.all(commits);
      expect(kernel.nowMs - frozenMs).toBeLessThan(KINDS.transaction.boundMs);
      node.resume();
      await kernel.sleep(5_000);
    }
  });
});
