// `kvctl verify` on three real replicas, which are given by index, 0 to 2.
//
// `three.hold` stores records on one replica only, and `put(key, atMs)` describes one. `far` has
// the network peer for each node, and n9 stands for a node without replicas. Verify compares hash
// trees, and a second later reads the differing keys (`candidates`) again, to rule out writes in
// progress.

import { expect, test } from 'vitest';
import { digestBytes, GROUPS, SEGMENTS_PER_GROUP } from '../../../src/core/hash-tree.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { createPlacement, partitionOf } from '../../../src/core/cluster/placement.js';
import { versionOf } from '../../../src/core/records/record.js';
import type { RpcRequest } from '../../../src/io/messages/peer-rpcs.js';
import type { Peer, ReadCall } from '../../../src/io/messages/peer.js';
import { ExchangeQueue } from '../../../src/maintenance/anti-entropy/exchange-queue.js';
import {
  verify,
  type VerifyOptions,
  type VerifyReport,
} from '../../../src/maintenance/anti-entropy/verify.js';
import { START_WALL_MS } from '../replica/fixtures.js';
import type { FarPeer } from './far-peer.js';
import { NODES, put, ThreeReplicas, type Held } from './three-replicas.js';

interface VerifyFixture {
  readonly three: ThreeReplicas;
  readonly far: Map<string, FarPeer>;
  readonly run: (options?: Partial<VerifyOptions>) => Promise<VerifyReport>;
}

/** Runs the check on the first of three nodes, or on a node that has no replica. */
async function createFixture(nodeId: string = NODES[0], replication = 3): Promise<VerifyFixture> {
  const three = await ThreeReplicas.open();
  const members = NODES.map((id) => ({ id, address: `${id}:1`, zone: 'z' }));
  const placement = createPlacement(members, replication);
  const far = new Map(NODES.map((id, node) => [id as string, three.far(node)]));
  const peerOf = (id: string): Peer | undefined =>
    id === nodeId ? three.of(NODES.indexOf(id as (typeof NODES)[0])) : far.get(id);
  const { clock, timers } = three.time;
  const exchangeQueue = new ExchangeQueue({ ...three.ports(0), markBusy: () => () => {} });
  const ports = {
    keyGroups: false,
    nodeId,
    exchangeQueue,
    placement: () => placement,
    peerOf,
    clock,
    timers,
  };
  return {
    three,
    far,
    run: (options = {}) =>
      three.finish(
        verify(ports, {
          deadlineMs: clock.monotonicMs() + 30_000,
          maxKeys: 1_000,
          timeoutMs: 5_000,
          signal: new AbortController().signal,
          onProgress: () => {},
          ...options,
        }),
      ),
  };
}

/**
 * Returns each reported key with each replica's answer: the time of its version, or the kind of the
 * answer.
 */
function answersByKey({ keys }: VerifyReport): Record<string, unknown> {
  return Object.fromEntries(
    keys.map(({ key, copies }) => [
      Buffer.from(key).toString(),
      copies
        .map(({ node, response }) => [
          node,
          response.kind === 'found'
            ? versionOf(response.header).wallMs - START_WALL_MS
            : response.kind,
        ])
        .sort(([a], [b]) => String(a).localeCompare(String(b))),
    ]),
  );
}

function makeRecords(count: number, name = 'key'): Held[] {
  return Array.from({ length: count }, (_, i) => put(`${name}/${i}`));
}

test('verify reports nothing if all replicas are equal, with one request to each', async () => {
  const { three, far, run } = await createFixture();
  for (const node of NODES.keys()) await three.hold(node, makeRecords(100));
  expect(await run()).toEqual({
    partitionsCompared: 256,
    uncompared: [],
    differing: 0,
    partitionsDiffering: 0,
    keys: [],
  });
  expect([...far.values()].map(({ asked }) => asked)).toEqual([[], ['digests'], ['digests']]);
});

test('verify reports every key on which replicas differ, and what each replica has, from any node', async () => {
  for (const from of ['n1', 'n3', 'n9']) {
    const { three, run } = await createFixture(from);
    for (const node of NODES.keys()) await three.hold(node, makeRecords(50));
    await three.hold(1, [put('newer', 5), put('key/1', 1)]);
    await three.hold(2, [put('newer', 3)]);
    const before = await Promise.all(NODES.map((_, node) => three.contents(node)));
    const report = await run();
    expect(report).toMatchObject({
      partitionsCompared: 256,
      uncompared: [],
      differing: 2,
      partitionsDiffering: 2,
    });
    expect(answersByKey(report)).toEqual({
      newer: [
        ['n1', 'absent'],
        ['n2', 5],
        ['n3', 3],
      ],
      'key/1': [
        ['n1', 0],
        ['n2', 1],
        ['n3', 0],
      ],
    });
    for (const node of NODES.keys()) expect(await three.contents(node)).toEqual(before[node]);
  }
});

test('verify counts all differences, and lists no more than maxKeys', async () => {
  const { three, run } = await createFixture();
  await three.hold(1, makeRecords(150));
  const report = await run({ maxKeys: 10 });
  expect(report.differing).toBe(150);
  expect(report.keys).toHaveLength(10);
});

test('verify does not report a write in progress', async () => {
  const { three, run } = await createFixture();
  await three.hold(0, makeRecords(20));
  await three.hold(1, makeRecords(20));
  three.time.timers.after(500, () => void three.hold(2, makeRecords(20)));
  expect(await run()).toMatchObject({ differing: 0, partitionsCompared: 256 });
});

test('verify reports which replica could not be compared, and compares the others', async () => {
  const { three, far, run } = await createFixture();
  await three.hold(0, [put('missing')]);
  await three.hold(2, [put('missing')]);
  const third = far.get('n3') as FarPeer;
  third.connected = false;
  third.cut = true;
  const report = await run();
  expect(report).toMatchObject({ partitionsCompared: 0, differing: 1 });
  expect(report.uncompared).toEqual([{ nodeId: 'n3', partitions: 256, reason: 'not connected' }]);
  expect(answersByKey(report)).toEqual({
    missing: [
      ['n1', 0],
      ['n2', 'absent'],
      ['n3', 'failed'],
    ],
  });
});

test.each([2_000, 5_000])(
  'verify waits only once for %i ms for a replica that does not answer, and compares the others',
  async (timeoutMs) => {
    for (const from of ['n1', 'n9']) {
      const { three, far, run } = await createFixture(from);
      await three.hold(0, makeRecords(200));
      (far.get('n2') as FarPeer).silent = true;
      const { clock } = three.time;
      const beganMs = clock.monotonicMs();
      const report = await run({ timeoutMs });
      // This includes the time after which differences are checked again.
      expect(clock.monotonicMs() - beganMs).toBeLessThan(timeoutMs + 1_500);
      expect(report).toMatchObject({ partitionsCompared: 0, differing: 200 });
      expect(report.uncompared).toEqual([
        { nodeId: 'n2', partitions: 256, reason: 'n2: no answer in time' },
      ]);
    }
  },
);

test('verify reports which partition cannot be read, and compares the others', async () => {
  const { three, far, run } = await createFixture();
  await three.hold(0, makeRecords(20));
  const damaged = partitionOf(hashKey(Buffer.from('key/3'), false));
  const second = far.get('n2') as FarPeer;
  second.alterReply = (kind, request, reply) =>
    kind === 'keys' && (request as RpcRequest<'keys'>).partition === damaged
      ? { kind: 'refused', code: 'STORE_FAILED', message: 'a block is damaged' }
      : reply;
  const { partitionsCompared, uncompared, differing } = await run();
  expect({ partitionsCompared, differing }).toEqual({ partitionsCompared: 255, differing: 20 });
  expect(uncompared).toMatchObject([{ nodeId: 'n2', partitions: 1 }]);
  expect(uncompared[0]?.reason).toContain(
    `partition ${damaged} cannot be read (a block is damaged)`,
  );
});

test('verify does not report a replica as equal if it could not be read again', async () => {
  const { three, far, run } = await createFixture();
  await three.hold(0, makeRecords(10));
  for (const id of ['n2', 'n3']) {
    const peer = far.get(id) as FarPeer;
    peer.failing = (kind) =>
      kind === 'read' ? { kind: 'failed', code: 'TIMED_OUT', message: 'no answer' } : undefined;
  }
  const report = await run();
  const partitions = 256 - report.partitionsCompared;
  expect(partitions).toBeGreaterThan(5);
  expect(report.uncompared).toEqual([
    { nodeId: 'n2', partitions, reason: 'n2: no answer' },
    { nodeId: 'n3', partitions, reason: 'n3: no answer' },
  ]);
});

test('verify starts no further reads after it was canceled', async () => {
  const { three, far, run } = await createFixture();
  await three.hold(0, makeRecords(300));
  const stop = new AbortController();
  const second = far.get('n2') as FarPeer;
  const read = second.read.bind(second);
  second.read = (...call) => {
    stop.abort();
    read(...call);
  };
  await run({ signal: stop.signal });
  // Only the first batch of 64 keys was read.
  expect(second.reads).toBe(64);
});

test('verify waits for a busy replica, and reports it if it stays busy', async () => {
  const { three, run } = await createFixture();
  await three.hold(0, [put('missing')]);
  const end = three.of(1).treeRpcs.beginOwnComparison();
  three.time.timers.after(2_000, end);
  expect(await run()).toMatchObject({ differing: 1, uncompared: [] });
  three.of(1).treeRpcs.beginOwnComparison();
  const { uncompared } = await run({ deadlineMs: three.time.clock.monotonicMs() + 3_000 });
  expect(uncompared).toEqual([
    { nodeId: 'n2', partitions: 256, reason: 'n2: is comparing with another node' },
  ]);
});

test('verify reports a record that a replica cannot read', async () => {
  const { three, far, run } = await createFixture();
  for (const node of NODES.keys()) await three.hold(node, [put('torn')]);
  const second = far.get('n2') as FarPeer;
  // n2 reports all-zero digests, which leads the comparison to its key list. There the key is
  // corrupt.
  second.alterReply = (kind, request, reply) => {
    if (kind === 'digests') return { ...reply, equal: false, digests: new Uint8Array(256 * 8) };
    if (kind === 'segments') {
      const { groups, wide } = request as RpcRequest<'segments'>;
      const count = groups.length === 0 ? GROUPS : groups.length * SEGMENTS_PER_GROUP;
      return { ...reply, digests: new Uint8Array(count * digestBytes(wide)) };
    }
    return { ...reply, keys: [], headers: [], corrupt: [Buffer.from('torn')] };
  };
  second.failing = (kind) =>
    kind === 'read'
      ? { kind: 'refused', code: 'RECORD_CORRUPT', message: 'fails its checksum' }
      : undefined;
  expect(answersByKey(await run())).toEqual({
    torn: [
      ['n1', 0],
      ['n2', 'refused'],
      ['n3', 0],
    ],
  });
});

test('verify does not report a tombstone that a replica has dropped below its horizon', async () => {
  const { three, far, run } = await createFixture();
  const gone: Held = { ...put('gone', 3), tombstone: true };
  for (const node of [0, 1]) await three.hold(node, [gone]);
  expect((await run()).differing).toBe(1);
  const horizon = new Uint8Array(16);
  // A horizon just above the tombstone. Its wall time is followed by a 16-bit counter.
  new DataView(horizon.buffer).setBigUint64(0, BigInt(START_WALL_MS + 4) << 16n);
  const third = far.get('n3') as FarPeer;
  const read = third.read.bind(third);
  third.read = (call: ReadCall, slot: number, part: 'record' | 'header') => {
    const onRead: ReadCall['onRead'] = (_, answer) =>
      call.onRead(slot, answer.kind === 'absent' ? { ...answer, horizon } : answer);
    read({ ...call, onRead }, slot, part);
  };
  expect((await run()).differing).toBe(0);
});

test('verify compares only replicas of the same partition', async () => {
  const { three, run } = await createFixture('n1', 2);
  // Each node has two thirds of the partitions.
  for (const node of NODES.keys()) await three.hold(node, makeRecords(30));
  await three.hold(2, makeRecords(60, 'more'));
  const { differing, partitionsCompared } = await run();
  expect(partitionsCompared).toBe(256);
  expect(differing).toBeGreaterThan(20);
  expect(differing).toBeLessThan(60);
});

test('verify reports its progress before each pair of replicas, and at the end', async () => {
  const { three, run } = await createFixture();
  await three.hold(0, makeRecords(3));
  const progress: object[] = [];
  await run({ onProgress: (step) => void progress.push(step) });
  expect(progress).toEqual(
    [0, 3, 3].map((candidates, done) => ({ comparisons: 2, done, candidates })),
  );
});
