// Scans through one coordinator, n1, with replicas in memory. `createCluster(3, 3)` has three nodes
// and three replicas of each key.
//
// A scan is at QUORUM by default. `cluster.scan` returns one page, `cluster.scanAll` the entries of
// all pages, and `names` their keys. On a replica, `scans` lists the calls that it got, `corrupt`
// has the keys that it cannot read, and `scanWork` limits the entries that it reads per call. Its
// `fate` says whether a call works, is refused as overloaded, or is lost before it is executed.
//
// `recordAt(key, value, ms)` and `versionAt(ms)` take a time relative to the start of the test. The
// outcome `none` means that a failed request had no effect.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  compareRecords,
  decodeRecord,
  expiryOf,
  HEADER_BYTES,
  versionOf,
} from '../../../src/core/records/record.js';
import { encodeScanToken } from '../../../src/core/scans/scan-token.js';
import type { NodePage } from '../../../src/io/messages/link.js';
import { bytes, recordAt, START_MS } from './fixture.js';
import type { MemoryPeer } from './memory-peer.js';
import { createCluster, names, type Cluster } from './scan-cluster.js';

const KEYS = Array.from({ length: 40 }, (_, i) => `key-${String(i).padStart(2, '0')}`);

/** The version at which `hold` stores a tombstone instead of a value. */
const TOMBSTONE_VERSION = 3;

/** Stores the key on each replica at that replica's entry in `versions`, where 0 means no record. */
function hold(cluster: Cluster, key: string, versions: readonly number[]): void {
  for (const [i, peer] of cluster.peers.entries()) {
    const version = versions[i] ?? 0;
    if (version > 0) {
      peer.hold(
        recordAt(key, `v${version}`, version, { tombstone: version === TOMBSTONE_VERSION }),
        key,
      );
    }
  }
}

describe('a scan of three replicas', () => {
  // For each key, its version on each of the three replicas.
  const held = fc.array(fc.array(fc.integer({ min: 0, max: 4 }), { minLength: 3, maxLength: 3 }), {
    minLength: KEYS.length,
    maxLength: KEYS.length,
  });

  test('returns at ALL what a simple model returns, in order, for every page size', async () => {
    await fc.assert(
      fc.asyncProperty(
        held,
        fc.integer({ min: 1, max: 60 }),
        fc.integer({ min: 1, max: 60 }),
        fc.boolean(),
        fc.boolean(),
        async (versions, limit, scanWork, reverse, keysOnly) => {
          const cluster = createCluster(3, 3);
          for (const [i, key] of KEYS.entries()) hold(cluster, key, versions[i] ?? []);
          for (const peer of cluster.peers) peer.scanWork = scanWork;
          const expected = KEYS.flatMap((key, i) => {
            const newest = Math.max(...(versions[i] ?? []));
            return newest === 0 || newest === TOMBSTONE_VERSION ? [] : [{ key, newest }];
          });
          if (reverse) expected.reverse();
          const entries = await cluster.scanAll({ level: 'ALL', limit, reverse, keysOnly });
          expect(names(entries)).toEqual(expected.map(({ key }) => key));
          for (const [i, { record }] of entries.entries()) {
            const { key, newest } = expected[i] as (typeof expected)[number];
            expect(compareRecords(record, recordAt(key, `v${newest}`, newest))).toBe(0);
            if (keysOnly) expect(record.length).toBe(HEADER_BYTES);
            else expect(decodeRecord(record)?.value).toEqual(bytes(`v${newest}`));
          }
        },
      ),
      { seed: 31, numRuns: 10 },
    );
  });

  test('leaves every record that it returned on a majority of disks, tombstones included', async () => {
    await fc.assert(
      fc.asyncProperty(held, async (versions) => {
        const cluster = createCluster(3, 3);
        for (const [i, key] of KEYS.entries()) hold(cluster, key, versions[i] ?? []);
        await cluster.scanAll();
        for (const [i, key] of KEYS.entries()) {
          // The scan asks n1, which is the coordinator, and n2, the first of the equally fast
          // others.
          const [n1 = 0, n2 = 0] = versions[i] ?? [];
          const newest = Math.max(n1, n2);
          const holders = cluster.peers.filter(({ records }) => {
            const record = records.get(key);
            const version = record === undefined ? 0 : versionOf(record).wallMs - START_MS;
            return version >= newest;
          });
          expect(holders.length).toBeGreaterThanOrEqual(2);
        }
      }),
      { seed: 32, numRuns: 8 },
    );
  });
});

/**
 * For each request that the peer received since the last call, returns whether it asked for a
 * digest.
 */
function digestsAsked(peer: MemoryPeer): boolean[] {
  return peer.scans.splice(0).map(({ asDigest }) => asDigest);
}

test('replicas that agree send a digest, and are asked again only if one differs', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  const [n1, n2] = cluster.peers as [MemoryPeer, MemoryPeer, MemoryPeer];
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  expect([digestsAsked(n1), digestsAsked(n2)]).toEqual([[false], [true]]);
  expect(names(await cluster.scanAll({ keysOnly: true, reverse: true }))).toEqual(
    KEYS.toReversed(),
  );
  expect([digestsAsked(n1), digestsAsked(n2)]).toEqual([[false], [true]]);
  // Make n3 the slower peer, so that keys are read again from n2, which repairs n2.
  cluster.coordinator.recordPing('n3', /* roundTripMs */ 5);
  for (const differ of [
    () => hold(cluster, 'key-07', [1, 2]),
    () => n2.records.delete('key-39'),
    () => n1.corrupt.add('key-00'),
  ]) {
    differ();
    expect(names(await cluster.scanAll())).toEqual(KEYS);
    expect([digestsAsked(n1), digestsAsked(n2)]).toEqual([[false], [true, false]]);
  }
  // All differences have been repaired, except for the key that n1 cannot read.
  n1.corrupt.clear();
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  expect([digestsAsked(n1), digestsAsked(n2)]).toEqual([[false], [true]]);
});

test.each([
  ['not hedged if the second node takes about as long', { secondNodeMs: 33, hedges: 0 }],
  ['hedged to a third node if the second node hangs', { secondNodeMs: 5_000, hedges: 1 }],
])('a page that takes 30 ms on the local node is %s', async (_, { secondNodeMs, hedges }) => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  for (const [at, peer] of cluster.peers.entries())
    peer.delayMs = () => (at === 1 ? secondNodeMs : 30);
  expect(await cluster.scan()).toMatchObject({ kind: 'page' });
  expect([cluster.peers[2]?.scans.length, cluster.coordinator.counters.hedges]).toEqual([
    hedges,
    hedges,
  ]);
});

test.each([1, 2])(
  'a count returns the newest key, the last key and the number of the others (n2 and n3 at version %i)',
  async (second) => {
    const cluster = createCluster(3, 3);
    for (const key of KEYS) hold(cluster, key, [1, second, second]);
    hold(cluster, 'key-07', [4, 4, 4]);
    hold(cluster, 'key-39', [TOMBSTONE_VERSION, TOMBSTONE_VERSION, TOMBSTONE_VERSION]);
    const page = (await cluster.scan({ keysOnly: true, countOnly: true })) as NodePage;
    // Of the 39 live keys, two are returned.
    expect([names(page.entries), page.omitted]).toEqual([['key-07', 'key-38'], 37]);
  },
);

test('a scan stays within its range, in both directions', async () => {
  const cluster = createCluster(5, 3);
  for (const key of KEYS) {
    for (const peer of cluster.peers) peer.hold(recordAt(key, 'v', 1), key);
  }
  const range = { gte: bytes('key-05'), lt: bytes('key-09'), limit: 2 };
  const expected = ['key-05', 'key-06', 'key-07', 'key-08'];
  expect(names(await cluster.scanAll(range))).toEqual(expected);
  expect(names(await cluster.scanAll({ ...range, reverse: true }))).toEqual(expected.toReversed());
  expect(names(await cluster.scanAll({ gte: bytes('x'), lt: bytes('a') }))).toEqual([]);
  expect(names(await cluster.scanAll({ level: 'LOCAL_ONE', zone: 'a' }))).toEqual(KEYS);
});

test('records that have expired by the clock of the coordinator are left out, also when only keys are asked for', async () => {
  const cluster = createCluster(3, 3);
  for (const [key, expiresAtMs] of [
    ['dead', START_MS + 10],
    ['living', START_MS + 10_000],
  ] as const) {
    for (const peer of cluster.peers) peer.hold(recordAt(key, 'v', 1, { expiresAtMs }), key);
  }
  expect(names(await cluster.scanAll())).toEqual(['dead', 'living']);
  await cluster.time.advance(10);
  expect(names(await cluster.scanAll())).toEqual(['living']);
  const extendedHeaders = await cluster.scanAll({ keysOnly: true });
  expect(names(extendedHeaders)).toEqual(['living']);
  expect(extendedHeaders.map(({ record }) => expiryOf(record))).toEqual([START_MS + 10_000]);
});

test('expiry is judged by headers, without reading any key again', async () => {
  const cluster = createCluster(3, 3);
  const expiresAtMs = START_MS + 10;
  for (const peer of cluster.peers) peer.hold(recordAt('dead', 'v', 1, { expiresAtMs }), 'dead');
  await cluster.time.advance(10);
  let reads = 0;
  for (const peer of cluster.peers) {
    const read = peer.read.bind(peer);
    peer.read = (...args) => {
      reads++;
      read(...args);
    };
  }
  expect(names(await cluster.scanAll())).toEqual([]);
  expect(names(await cluster.scanAll({ keysOnly: true }))).toEqual([]);
  expect(reads).toBe(0);
});

test('repair during a scan copies records unchanged, and the page leaves out expired ones', async () => {
  const cluster = createCluster(3, 3);
  const dead = recordAt('dead', 'v', 1, { expiresAtMs: START_MS + 10 });
  const [n1] = cluster.peers as [MemoryPeer];
  n1.hold(dead, 'dead');
  n1.hold(recordAt('living', 'v', 1, { expiresAtMs: START_MS + 10_000 }), 'living');
  await cluster.time.advance(10);
  expect(names(await cluster.scanAll({ level: 'ALL' }))).toEqual(['living']);
  for (const { records } of cluster.peers) expect(records.get('dead')).toEqual(dead);
});

test('a page is limited in bytes, but a single larger record is still returned', async () => {
  const cluster = createCluster(1, 1);
  // A page holds 1 MiB: one of these values, but not two.
  const large = 'x'.repeat(600_000);
  for (const key of ['a', 'b', 'c']) cluster.peers[0]?.hold(recordAt(key, large, 1), key);
  cluster.peers[0]?.hold(recordAt('d', large.repeat(2), 1), 'd');
  const page = await cluster.scan();
  expect(page).toMatchObject({ kind: 'page' });
  if (page.kind === 'page') expect(names(page.entries)).toEqual(['a']);
  expect(names(await cluster.scanAll())).toEqual(['a', 'b', 'c', 'd']);
});

test('a scan is retried once without a node that failed', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  const [, n2, n3] = cluster.peers as [MemoryPeer, MemoryPeer, MemoryPeer];
  n2.fate = () => 'is lost before';
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  expect(n3.scans).toHaveLength(1);
  n3.fate = () => 'is lost before';
  expect(await cluster.scan()).toMatchObject({
    kind: 'failure',
    code: 'NO_QUORUM',
    outcome: 'none',
  });
  n2.connected = false;
  n3.connected = false;
  expect(await cluster.scan()).toMatchObject({ code: 'NO_QUORUM' });
  expect(names(await cluster.scanAll({ level: 'ONE' }))).toEqual(KEYS);
});

test('a scan uses another replica if one refuses it as overloaded', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  const [n1, n2, n3] = cluster.peers as [MemoryPeer, MemoryPeer, MemoryPeer];
  n2.fate = () => 'refuses';
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  expect([n1, n2, n3].map(({ scans }) => scans.length)).toEqual([1, 1, 1]);
  n2.fate = () => 'works';
  n3.fate = () => 'refuses';
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  expect(n2.scans).toHaveLength(2);
});

test('a scan fails with OVERLOADED if too many replicas shed load', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  const [n1, n2, n3] = cluster.peers as [MemoryPeer, MemoryPeer, MemoryPeer];
  n2.fate = () => 'refuses';
  n3.fate = () => 'refuses';
  const overloaded = { kind: 'failure', code: 'OVERLOADED', outcome: 'none' };
  expect(await cluster.scan()).toMatchObject(overloaded);
  const asked = [n1, n2, n3].map(({ scans }) => scans.length);
  expect(asked).toEqual([1, 1, 1]);
  expect(names(await cluster.scanAll({ level: 'ONE' }))).toEqual(KEYS);
  n2.fate = () => 'works';
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  n2.connected = false;
  n3.connected = false;
  expect(await cluster.scan()).toMatchObject({ code: 'NO_QUORUM' });
});

test('a key that one replica cannot read is read from the others, and is named in the error if they are too few', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  const [n1, n2] = cluster.peers as [MemoryPeer, MemoryPeer, MemoryPeer];
  n1.corrupt.add('key-07');
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  n2.corrupt.add('key-07');
  const failed = await cluster.scan();
  expect(failed).toMatchObject({ kind: 'failure', code: 'RECORD_CORRUPT' });
  if (failed.kind === 'failure') expect(failed.message).toContain('"key-07"');
});

test('a token is refused if it is made up, or belongs to another range or direction', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  const page = await cluster.scan({ limit: 3 });
  if (page.kind === 'failure') throw new Error(page.message);
  const { token } = page;
  expect(await cluster.scan({ token })).toMatchObject({ kind: 'page' });
  for (const input of [
    { token, reverse: true },
    { token, gte: bytes('key-01') },
    { token, lt: bytes('key-30') },
    { token: bytes('made up') },
    { token: token.subarray(1) },
  ]) {
    const refused = await cluster.scan(input);
    expect(refused).toMatchObject({ code: 'INVALID_ARGUMENT', outcome: 'none' });
    if (refused.kind === 'failure') expect(refused.message).toMatch(/^token: /);
  }
});

test('a well-formed token cannot lead a scan out of its range', async () => {
  const cluster = createCluster(3, 3);
  for (const key of ['a/secret', 'b/1', 'c/secret']) hold(cluster, key, [1, 1, 1]);
  for (const [reverse, key] of [
    [false, 'a'],
    [true, 'd'],
  ] as const) {
    const range = { gte: bytes('b/'), lt: bytes('b0'), reverse };
    // The token tells the scan to continue at `key`, which is before the start of its range.
    const token = encodeScanToken({ clusterId: 'test', ...range }, bytes(key));
    expect(await cluster.scan({ ...range, token })).toMatchObject({ code: 'INVALID_ARGUMENT' });
  }
});

test('invalid scans are refused with the name of the field', async () => {
  const cluster = createCluster(2, 2);
  for (const [input, message] of [
    [{ limit: 0 }, /^limit: 0, must be 1 to 10000/],
    [{ limit: 10_001 }, /^limit/],
    [{ gte: new Uint8Array(5_000) }, /^gte: 5000 bytes, the limit is 4097/],
    [{ level: 'THREE' }, /^consistency: THREE asks for 3 replicas, but a key has only 2/],
    [{ level: 'LOCAL_ONE' }, /^zone: is required/],
    [{ level: 'LOCAL_ONE', zone: 'z' }, /^zone: partition 0 has no replica in zone "z"/],
  ] as const) {
    const refused = await cluster.scan(input);
    expect(refused).toMatchObject({ code: 'INVALID_ARGUMENT' });
    if (refused.kind === 'failure') expect(refused.message).toMatch(message);
  }
  expect(await cluster.scan({ level: 'LINEARIZABLE' })).toMatchObject({ code: 'NOT_SUPPORTED' });
});

test('a scan ends at its deadline, and when its caller cancels', async () => {
  const cluster = createCluster(3, 3);
  for (const peer of cluster.peers) peer.delayMs = () => 5_000;
  expect(await cluster.scan()).toMatchObject({ code: 'TIMED_OUT', outcome: 'none' });
  const caller = new AbortController();
  const page = cluster.scan({}, caller.signal);
  caller.abort();
  expect(await page).toMatchObject({ code: 'CANCELLED', outcome: 'none' });
  expect(await cluster.scan({}, caller.signal)).toMatchObject({ code: 'CANCELLED' });
  expect(cluster.coordinator.counters.inFlight).toBe(0);
});

test('a scan completes without a silent node, and later scans do not ask that node', async () => {
  const cluster = createCluster(3, 3);
  for (const key of KEYS) hold(cluster, key, [1, 1, 1]);
  await cluster.scan();
  const hangs = cluster.peers.find(({ nodeId, scans }) => nodeId !== 'n1' && scans.length > 0);
  if (hangs === undefined) throw new Error('no other node was asked');
  hangs.delayMs = () => 60_000;
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  // A node counts as silent after 20 ms (MIN_SILENCE_MS).
  await cluster.time.advance(20);
  const asked = hangs.scans.length;
  expect(names(await cluster.scanAll())).toEqual(KEYS);
  expect(hangs.scans).toHaveLength(asked);
});

test('in a larger cluster each node scans its share, and every key is returned once', async () => {
  const cluster = createCluster(9, 3);
  for (const key of KEYS) {
    for (const peer of cluster.peers) peer.hold(recordAt(key, 'v', 1), key);
  }
  const entries = await cluster.scanAll({ limit: 7 });
  expect(names(entries)).toEqual(KEYS);
  const asked = cluster.peers.filter(({ scans }) => scans.length > 0);
  expect(asked.length).toBeLessThan(9);
});
