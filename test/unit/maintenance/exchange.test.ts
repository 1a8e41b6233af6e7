// Exchanges between real replicas in virtual time. Replicas are given by index, 0 to 2.
// `three.hold` stores records on one replica only, and `three.far` reaches a replica over a
// network.
//
// `put(key, atMs, valueBytes)` describes a record. An exchange descends through the hash trees with
// the RPCs `digests`, `segments` and `keys`, and then copies records. It ends as `complete`,
// `busy`, `not-ready` (no hash trees), `late` (past its deadline), `stopped` or `failed`.
// `partitionsLeft` counts the partitions that still differ.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import type { RpcRequest } from '../../../src/io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../../src/io/messages/peer.js';
import type { ExchangeResult } from '../../../src/maintenance/anti-entropy/exchange.js';
import { bytes } from '../replica/fixtures.js';
import { formatRebuildAdvice } from '../../../src/core/rebuild-advice.js';
import { merged, NODES, put, ThreeReplicas, type Held } from './three-replicas.js';

const OVERLOADED: ReplicaFailure = {
  kind: 'refused',
  code: 'OVERLOADED',
  message: 'too much to do',
};
const UNREADABLE: ReplicaFailure = {
  kind: 'refused',
  code: 'STORE_FAILED',
  message: 'a block is damaged',
};
const BELOW_HORIZON: ReplicaFailure = {
  kind: 'refused',
  code: 'REFUSED',
  message: 'below the horizon',
};

const held: fc.Arbitrary<Held> = fc.record({
  key: fc.integer({ min: 0, max: 40 }).map((i) => `key/${i}`),
  atMs: fc.integer({ min: 0, max: 5 }),
  writer: fc.integer({ min: 1, max: 3 }),
  tombstone: fc.boolean(),
});
const divergence = fc.tuple(...NODES.map(() => fc.array(held, { maxLength: 40 })));

/** Returns `count` records with different keys. */
function many(count: number, name = 'key', valueBytes = 8): Held[] {
  return Array.from({ length: count }, (_, i) => put(`${name}/${i}`, 0, valueBytes));
}

/** How many records one exchange copied in each direction. */
function copies({ differences }: ExchangeResult): { pulled: number; pushed: number } {
  let [pulled, pushed] = [0, 0];
  for (const found of differences) {
    pulled += found.pulled;
    pushed += found.pushed;
  }
  return { pulled, pushed };
}

describe('an exchange', () => {
  test('leaves both replicas with the newest record of every key', async () => {
    await fc.assert(
      fc.asyncProperty(divergence, async (contents) => {
        const three = await ThreeReplicas.open();
        for (const [node, records] of contents.entries()) await three.hold(node, records);
        const before = await Promise.all(NODES.map((_, node) => three.contents(node)));
        const results = [
          await three.exchange(0, three.far(1)),
          await three.exchange(1, three.far(2)),
          await three.exchange(0, three.far(2)),
        ];
        expect(results.map(({ end }) => end)).toEqual(['complete', 'complete', 'complete']);
        expect(results.map(({ partitionsLeft }) => partitionsLeft)).toEqual([0, 0, 0]);
        const expected = merged(before);
        for (const node of NODES.keys()) expect(await three.contents(node)).toEqual(expected);
      }),
      { numRuns: 15, seed: 4 },
    );
  });

  test('costs one short request if nothing differs, however many keys there are', async () => {
    for (const count of [0, 600]) {
      const three = await ThreeReplicas.open();
      for (const node of [0, 1]) await three.hold(node, many(count));
      const { requests, bytesSent, bytesReceived, end } = await three.exchange(0, three.far(1));
      expect({ asks: requests, bytesSent, bytesReceived, end }).toEqual({
        asks: 1,
        bytesSent: 80,
        bytesReceived: 40,
        end: 'complete',
      });
    }
  });

  test('costs in proportion to the differences, and not to the number of keys', async () => {
    await fc.assert(
      fc.asyncProperty(
        fc.integer({ min: 0, max: 400 }),
        fc.integer({ min: 0, max: 60 }),
        fc.integer({ min: 0, max: 60 }),
        async (same, onlyOwn, onlyTheirs) => {
          const three = await ThreeReplicas.open();
          for (const node of [0, 1]) await three.hold(node, many(same, 'same'));
          await three.hold(0, many(onlyOwn, 'own', 100));
          await three.hold(1, many(onlyTheirs, 'theirs', 100));
          const result = await three.exchange(0, three.far(1));
          const differing = onlyOwn + onlyTheirs;
          expect(copies(result)).toEqual({ pulled: onlyTheirs, pushed: onlyOwn });
          // Two comparisons of all partitions. Each partition that differs adds three requests: for
          // its groups, its segments and its keys.
          expect(result.requests).toBeLessThanOrEqual(2 + 3 * differing);
          const traffic = result.bytesSent + result.bytesReceived;
          // Each record has a header of 25 bytes, and a value of 100.
          expect(result.recordBytes).toBe(differing * (25 + 100));
          // Beside the records, allow a fixed amount for digests, and some for each differing key.
          expect(traffic).toBeLessThanOrEqual(6_000 + result.recordBytes + differing * 1_200);
        },
      ),
      { numRuns: 8, seed: 4 },
    );
  });

  test('with onlyPulls copies in one direction only', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, [put('a', 1), put('b', 2), put('both', 1)]);
    await three.hold(1, [put('b', 1), put('c', 1), put('both', 1)]);
    const [before, theirs] = [await three.contents(0), await three.contents(1)];
    const pulled = await three.exchange(0, three.far(1), { onlyPulls: true });
    expect(copies(pulled)).toEqual({ pulled: 1, pushed: 0 });
    // The keys a and b are newer here, and were not pushed.
    expect(pulled.partitionsLeft).toBe(2);
    expect(await three.contents(0)).toEqual(merged([before, theirs]));
    expect(await three.contents(1)).toEqual(theirs);
  });

  test('finds a difference again if the peer confirmed a copy but did not store it', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, many(20));
    const liar = three.far(1);
    liar.dropsApplies = true;
    expect(copies(await three.exchange(0, liar)).pushed).toBe(20);
    expect((await three.contents(1)).size).toBe(0);
    expect(copies(await three.exchange(0, three.far(1))).pushed).toBe(20);
    expect((await three.contents(1)).size).toBe(20);
  });

  test('compares full digests if half-length digests hide the difference', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, [put('hidden', 1)]);
    const peer = three.far(1);
    let hidden = 0;
    // Answer a request for half-length (not `wide`) segment digests with the caller's own.
    peer.alterReply = (kind, request, reply) => {
      const { groups, partition, wide } = request as RpcRequest<'segments'>;
      if (kind !== 'segments' || groups.length === 0 || wide) return reply;
      hidden += 1;
      return { ...reply, digests: three.of(0).trees.segmentDigests(partition, groups, false) };
    };
    expect(copies(await three.exchange(0, peer)).pushed).toBe(1);
    expect(hidden).toBe(1);
  });

  test('does not copy what a write in progress is about to make equal', async () => {
    const three = await ThreeReplicas.open();
    for (const node of [0, 1]) await three.hold(node, many(200));
    await three.hold(0, [put('on its way', 1), put('key/7', 1), put('missed', 1)]);
    const peer = three.far(1);
    let segmentRequests = 0;
    peer.alterReply = (kind, _, reply) => {
      // The writes reach the other replica between the two comparisons of the trees.
      if (kind === 'segments' && (segmentRequests += 1) === 1) {
        void three.hold(1, [put('on its way', 1), put('key/7', 1)]);
      }
      return reply;
    };
    const result = await three.exchange(0, peer);
    expect(copies(result)).toEqual({ pulled: 0, pushed: 1 });
    expect(peer.asked.filter((kind) => kind === 'keys')).toHaveLength(1);
    expect(await three.contents(1)).toEqual(await three.contents(0));
  });

  test.each(['own', 'their'])(
    'continues if %s disk cannot be read in one partition',
    async (whose) => {
      const three = await ThreeReplicas.open();
      await three.hold(0, many(20, 'here'));
      await three.hold(1, many(20, 'there'));
      const damagedPartition = partitionOf(hashKey(bytes('here/3'), false));
      const peer = three.far(1);
      const self = three.of(0);
      const ask = self.callRpc.bind(self);
      const isDamaged = (kind: string, request: object): boolean =>
        kind === 'keys' && (request as RpcRequest<'keys'>).partition === damagedPartition;
      if (whose === 'own') {
        self.callRpc = (kind, request, deadlineMs) =>
          isDamaged(kind, request) ? Promise.resolve(UNREADABLE) : ask(kind, request, deadlineMs);
      } else {
        peer.alterReply = (kind, request, reply) => (isDamaged(kind, request) ? UNREADABLE : reply);
      }
      const result = await three.exchange(0, peer);
      const node = whose === 'own' ? 'n1' : 'n2';
      expect(result).toMatchObject({
        end: 'complete',
        partitionsLeft: 1,
        reason: `${node}: its keys of partition ${damagedPartition} cannot be read (a block is damaged); if this continues, and ${formatRebuildAdvice(node)}`,
      });
      const found = result.differences.find(({ partition }) => partition === damagedPartition);
      expect(found).toMatchObject({ corrupt: 1, pulled: 0, pushed: 0 });
      expect(copies(result)).toEqual({ pulled: 20, pushed: 19 });
    },
  );

  test('counts differences at or below a horizon, on either side', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, [put('old here', 1), put('older there', 9), put('new', 9)]);
    await three.hold(1, [put('older there', 1)]);
    const horizon = new Uint8Array(16);
    // The version 5 ms after the start. Its wall time is followed by a 16-bit counter.
    new DataView(horizon.buffer).setBigUint64(0, BigInt(1_700_000_000_005) << 16n);
    const { differences } = await three.exchange(0, three.far(1), { horizon });
    const sum = (pick: (one: (typeof differences)[number]) => number): number =>
      differences.reduce((total, one) => total + pick(one), 0);
    expect([sum((one) => one.differing), sum((one) => one.belowHorizon)]).toEqual([3, 2]);
  });

  test('does not fail if a replica refuses a copy because of its horizon', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, many(3));
    const peer = three.far(1);
    peer.failing = (kind) => (kind === 'apply' ? BELOW_HORIZON : undefined);
    const result = await three.exchange(0, peer);
    expect(result).toMatchObject({ end: 'complete', partitionsLeft: 3 });
    expect(result.differences.map(({ rejected }) => rejected)).toEqual([1, 1, 1]);
  });

  test('retries the copies that an overloaded replica refuses', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, many(300));
    const peer = three.far(1);
    let refusals = 100;
    peer.failing = (kind) => (kind === 'apply' && refusals-- > 0 ? OVERLOADED : undefined);
    const result = await three.exchange(0, peer);
    expect(result).toMatchObject({ end: 'complete', partitionsLeft: 0 });
    expect(await three.contents(1)).toEqual(await three.contents(0));
    // 300 copies, and one retry for each of the 100 refusals.
    expect(peer.applies).toBe(400);
  });

  test('bounds the number of records in flight, and allows fewer if they are large', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(1, many(2_000));
    const small = three.far(1);
    await three.exchange(0, small);
    expect(small.reads).toBe(2_000);
    expect(small.mostReadsAtOnce).toBeGreaterThan(64);
    expect(small.mostReadsAtOnce).toBeLessThanOrEqual(256);
    await three.hold(1, many(40, 'large', 1_000_000));
    const large = three.far(1);
    await three.exchange(0, large);
    expect(large.reads).toBe(40);
    expect(large.mostReadsAtOnce).toBeLessThanOrEqual(16);
  });

  test.each([
    { busy: false, maxRoundTrips: 10 },
    { busy: true, maxRoundTrips: 60 },
  ])(
    'with a distant peer takes fewer than $maxRoundTrips round trips (node busy: $busy)',
    async ({ busy, maxRoundTrips }) => {
      const three = await ThreeReplicas.open();
      await three.hold(1, many(1_000));
      const peer = three.far(1);
      peer.delayMs = 60;
      const { durationMs, differences } = await three.exchange(0, peer, { busy: () => busy });
      expect(differences.length).toBeGreaterThan(240);
      // One after another, 250 partitions would take four round trips each.
      // A round trip takes twice the delay of 60 ms.
      expect(durationMs / 120).toBeLessThan(maxRoundTrips);
    },
  );

  test('slows down while the node serves requests', async () => {
    const durations: number[] = [];
    for (const busy of [false, true]) {
      const three = await ThreeReplicas.open();
      await three.hold(1, many(400));
      const { durationMs, end } = await three.exchange(0, three.far(1), { busy: () => busy });
      expect(end).toBe('complete');
      durations.push(durationMs);
    }
    const [quiet, busy] = durations as [number, number];
    expect(busy / quiet).toBeGreaterThan(1.7);
  });
});

describe('an exchange ends by itself', () => {
  const cases = fc.record({
    afterMs: fc.integer({ min: 0, max: 60 }),
    how: fc.constantFrom('cut' as const, 'stop' as const, 'deadline' as const, 'silence' as const),
  });

  test('when the peer disappears, when it is stopped, and at its deadline', async () => {
    await fc.assert(
      fc.asyncProperty(cases, async ({ afterMs, how }) => {
        const three = await ThreeReplicas.open();
        await three.hold(0, many(30, 'own'));
        await three.hold(1, many(30, 'theirs'));
        const peer = three.far(1);
        const stop = new AbortController();
        const atMs = three.time.clock.monotonicMs() + afterMs;
        three.time.timers.after(afterMs, () => {
          if (how === 'cut') peer.cut = true;
          if (how === 'silence') peer.delayMs = 1e9;
          if (how === 'stop') stop.abort();
        });
        const deadlineMs = how === 'deadline' ? atMs : atMs + 20_000;
        const { end, durationMs } = await three.exchange(0, peer, {
          deadlineMs,
          signal: stop.signal,
        });
        const expected = { cut: 'failed', stop: 'stopped', deadline: 'late', silence: 'late' }[how];
        expect(['complete', expected]).toContain(end);
        // An exchange notices a broken connection at its next request, which may follow the 50 ms
        // that it waits for writes in flight.
        const atMostMs = { cut: 55, stop: 0, deadline: 0, silence: 20_000 }[how];
        expect(durationMs).toBeLessThanOrEqual(afterMs + atMostMs);
        // A later exchange completes the work.
        await three.time.advance(30_000);
        expect((await three.exchange(0, three.far(1))).end).toBe('complete');
        expect(await three.contents(0)).toEqual(await three.contents(1));
        expect((await three.contents(0)).size).toBe(60);
      }),
      { numRuns: 15, seed: 4 },
    );
  });

  test('when a replica is busy, has no hash trees, or sends malformed answers', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, [put('a')]);
    const end = three.of(1).treeRpcs.beginOwnComparison();
    expect((await three.exchange(0, three.far(1))).end).toBe('busy');
    end();
    const first = three.far(1);
    first.alterReply = (kind, _, reply) =>
      kind === 'digests' ? { ...reply, ready: false } : reply;
    expect((await three.exchange(0, first)).end).toBe('not-ready');
    const second = three.far(1);
    second.alterReply = (kind, _, reply) =>
      kind === 'segments' ? { ...reply, digests: bytes('short') } : reply;
    expect((await three.exchange(0, second)).end).toBe('failed');
    const third = three.far(1);
    third.alterReply = (kind, _, reply) => (kind === 'keys' ? { ...reply, listed: 0 } : reply);
    expect((await three.exchange(0, third)).end).toBe('failed');
    expect((await three.exchange(0, three.far(1))).end).toBe('complete');
  });

  test('when two nodes start exchanges with each other at once, so that at most one copies records', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(0, many(50, 'own'));
    await three.hold(1, many(50, 'theirs'));
    for (let lagMs = 0; lagMs < 12; lagMs++) {
      const fresh = put(`again/${lagMs}`);
      await three.hold(0, [fresh]);
      const later = new Promise((resolve) => {
        three.time.timers.after(lagMs, () => resolve(undefined));
      }).then(() => three.begin(1, three.far(0)));
      const [here, there] = await three.finish(Promise.all([three.begin(0, three.far(1)), later]));
      const copying = [here, there].filter(({ recordBytes }) => recordBytes > 0);
      expect(copying.length).toBeLessThanOrEqual(1);
      await three.time.advance(2_000);
      await three.exchange(0, three.far(1));
    }
  });
});

test('an exchange does not end before the retry of its last copy', async () => {
  const three = await ThreeReplicas.open();
  await three.hold(0, [put('a')]);
  const peer = three.far(1);
  peer.failing = (kind) => (kind === 'apply' && peer.applies === 1 ? OVERLOADED : undefined);
  expect((await three.exchange(0, peer)).differences).toMatchObject([{ pushed: 1 }]);
});

test.each([
  ['more segments than were asked for', { listed: 2 }],
  ['a key without a header', { headers: [] }],
  ['a short header', { headers: [bytes('short')] }],
])('a list of keys with %s fails the exchange', async (_, wrong) => {
  const three = await ThreeReplicas.open();
  await three.hold(1, [put('a')]);
  const peer = three.far(1);
  peer.alterReply = (kind, _request, reply) => (kind === 'keys' ? { ...reply, ...wrong } : reply);
  expect((await three.exchange(0, peer)).reason).toBe('n2: sent a malformed list of keys');
});

test.each([0, 1])(
  'a record that replica %i sends counts as traffic in that direction',
  async (holder) => {
    const three = await ThreeReplicas.open();
    await three.hold(holder, [put('a', 0, 100_000)]);
    const progress: object[] = [];
    const onProgress = (step: object) => void progress.push(step);
    const { bytesSent, bytesReceived } = await three.exchange(0, three.far(1), { onProgress });
    expect([bytesSent, bytesReceived].map((count) => Math.floor(count / 100_000))).toEqual([
      1 - holder,
      holder,
    ]);
    expect(progress).toEqual([
      { partitions: 1, done: 1, copied: 1, bytes: bytesSent + bytesReceived },
    ]);
  },
);

test('a record below the later horizon of the peer is not sent, and its partition still differs', async () => {
  const three = await ThreeReplicas.open();
  await three.hold(0, [put('a')]);
  const peer = three.far(1);
  // A horizon far in the future.
  const committed = Buffer.alloc(16, 0x7f);
  peer.alterReply = (kind, _, reply) => (kind === 'keys' ? { ...reply, committed } : reply);
  expect(await three.exchange(0, peer)).toMatchObject({
    partitionsLeft: 1,
    differences: [{ rejected: 1 }],
  });
  expect(peer.applies).toBe(0);
});
