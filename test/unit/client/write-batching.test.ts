// Tests that the SDK sends the writes of one event loop turn to the same node, where they share a
// frame, and still balances the load over time. A "turn" below is an event loop turn.
//
// `new FakeCluster(nodes, replicationFactor)` runs in virtual time. A frame counts as full at
// FRAME_CUT_BYTES.

import { describe, expect, test } from 'vitest';
import type { Kv } from '../../../src/client/api/types/kv.js';
import { WriteBatching } from '../../../src/client/connection/routing/write-batching.js';
import { NodeState } from '../../../src/client/connection/nodes/node-state.js';
import type { Consistency } from '../../../src/core/quorums/consistency.js';
import { FRAME_CUT_BYTES } from '../../../src/core/limits.js';
import { FakeCluster, type SentCall } from './fake-cluster.js';
import { runUntilResolved } from './run-until.js';

interface Puts {
  readonly count: number;
  /** The number of the first key. */
  readonly from?: number;
  readonly keyLength?: number;
  readonly value?: string;
  readonly consistency?: Consistency;
  readonly zone?: string;
}

/** Puts `count` keys in one turn and waits for all. Returns the calls that were sent. */
async function putTogether(
  cluster: FakeCluster,
  kv: Kv<string>,
  { count, from = 0, keyLength = 0, value = 'value', ...options }: Puts,
): Promise<readonly SentCall[]> {
  const before = cluster.sent.length;
  const puts = Array.from({ length: count }, (_, i) =>
    kv.put(`key ${from + i}`.padEnd(keyLength, '.'), value, options),
  );
  await runUntilResolved(cluster, Promise.all(puts));
  return cluster.sent.slice(before);
}

function nodesOf(calls: readonly SentCall[]): readonly string[] {
  return [...new Set(calls.map(({ node }) => node))];
}

function bytesByNode(calls: readonly SentCall[]): Map<string, number> {
  const bytes = new Map<string, number>();
  for (const { node, key, record } of calls) {
    bytes.set(node, (bytes.get(node) ?? 0) + key.length + record.length);
  }
  return bytes;
}

/**
 * Makes `puts` in each of `turns` turns. Checks that each turn used one node, and returns those
 * nodes.
 */
async function listBatchNodes(
  cluster: FakeCluster,
  kv: Kv<string>,
  turns: number,
  puts: Puts,
): Promise<readonly string[]> {
  const chosen: string[] = [];
  for (let turn = 0; turn < turns; turn++) {
    const nodes = nodesOf(await putTogether(cluster, kv, { ...puts, from: turn * puts.count }));
    expect(nodes).toHaveLength(1);
    chosen.push(...nodes);
  }
  return chosen;
}

describe('writes that are made in one event loop turn', () => {
  test.each(['QUORUM', 'TWO', 'THREE', 'ALL', 'LOCAL_QUORUM'] as const)(
    'at %s go to one node, and later turns rotate through the nodes',
    async (consistency) => {
      const cluster = new FakeCluster(3, 3);
      const kv = await cluster.connect();
      const local = consistency === 'LOCAL_QUORUM';
      const zone = kv.cluster().members[0]?.zone ?? '';
      const options = { consistency, ...(local ? { zone } : {}) };
      // More than a frame in total, but much less in each turn.
      const puts = { count: 50, value: 'v'.repeat(1_000), ...options };
      const chosen = await listBatchNodes(cluster, kv, 12, puts);
      for (let turn = 3; turn < 12; turn++) expect(chosen[turn]).toBe(chosen[turn - 3]);
      if (!local) expect(new Set(chosen).size).toBe(3);
    },
  );

  test.each(['ONE', 'LOCAL_ONE'] as const)(
    'at %s go to the first replica of their key',
    async (consistency) => {
      const cluster = new FakeCluster(9, 9);
      cluster.members = cluster.members.map((member, i) => ({ ...member, zone: `zone ${i % 3}` }));
      const kv = await cluster.connect();
      const { members } = kv.cluster();
      const zone = consistency === 'LOCAL_ONE' ? (members[0]?.zone ?? '') : '';
      const near = members.filter((member) => zone === '' || member.zone === zone);
      expect(near.length).toBeGreaterThan(1);
      const options = { consistency, ...(zone === '' ? {} : { zone }) };
      for (const { key, node } of await putTogether(cluster, kv, { count: 40, ...options })) {
        expect(node).toBe(
          kv.preferenceOf(key).find((id) => near.some((member) => member.id === id)),
        );
      }
    },
  );

  test('go to one node in a larger cluster too, and each node gets its share', async () => {
    const cluster = new FakeCluster(9, 3);
    const kv = await cluster.connect();
    const chosen = await listBatchNodes(cluster, kv, 90, { count: 60 });
    // An even share is 10 turns.
    for (const { id } of cluster.members)
      expect(chosen.filter((one) => one === id).length).toBeGreaterThan(7);
  });

  test('go to replicas of their keys if they are large, and to no more nodes than these need', async () => {
    const cluster = new FakeCluster(9, 3);
    const kv = await cluster.connect();
    const chosen = new Map<string, number>();
    for (let turn = 0; turn < 60; turn++) {
      const calls = await putTogether(cluster, kv, {
        count: 60,
        from: 60 * turn,
        value: 'v'.repeat(2_000),
      });
      const used: string[] = [];
      for (const { key, node } of calls) {
        const replicas = kv.preferenceOf(key);
        expect(replicas).toContain(node);
        // No further node is used if one of the key's replicas already gets writes of this turn.
        if (!used.includes(node)) {
          expect(replicas.filter((replica) => used.includes(replica))).toEqual([]);
          used.push(node);
        }
        chosen.set(node, (chosen.get(node) ?? 0) + 1);
      }
      // Any seven of the nine nodes include one of a key's three replicas.
      expect(used.length).toBeLessThanOrEqual(7);
    }
    // An even share is 400.
    expect(chosen.size).toBe(9);
    for (const count of chosen.values()) expect(count).toBeGreaterThan(300);
  });

  test.each([
    { what: 'values', keyLength: 0, value: 'v'.repeat(FRAME_CUT_BYTES / 8) },
    { what: 'keys', keyLength: 4_000, value: '' },
  ])(
    'with long $what spill over to the next node when a frame is full',
    async ({ keyLength, value }) => {
      const large = { keyLength, value };
      const cluster = new FakeCluster(3, 3);
      const kv = await cluster.connect();
      const size = large.keyLength + large.value.length;
      const putsPerFrame = Math.floor(FRAME_CUT_BYTES / size);
      const few = bytesByNode(
        await putTogether(cluster, kv, { ...large, count: putsPerFrame - 1 }),
      );
      expect(few.size).toBe(1);
      const many = bytesByNode(
        await putTogether(cluster, kv, { ...large, count: 3 * putsPerFrame }),
      );
      expect(many.size).toBe(3);
      for (const bytes of many.values())
        expect(bytes).toBeLessThanOrEqual(FRAME_CUT_BYTES + 2 * size);
      // Writes that exceed the frames of all nodes are spread by size.
      const most = bytesByNode(
        await putTogether(cluster, kv, { ...large, count: 10 * putsPerFrame }),
      );
      const sorted = [...most.values()].sort((a, b) => a - b);
      expect((sorted[2] ?? 0) - (sorted[0] ?? 0)).toBeLessThanOrEqual(2 * FRAME_CUT_BYTES);
    },
  );

  test('are spread evenly, even if every third turn has many more writes', async () => {
    const cluster = new FakeCluster(3, 3);
    const kv = await cluster.connect();
    const sent: SentCall[] = [];
    for (let turn = 0; turn < 90; turn++) {
      const count = turn % 3 === 0 ? 100 : 1;
      sent.push(...(await putTogether(cluster, kv, { count })));
    }
    const [least = 0, , most = 0] = [...bytesByNode(sent).values()].sort((a, b) => a - b);
    expect(most / least).toBeLessThan(1.2);
  });

  test('avoid an unhealthy node, whichever key comes first', async () => {
    const cluster = new FakeCluster(3, 3);
    const kv = await cluster.connect();
    cluster.node('n2').behavior = { kind: 'refuse', code: 'STORE_FAILED', outcome: 'none' };
    await putTogether(cluster, kv, { count: 40 });
    for (let turn = 0; turn < 3; turn++) await putTogether(cluster, kv, { count: 10 });
    const chosen = await listBatchNodes(cluster, kv, 20, { count: 10 });
    expect(new Set(chosen)).toEqual(new Set(['n1', 'n3']));
  });

  test('stay together if all nodes are equally far away', async () => {
    const cluster = new FakeCluster(3, 3);
    const kv = await cluster.connect();
    const away = await putTogether(cluster, kv, { count: 40, zone: 'no node is here' });
    expect(nodesOf(away)).toHaveLength(1);
  });
});

function never(): never {
  throw new Error('waits for nothing but the turn');
}

describe('write batching', () => {
  test('ends a batch with its turn, and gives a node that was down at most one frame more than the others', () => {
    const ends: (() => void)[] = [];
    const batching = new WriteBatching({
      turn: (action) => ends.push(action),
      afterCallback: () => expect.unreachable(),
      after: never,
      every: never,
    });
    const endTurn = (): void => {
      expect(ends).toHaveLength(1);
      ends.pop()?.();
    };
    // `away` is down for ten turns, in each of which `here` gets half a frame. `prefers(a, b)` says
    // whether the next write should go to `a` rather than `b`.
    const [away, here] = [new NodeState('away'), new NodeState('here')];
    for (let turn = 0; turn < 10; turn++) {
      for (let i = 0; i < 4; i++) batching.add(here, FRAME_CUT_BYTES / 8);
      expect(batching.prefers(here, away)).toBe(true);
      endTurn();
      expect(batching.prefers(away, here)).toBe(true);
    }
    // `away` is back, and is preferred only until it has had one frame.
    batching.add(away, FRAME_CUT_BYTES - 1);
    expect(batching.prefers(away, here)).toBe(true);
    batching.add(away, 2);
    expect(batching.prefers(here, away)).toBe(true);
    endTurn();
    expect(batching.prefers(here, away)).toBe(true);
  });
});
