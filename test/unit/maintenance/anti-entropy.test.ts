// The anti-entropy loops of three real replicas in virtual time. Nodes are given by index, 0 to 2,
// and each compares with one peer per second.
//
// `three.hold` stores records on one replica only, and `put(key, atMs)` describes one. A peer's
// `asked` lists the RPCs that it was sent, and a comparison starts with `digests`.
// `beginOwnComparison` makes a replica answer "busy" until the function that it returns is called.

import { expect, test } from 'vitest';
import { silentLog } from '../../../src/io/ports/log.js';
import { AntiEntropy } from '../../../src/maintenance/anti-entropy/anti-entropy.js';
import { HintCatchUpTracker } from '../../../src/maintenance/anti-entropy/hint-catch-up-tracker.js';
import { createBusyCheck } from '../../../src/maintenance/busy-check.js';
import { ExchangeQueue } from '../../../src/maintenance/anti-entropy/exchange-queue.js';
import { DEFAULT_TIMING } from '../../../src/core/maintenance-timing.js';
import { seededRandom } from '../../support/seeded-random.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import type { FarPeer } from './far-peer.js';
import { ALL_PARTITIONS, merged, NODES, put, ThreeReplicas, type Held } from './three-replicas.js';

interface Cluster {
  readonly three: ThreeReplicas;
  readonly antiEntropy: readonly AntiEntropy[];
  readonly exchangeQueues: readonly ExchangeQueue[];
  /** The peers from each node to the others. */
  readonly peersByNode: readonly (readonly FarPeer[])[];
  /** The nodes that are receiving hints. */
  readonly catchingUp: Set<string>;
  readonly notServing: Set<string>;
  readonly warned: readonly string[];
}

async function createCluster(held: readonly (readonly Held[])[] = []): Promise<Cluster> {
  const three = await ThreeReplicas.open();
  for (const [node, records] of held.entries()) await three.hold(node, records);
  const warned: string[] = [];
  const catchingUp = new Set<string>();
  const notServing = new Set<string>();
  const { clock, timers } = three.time;
  const peersByNode = NODES.map((_, node) =>
    [...NODES.keys()].filter((other) => other !== node).map((other) => three.far(other)),
  );
  const exchangeQueues = NODES.map(
    (_, node) =>
      new ExchangeQueue({
        ...three.ports(node),
        markBusy: () => three.of(node).treeRpcs.beginOwnComparison(),
      }),
  );
  const antiEntropy = NODES.map(
    (nodeId, node) =>
      new AntiEntropy({
        exchangeQueue: exchangeQueues[node] as ExchangeQueue,
        peers: () => peersByNode[node] as FarPeer[],
        sharedWith: () => ALL_PARTITIONS,
        timing: DEFAULT_TIMING,
        clock,
        timers,
        random: seededRandom(node + 1),
        log: { ...silentLog, warn: (_: object, message: string) => void warned.push(message) },
        serving: () => !notServing.has(nodeId),
        busy: () => false,
        isCatchingUp: (other) => catchingUp.has(other),
      }),
  );
  for (const one of antiEntropy) one.start();
  return { three, antiEntropy, exchangeQueues, peersByNode, catchingUp, notServing, warned };
}

function makeRecords(count: number, name: string): Held[] {
  return Array.from({ length: count }, (_, i) => put(`${name}/${i}`));
}

function areEqual(three: ThreeReplicas): boolean {
  const digests = NODES.map((_, node) => three.of(node).trees.combinedDigest(ALL_PARTITIONS));
  return digests.every((digest) => Buffer.from(digest).equals(digests[0] as Uint8Array));
}

test('replicas that differ are equal after a few intervals, without an operator', async () => {
  const held = [
    makeRecords(40, 'a'),
    [...makeRecords(40, 'b'), put('a/3', 9)],
    makeRecords(40, 'c'),
  ];
  const { three, antiEntropy } = await createCluster(held);
  const before = await Promise.all(NODES.map((_, node) => three.contents(node)));
  await three.time.advance(6_000);
  for (const node of NODES.keys()) expect(await three.contents(node)).toEqual(merged(before));
  const { peers, totals } = antiEntropy[0] as AntiEntropy;
  expect(peers.map(({ nodeId }) => nodeId)).toEqual(['n2', 'n3']);
  for (const { end, partitionsDiffering } of peers) {
    expect({ end, partitionsDiffering }).toEqual({ end: 'complete', partitionsDiffering: 0 });
  }
  expect(totals.rounds).toBeGreaterThan(2);
});

test('equal replicas cost about a hundred bytes per interval', async () => {
  const { three, antiEntropy } = await createCluster(NODES.map(() => makeRecords(50, 'same')));
  await three.time.advance(60_000);
  for (const { totals } of antiEntropy) {
    expect(totals.rounds).toBeGreaterThan(50);
    // At most 70 comparisons, of under 130 bytes each.
    expect(totals.bytesSent + totals.bytesReceived).toBeLessThan(70 * 130);
    expect(totals.bytesRepaired).toBe(0);
  }
});

test('a peer that has just connected is compared soon, and one that is not connected never', async () => {
  const { three, antiEntropy, peersByNode } = await createCluster();
  const [toSecond, toThird] = peersByNode[0] as [FarPeer, FarPeer];
  toThird.connected = false;
  await three.time.advance(10_000);
  expect(toThird.asked).toEqual([]);
  expect(toSecond.asked.length).toBeGreaterThan(8);
  toThird.connected = true;
  antiEntropy[0]?.onConnected('n3');
  // Well under the regular interval of a second.
  await three.time.advance(350);
  expect(toThird.asked).toEqual(['digests']);
});

test('a busy peer is asked again soon', async () => {
  const { three, peersByNode, antiEntropy } = await createCluster([makeRecords(5, 'a')]);
  for (const node of [1, 2]) await antiEntropy[node]?.stop();
  const endBusy = three.of(1).treeRpcs.beginOwnComparison();
  const [toSecond] = peersByNode[0] as [FarPeer, FarPeer];
  await three.time.advance(5_000);
  // Without retries, n2 would be asked only every other second.
  expect(toSecond.asked.length).toBeGreaterThan(8);
  expect(new Set(toSecond.asked)).toEqual(new Set(['digests']));
  endBusy();
  await three.time.advance(3_000);
  expect(areEqual(three)).toBe(true);
});

test('a peer that is always busy does not keep a node from comparing with others', async () => {
  const { three, peersByNode, antiEntropy } = await createCluster([makeRecords(5, 'a')]);
  for (const node of [1, 2]) await antiEntropy[node]?.stop();
  three.of(1).treeRpcs.beginOwnComparison();
  const [toSecond] = peersByNode[0] as [FarPeer, FarPeer];
  await three.time.until(() => toSecond.asked.length > 0, 5_000);
  await three.hold(0, [put('late')]);
  await three.time.advance(3_000);
  expect((await three.contents(2)).has('late')).toBe(true);
});

test('a peer is not compared while its hints are being delivered', async () => {
  const { three, peersByNode, catchingUp } = await createCluster([makeRecords(50, 'missed')]);
  catchingUp.add('n2');
  for (const node of [0, 1, 2]) {
    three.of(node).treeRpcs.isCatchingUp = (other) => catchingUp.has(other);
  }
  await three.time.advance(10_000);
  expect((await three.contents(1)).size).toBe(0);
  expect(peersByNode[0]?.[0]?.asked).toEqual([]);
  expect((await three.contents(2)).size).toBe(50);
  catchingUp.clear();
  await three.time.advance(5_000);
  expect(areEqual(three)).toBe(true);
});

test('a node that does not serve, or has stopped, starts no comparisons', async () => {
  const { three, peersByNode, notServing, antiEntropy, exchangeQueues } = await createCluster();
  notServing.add('n1');
  await antiEntropy[1]?.stop();
  await exchangeQueues[1]?.stop();
  await three.time.advance(10_000);
  for (const node of [0, 1]) {
    expect(peersByNode[node]?.map(({ asked }) => asked.length)).toEqual([0, 0]);
  }
  expect(peersByNode[2]?.every(({ asked }) => asked.length > 2)).toBe(true);
});

test('a comparison that keeps failing is logged once', async () => {
  const { three, peersByNode, antiEntropy, warned } = await createCluster([makeRecords(5, 'a')]);
  for (const node of [1, 2]) await antiEntropy[node]?.stop();
  const [toSecond] = peersByNode[0] as [FarPeer, FarPeer];
  toSecond.failing = () => ({ kind: 'refused', code: 'STORE_FAILED', message: 'it is damaged' });
  await three.time.advance(10_000);
  expect(toSecond.asked.length).toBeGreaterThan(3);
  expect(warned).toEqual(['comparing with n2 failed: n2: it is damaged']);
});

test('stopping ends a comparison in progress at once', async () => {
  const { three, peersByNode, antiEntropy } = await createCluster([makeRecords(50, 'a')]);
  const [toSecond] = peersByNode[0] as [FarPeer, FarPeer];
  toSecond.delayMs = 1e9;
  antiEntropy[0]?.onConnected('n2');
  await three.time.until(() => toSecond.asked.length > 0, 1_000);
  const startedMs = three.time.clock.monotonicMs();
  await three.finish(antiEntropy[0]?.stop() as Promise<void>);
  expect(three.time.clock.monotonicMs()).toBe(startedMs);
});

test('an operator repair compares with every peer now, waits for busy ones, and reports progress', async () => {
  const { three, antiEntropy, peersByNode } = await createCluster([
    makeRecords(60, 'a'),
    makeRecords(60, 'b'),
  ]);
  const endBusy = three.of(2).treeRpcs.beginOwnComparison();
  three.time.timers.after(700, endBusy);
  const finished: string[] = [];
  const deadlineMs = three.time.clock.monotonicMs() + 10_000;
  const reports = await three.finish(
    (antiEntropy[0] as AntiEntropy).repair(deadlineMs, (nodeId, { done, partitions }) => {
      if (done === partitions) finished.push(nodeId);
    }),
  );
  expect(reports.map(({ nodeId, result }) => [nodeId, result?.end])).toEqual([
    ['n2', 'complete'],
    ['n3', 'complete'],
  ]);
  expect(finished).toEqual(['n2', 'n3']);
  expect(areEqual(three)).toBe(true);
  const [, toThird] = peersByNode[0] as [FarPeer, FarPeer];
  toThird.connected = false;
  const again = await three.finish((antiEntropy[0] as AntiEntropy).repair(deadlineMs + 10_000));
  // A peer that is not connected has no result.
  expect(again.map(({ result }) => result?.end)).toEqual(['complete', undefined]);
});

test('comparisons that one node starts run one after another', async () => {
  const three = await ThreeReplicas.open();
  await three.hold(0, makeRecords(30, 'a'));
  const exchangeQueues = new ExchangeQueue({ ...three.ports(0), markBusy: () => () => {} });
  const log: string[] = [];
  const compare = (name: string) =>
    exchangeQueues.enqueue(async () => {
      log.push(`${name} begins`);
      await new Promise<void>((resolve) => {
        three.time.timers.after(10, resolve);
      });
      log.push(`${name} ends`);
      if (name === 'a') throw new Error('on purpose');
    });
  const failing = expect(compare('a')).rejects.toThrow('on purpose');
  await three.finish(Promise.all([compare('b'), compare('c')]));
  await failing;
  expect(log).toEqual(['a', 'b', 'c'].flatMap((name) => [`${name} begins`, `${name} ends`]));
});

test('a node counts as busy while requests are in flight, or if one has begun since the last check', () => {
  const time = createVirtualTime();
  let [inFlight, begun] = [0, 0];
  const isBusy = createBusyCheck(
    time.clock,
    () => inFlight,
    () => begun,
  );
  expect(isBusy()).toBe(false);
  begun += 1;
  expect(isBusy()).toBe(true);
  inFlight = 1;
  void time.advance(10_000);
  expect(isBusy()).toBe(true);
});

test('comparing waits while hints are delivered, but only for a bounded time', async () => {
  const time = createVirtualTime();
  let pendingHints = 0;
  const catchUp = new HintCatchUpTracker(time.clock, () => pendingHints);
  expect(catchUp.isCatchingUp('n2')).toBe(false);
  pendingHints = 1_000;
  expect(catchUp.isCatchingUp('n2')).toBe(true);
  await time.advance(1_900);
  pendingHints = 900;
  expect(catchUp.isCatchingUp('n2')).toBe(true);
  await time.advance(1_900);
  expect(catchUp.isCatchingUp('n2')).toBe(true);
  // The last progress is now more than 2 s ago, so the wait ends.
  await time.advance(200);
  expect(catchUp.isCatchingUp('n2')).toBe(false);
  catchUp.onConnected('n2');
  // Even with steady progress, the wait ends after 30 s.
  for (let second = 0; second < 30; second++) {
    expect(catchUp.isCatchingUp('n2')).toBe(true);
    pendingHints -= 1;
    await time.advance(1_000);
  }
  expect(catchUp.isCatchingUp('n2')).toBe(false);
  pendingHints = 0;
  expect(catchUp.isCatchingUp('n2')).toBe(false);
});
