// Tests the responding side of anti-entropy. A node that compares trees with the replica holds a
// lease of one second after each step, during which other nodes get the response `busy`.
//
// The replica is n1. A comparison descends in three RPCs: `digests` of partitions, digests of
// `segments`, and the `keys` of segments. `combined` is the caller's digest of all its partitions.
// In a reply with keys, `listed` says how many of the requested segments it covers.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { GROUPS, SEGMENTS, segmentOf } from '../../../src/core/hash-tree.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { headerOf } from '../../../src/core/records/record.js';
import type {
  RpcBody,
  RpcKind,
  RpcResponse,
  RpcRequest,
  KeysResponse,
} from '../../../src/io/messages/peer-rpcs.js';
import type { ReplicaFailure } from '../../../src/io/messages/peer.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { createFaultyDisk } from './faulty-disk.js';
import { applyCall, bytes, openTestReplica, recordOf, type TestReplica } from './fixtures.js';
import { ALL_PARTITIONS } from './tree-fixtures.js';

const PARTITION = 7;
const OTHER_DIGEST = new Uint8Array(8).fill(1);

const KEYS = Array.from({ length: 100_000 }, (_, i) => bytes(`key/${i}`)).filter(
  (key) => partitionOf(hashKey(key, /* keyGroups */ false)) === PARTITION,
);

async function callRpc<K extends RpcKind>(
  { replica, time }: TestReplica,
  kind: K,
  request: RpcBody<K>,
): Promise<RpcResponse<K> | ReplicaFailure> {
  const answer = replica.callRpc(
    kind,
    { ...request, placementVersion: 1 } as RpcRequest<K>,
    Number.POSITIVE_INFINITY,
  );
  await time.runReady();
  return answer;
}

async function fill({ replica, time }: TestReplica, keys: readonly Buffer[]): Promise<void> {
  for (const key of keys) replica.apply(applyCall(key, recordOf(key, 1)), 0);
  await time.runReady();
}

/** Runs a step of a comparison, which takes or extends the lease. */
const requestSegments = (node: TestReplica, from: string) =>
  callRpc(node, 'segments', { from, partition: PARTITION, groups: new Uint8Array(0), wide: false });

const requestDigests = (node: TestReplica, from: string, combined = OTHER_DIGEST) =>
  callRpc(node, 'digests', { from, partitions: ALL_PARTITIONS, combined });

async function requestKeys(node: TestReplica, segments: readonly number[]): Promise<KeysResponse> {
  const reply = await callRpc(node, 'keys', { from: 'n2', partition: PARTITION, segments });
  if (reply.kind !== 'reply') throw new Error(reply.message);
  return reply;
}

const nameOf = (key: Uint8Array) => Buffer.from(key).toString();

describe('a replica that another node compares with', () => {
  test('says that the trees are equal, or else returns its digests', async () => {
    const node = await openTestReplica(createFaultyDisk());
    await fill(node, KEYS.slice(0, 5));
    const { trees } = node.replica;
    expect(await requestDigests(node, 'n2')).toMatchObject({
      ready: true,
      equal: false,
      busy: false,
      digests: trees.digests(ALL_PARTITIONS),
    });
    const equal = await requestDigests(
      node,
      'n2',
      Buffer.from(trees.combinedDigest(ALL_PARTITIONS)),
    );
    expect(equal).toMatchObject({ equal: true, busy: false, digests: new Uint8Array(0) });
  });

  test('is busy for other nodes until a second after the last step, unless their trees are equal', async () => {
    const node = await openTestReplica(createFaultyDisk());
    await fill(node, KEYS.slice(0, 5));
    await requestSegments(node, 'n2');
    await node.time.advance(999);
    expect(await requestDigests(node, 'n3')).toMatchObject({
      busy: true,
      digests: new Uint8Array(0),
    });
    expect(await requestDigests(node, 'n2')).toMatchObject({ busy: false });
    const combined = Buffer.from(node.replica.trees.combinedDigest(ALL_PARTITIONS));
    expect(await requestDigests(node, 'n3', combined)).toMatchObject({ equal: true, busy: false });
    await requestSegments(node, 'n2');
    await node.time.advance(999);
    expect(await requestDigests(node, 'n3')).toMatchObject({ busy: true });
    await node.time.advance(1);
    expect(await requestDigests(node, 'n3')).toMatchObject({ busy: false });
  });

  test('is not busy for a node that only pulls records', async () => {
    const node = await openTestReplica(createFaultyDisk());
    await fill(node, KEYS.slice(0, 5));
    await requestSegments(node, 'n2');
    const request = {
      from: 'n3',
      partitions: ALL_PARTITIONS,
      combined: OTHER_DIGEST,
      onlyPulls: true,
    };
    expect(await callRpc(node, 'digests', request)).toMatchObject({
      busy: false,
      digests: node.replica.trees.digests(ALL_PARTITIONS),
    });
  });

  test('is busy for all other nodes while it runs a comparison of its own', async () => {
    const node = await openTestReplica(createFaultyDisk());
    await fill(node, KEYS.slice(0, 5));
    const endFirst = node.replica.treeRpcs.beginOwnComparison();
    const endSecond = node.replica.treeRpcs.beginOwnComparison();
    // Ending the first comparison twice must not end the second.
    endFirst();
    endFirst();
    expect(await requestDigests(node, 'n2')).toMatchObject({ busy: true });
    expect(await requestDigests(node, 'n1')).toMatchObject({ busy: false });
    endSecond();
    expect(await requestDigests(node, 'n2')).toMatchObject({ busy: false });
  });

  test('returns no digests while its trees are rebuilt', async () => {
    const disk = createFaultyDisk();
    await fill(await openTestReplica(disk), KEYS.slice(0, 5));
    await disk.store.close();
    disk.indexLoadGate = new Promise(() => {});
    const node = await openTestReplica(disk);
    expect(await requestDigests(node, 'n2')).toMatchObject({ kind: 'reply', ready: false });
    expect(await requestSegments(node, 'n2')).toMatchObject({
      kind: 'refused',
      code: 'UNAVAILABLE',
    });
    const listed = await callRpc(node, 'keys', { from: 'n2', partition: PARTITION, segments: [1] });
    expect(listed).toMatchObject({ kind: 'refused', code: 'UNAVAILABLE' });
  });

  test('refuses fields that are out of bounds, and names them', async () => {
    const node = await openTestReplica(createFaultyDisk());
    const from = 'n2';
    const none = new Uint8Array(0);
    const answers = await Promise.all([
      callRpc(node, 'digests', { from, partitions: new Uint8Array(31), combined: OTHER_DIGEST }),
      callRpc(node, 'segments', { from, partition: 256, groups: none, wide: false }),
      callRpc(node, 'segments', { from, partition: 0, groups: Uint8Array.of(GROUPS), wide: false }),
      callRpc(node, 'keys', { from, partition: -1, segments: [0] }),
      callRpc(node, 'keys', { from, partition: 0, segments: [SEGMENTS] }),
      callRpc(node, 'keys', { from, partition: 0, segments: [2, 1] }),
      callRpc(node, 'keys', { from, partition: 0, segments: [] }),
    ]);
    expect(answers.map((answer) => 'message' in answer && answer.message.split(':')[0])).toEqual([
      'partitions',
      'partition',
      'groups',
      'partition',
      'segments',
      'segments',
      'segments',
    ]);
  });
});

describe('the keys of segments', () => {
  test('are those of the records on disk, with their headers, for any segments', async () => {
    const node = await openTestReplica(createFaultyDisk());
    await fill(node, KEYS);
    const segments = fc.uniqueArray(fc.nat(SEGMENTS - 1), { minLength: 1, maxLength: 200 });
    const spread = fc.oneof(segments, fc.constant(Array.from({ length: SEGMENTS }, (_, i) => i)));
    await fc.assert(
      fc.asyncProperty(spread, async (some) => {
        const asked = some.toSorted((a, b) => a - b);
        const reply = await requestKeys(node, asked);
        const wanted = KEYS.filter((key) => asked.includes(segmentOf(hash32(key))));
        expect(reply.listed).toBe(asked.length);
        expect(reply.keys.map(nameOf).sort()).toEqual(wanted.map(nameOf).sort());
        const headers = reply.keys.map((key) => Uint8Array.from(headerOf(recordOf(key, 1))));
        expect(reply.headers.map((header) => Uint8Array.from(header))).toEqual(headers);
      }),
      { seed: 5, numRuns: 20 },
    );
  });

  test('are listed for fewer segments if records are large, because all are read', async () => {
    const node = await openTestReplica(createFaultyDisk());
    const value = 'x'.repeat(1024 * 1024);
    const keys = KEYS.slice(0, 40);
    for (const key of keys) {
      node.replica.apply(applyCall(key, recordOf(key, 1, value)), 0);
      await node.time.runReady();
    }
    const listed = new Set<string>();
    let asked = Array.from({ length: SEGMENTS }, (_, i) => i);
    const counts: number[] = [];
    while (asked.length > 0) {
      const reply = await requestKeys(node, asked);
      for (const key of reply.keys) listed.add(nameOf(key));
      asked = asked.slice(reply.listed);
      counts.push(reply.keys.length);
    }
    expect(listed).toEqual(new Set(keys.map(nameOf)));
    // One response reads at most about 16 MiB of records.
    expect(counts).toEqual([16, 16, 8]);
  });

  test('are listed by whole segments, as many as there is room for', async () => {
    const node = await openTestReplica(createFaultyDisk());
    const long = Array.from({ length: 60_000 }, (_, i) => Buffer.alloc(4_000, `${i}/`)).filter(
      (key) => partitionOf(hashKey(key, false)) === PARTITION,
    );
    await fill(node, long);
    const listed = new Set<string>();
    let asked = Array.from({ length: SEGMENTS }, (_, i) => i);
    let replies = 0;
    while (asked.length > 0) {
      const reply = await requestKeys(node, asked);
      // A response has at most 192 KiB of keys.
      expect(reply.keys.reduce((sum, key) => sum + key.length, 0)).toBeLessThan(200_000);
      expect(reply.listed).toBeGreaterThan(0);
      for (const key of reply.keys) listed.add(Buffer.from(key).toString());
      asked = asked.slice(reply.listed);
      replies += 1;
    }
    expect(listed.size).toBe(long.length);
    // The partition has over 200 keys of 4,000 bytes.
    expect(replies).toBeGreaterThan(4);
  });

  test('include a list of the damaged ones', async () => {
    const disk = createFaultyDisk();
    const node = await openTestReplica(disk);
    const key = KEYS[0] as Buffer;
    await fill(node, KEYS.slice(0, 3));
    await disk.store.batch().put(recordKey(key), Buffer.alloc(40, 1)).commit({ sync: true });
    const { corrupt, keys } = await requestKeys(node, [segmentOf(hash32(key))]);
    expect(corrupt.map((one) => Buffer.from(one))).toEqual([key]);
    expect(keys).toEqual([]);
    expect(node.replica.corruptKeys).toHaveLength(1);
  });
});
