// LINEARIZABLE and plain requests on one key, with three real replicas. The first argument of a
// cluster method is the coordinator, 0 to 2. `put` and `get` are LINEARIZABLE, and `plain` writes
// at QUORUM. A node in `cluster.cut` is cut off from the others.
//
// The nodes 0 to 2 have the ids n1 to n3. `cluster.id()` returns a new version, which also serves
// as a request id. `cluster.promise` makes one replica promise a ballot, as if a round had been
// abandoned, and `cluster.settle` runs a round that changes no value.
//
// The third argument of `put` is its condition, or NO_BYTES for none. Its result is `applied`,
// `lost` (the condition did not match), or `never` (its outcome was asked for before it arrived). A
// response without a `code` is a success. The `outcome` of a failure is `none` if the request
// certainly had no effect, and otherwise `unknown`.

import { describe, expect, test } from 'vitest';
import { encodeExpectation } from '../../../src/core/paxos/expectation.js';
import { maxVersionAt } from '../../../src/core/clocks/hlc.js';
import { LEASE_MS } from '../../../src/core/paxos/ballot-lease.js';
import { DEFAULT_MAX_DRIFT_MS } from '../../../src/core/limits.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { RESULT_CODES, encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { decodeRecord, encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, readVersion, type Version } from '../../../src/core/records/version.js';
import type { NodeResponse } from '../../../src/io/messages/link.js';
import type { LocalReplica } from '../../../src/replica/local-replica.js';
import { applyCall, applyOne } from '../replica/fixtures.js';
import { type VirtualClock } from '../../support/virtual-time.js';
import { bytes, getOf, NO_BYTES, operationOf, putOf } from './fixture.js';
import { Cluster, KEY, linear, NODES, recordFor, valueOf } from './rounds-cluster.js';

const expectValue = (value: string): Uint8Array =>
  encodeExpectation({ kind: 'value', value: bytes(value) });
const ABSENT = encodeExpectation({ kind: 'absent' });

describe('LINEARIZABLE requests', () => {
  test('work through any node', async () => {
    const cluster = await Cluster.start();
    expect(await cluster.get(0)).toBeUndefined();
    expect((await cluster.put(0, 'a', ABSENT)).result).toBe(RESULT_CODES.applied);
    const lost = await cluster.put(1, 'b', ABSENT);
    expect(lost.result).toBe(RESULT_CODES.lost);
    expect(valueOf(lost.record)).toBe('a');
    expect((await cluster.put(2, 'b', expectValue('a'))).result).toBe(RESULT_CODES.applied);
    for (const node of [0, 1, 2]) expect(await cluster.get(node)).toBe('b');
  });

  test('compare an expected version with the last change, not with the last ballot', async () => {
    const cluster = await Cluster.start();
    const { version } = await cluster.put(0, 'a');
    // This put loses. It gives the record a new ballot, but does not change the value.
    await cluster.put(1, 'x', ABSENT);
    const expectFirst = encodeExpectation({
      kind: 'version',
      version: readVersion(version as Uint8Array, 0),
    });
    expect((await cluster.put(2, 'b', expectFirst)).result).toBe(RESULT_CODES.applied);
    expect((await cluster.put(2, 'c', expectFirst)).result).toBe(RESULT_CODES.lost);
  });

  test('read in one round trip if a majority holds the same record', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'a');
    cluster.prepares = 0;
    cluster.reads = 0;
    expect(await cluster.get(1)).toBe('a');
    expect([cluster.prepares, cluster.reads]).toEqual([0, 2]);
  });

  test('report the highest lock age that any replica knows', async () => {
    const cluster = await Cluster.start();
    // A lock age says how long a replica has had the last change of a value that looks like a lock.
    const ask = (node: number) =>
      cluster.run(node, getOf('k', { level: 'LINEARIZABLE', lockAge: true, deadlineMs: Infinity }));
    expect((await ask(0)).record).toBeUndefined();
    // n3 misses the record at first, so its lock age is lower than that of the others.
    cluster.cut.add('n3');
    await cluster.put(0, '{"holder":"a"}');
    await cluster.time.advance(1_000);
    cluster.cut.clear();
    const lost = await cluster.put(1, '{"holder":"b"}', ABSENT);
    expect(lost).toMatchObject({
      result: RESULT_CODES.lost,
      lockAgeMs: expect.any(Number) as number,
    });
    // The ages allow 10 ms for the write to reach the disk.
    expect(lost.lockAgeMs).toBeGreaterThanOrEqual(990);
    expect(lost.lockAgeMs).toBeLessThanOrEqual(cluster.time.clock.monotonicMs());
    await cluster.time.advance(1_000);
    expect((await ask(2)).lockAgeMs).toBeGreaterThanOrEqual(1_990);
    await cluster.put(0, '{"holder":"a"}');
    expect((await ask(2)).lockAgeMs ?? 0).toBeLessThan(20);
    await cluster.put(0, 'no lock');
    await cluster.time.advance(1_000);
    expect((await ask(2)).lockAgeMs).toBeUndefined();
  });

  test('take effect once, whichever node a retry reaches', async () => {
    const cluster = await Cluster.start();
    const id = cluster.id();
    const first = await cluster.put(0, 'a', ABSENT, id);
    const second = await cluster.put(1, 'a', ABSENT, id);
    expect([second.result, second.version]).toEqual([first.result, first.version]);
    await cluster.put(2, 'b', expectValue('a'));
    expect((await cluster.put(1, 'a', ABSENT, id)).result).toBe(RESULT_CODES.applied);
    expect(await cluster.get(0)).toBe('b');
  });

  test('report the outcome of another request, which can no longer take effect afterwards', async () => {
    const cluster = await Cluster.start();
    const [done, unsent] = [cluster.id(), cluster.id()];
    await cluster.put(0, 'a', NO_BYTES, done);
    expect((await cluster.outcome(1, done)).result).toBe(RESULT_CODES.applied);
    expect((await cluster.outcome(1, unsent)).result).toBe(RESULT_CODES.never);
    expect((await cluster.put(2, 'late', NO_BYTES, unsent)).result).toBe(RESULT_CODES.never);
    expect(await cluster.get(0)).toBe('a');
  });

  test('never take effect after their outcome was reported as forgotten', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'a');
    const unsent = cluster.id();
    await cluster.time.advance(10);
    // Only n3 gets this plain write, which raises the key's floor there above the id `unsent`.
    cluster.cut.add('n1').add('n2');
    await cluster.run(2, putOf('k', recordFor('plain', cluster.id()), { level: 'ONE' }));
    cluster.cut.delete('n1');
    expect((await cluster.outcome(2, unsent)).code).toBe('REFUSED');
    cluster.cut.clear();
    cluster.cut.add('n3');
    expect((await cluster.put(0, 'late', NO_BYTES, unsent)).code).toBe('REFUSED');
  });

  test('are never answered with a record below minVersion, not even by a round', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'a');
    const seen = { ...cluster.id(), wallMs: cluster.time.clock.wallMs() + 400 };
    cluster.cut.add('n1').add('n2');
    await cluster.run(2, putOf('k', recordFor('seen', seen), { level: 'ONE' }));
    cluster.cut.clear();
    const get = getOf('k', { level: 'LINEARIZABLE', minVersion: encodeVersion(seen) });
    expect((await cluster.run(0, get)).code).toBe('STALE');
  });

  test('find a record that only one replica of the majority has, and fail without a majority', async () => {
    const cluster = await Cluster.start();
    cluster.cut.add('n3');
    await cluster.put(0, 'a');
    cluster.cut.delete('n3');
    cluster.cut.add('n1');
    expect(await cluster.get(2)).toBe('a');
    cluster.cut.add('n2');
    const failed = await cluster.put(2, 'b');
    expect([failed.code, failed.outcome]).toEqual(['NO_QUORUM', 'none']);
  });

  test('use a ballot above a tombstone GC horizon that was promised during the round', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'before');
    const partition = partitionOf(hashKey(KEY, /* keyGroups */ false));
    cluster.beforeApply = () => {
      const wallMs = cluster.time.clock.wallMs();
      const horizon = encodeVersion({ wallMs, logical: 0xffff, writerHi: 0, writerLo: 0 });
      for (const { horizons } of cluster.replicas) void horizons.promise({ partition, horizon });
    };
    const { code, outcome } = await cluster.put(1, 'after');
    expect({ code, outcome }).toEqual({ code: undefined, outcome: 'none' });
    // Each replica has promised the horizon, which is a version of 16 bytes.
    expect(cluster.replicas.map(({ horizons }) => horizons.of(partition).promised.length)).toEqual([
      16, 16, 16,
    ]);
    expect(await cluster.get(2)).toBe('after');
  });

  test('ignore answers that arrive after the deadline', async () => {
    const cluster = await Cluster.start();
    // The deadline passes just before the second accept, which would complete the majority.
    let heard = 0;
    cluster.beforeApplied = () => {
      heard += 1;
      if (heard === 2) (cluster.clocks[1] as VirtualClock).monotonicMs = () => Infinity;
    };
    const { code, outcome } = await cluster.put(1, 'late');
    expect({ code, outcome }).toEqual({ code: 'TIMED_OUT', outcome: 'unknown' });
  });

  test('all take effect, one after the other, when many arrive at once for one key', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, '0');
    const increments = Array.from({ length: 12 }, async (_, i) => {
      for (;;) {
        const seen = (await cluster.get(i % 3)) as string;
        const answer = await cluster.put((i + 1) % 3, `${Number(seen) + 1}`, expectValue(seen));
        if (answer.result === RESULT_CODES.applied) return;
      }
    });
    await Promise.all(increments);
    expect(await cluster.get(0)).toBe('12');
  });

  test('that share a round each get their own version, and see the value that the previous one left', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'start');
    await cluster.time.advance(100);
    // The first round has begun when the others arrive. They wait together for the second.
    let others: ReturnType<typeof linear>[] = [];
    cluster.beforeApply = () => {
      (cluster.clocks[0] as VirtualClock).skewMs = 50;
      others = [
        linear('a', NO_BYTES, cluster.id()),
        linear('lost', expectValue('b'), cluster.id()),
        linear('b', NO_BYTES, cluster.id()),
        linear('c', expectValue('b'), cluster.id()),
      ];
      // Four calls of `put` would each advance the virtual time, and the disks would seem to hang.
      for (const operation of others) cluster.begin(0, operation);
    };
    cluster.accepts = 0;
    await cluster.put(0, 'first');
    await cluster.time.until(() => others.every(({ answers }) => answers.length > 0), 1_000);
    const [a, lost, b, c] = others.map(({ answers }) => answers[0]) as [
      NodeResponse,
      NodeResponse,
      NodeResponse,
      NodeResponse,
    ];
    // Two rounds, each with an accept for every replica.
    expect(cluster.accepts).toBe(2 * NODES.length);
    expect([lost.result, valueOf(lost.record), lost.version]).toEqual([
      RESULT_CODES.lost,
      'a',
      a.version,
    ]);
    const [first, second, third] = [a, b, c].map(({ version }) =>
      Buffer.from(version ?? []).toString('hex'),
    ) as [string, string, string];
    expect(first < second && second < third).toBe(true);
    const version = readVersion(c.version as Uint8Array, 0);
    const next = await cluster.put(1, 'd', encodeExpectation({ kind: 'version', version }));
    expect(next.result).toBe(RESULT_CODES.applied);
  });

  test('do not transfer a record that the coordinator chose itself, but notice when another node has changed it', async () => {
    const cluster = await Cluster.start();
    // Returns the result, the number of prepares, and the number of promises that carried a record.
    const write = async (node: number, value: string, before: string) => {
      // Otherwise a ballot lease would save the prepare.
      await cluster.time.advance(LEASE_MS);
      cluster.prepares = 0;
      cluster.promisedRecords = 0;
      const { result } = await cluster.put(node, value, expectValue(before));
      return [result, cluster.prepares, cluster.promisedRecords];
    };
    await cluster.put(0, 'a');
    expect(await write(0, 'b', 'a')).toEqual([RESULT_CODES.applied, 2, 0]);
    expect(await write(1, 'c', 'b')).toEqual([RESULT_CODES.applied, 2, 2]);
    expect(await write(0, 'd', 'c')).toEqual([RESULT_CODES.applied, 2, 2]);
    expect(await write(1, 'e', 'c')).toEqual([RESULT_CODES.lost, 2, 2]);
    expect(await write(1, 'e', 'd')).toEqual([RESULT_CODES.applied, 2, 0]);
    cluster.cut.add('n1');
    expect(await write(1, 'f', 'e')).toEqual([RESULT_CODES.applied, 2, 0]);
    cluster.cut.clear();
    expect(await write(0, 'g', 'f')).toEqual([RESULT_CODES.applied, 2, 2]);
  });

  test('skip the prepare while one node keeps writing a key, until another node writes it', async () => {
    const cluster = await Cluster.start();
    for (const value of ['a', 'b', 'c']) await cluster.put(0, value);
    cluster.prepares = 0;
    expect((await cluster.put(0, 'd', expectValue('c'))).result).toBe(RESULT_CODES.applied);
    expect(cluster.prepares).toBe(0);
    expect((await cluster.put(1, 'e', expectValue('d'))).result).toBe(RESULT_CODES.applied);
    expect((await cluster.put(0, 'f', expectValue('d'))).result).toBe(RESULT_CODES.lost);
    expect((await cluster.put(0, 'g', expectValue('e'))).result).toBe(RESULT_CODES.applied);
    for (const node of [0, 1, 2]) expect(await cluster.get(node)).toBe('g');
  });
});

describe('plain requests', () => {
  test('are visible to rounds, and make rounds refuse a request with an earlier id', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'a');
    const id = cluster.id();
    await cluster.time.advance(200);
    await cluster.plain(1, 'plain');
    expect(await cluster.get(2)).toBe('plain');
    const late = await cluster.put(0, 'late', NO_BYTES, id);
    expect([late.code, late.outcome]).toEqual(['REFUSED', 'none']);
    expect((await cluster.put(1, 'b', expectValue('plain'))).result).toBe(RESULT_CODES.applied);
  });

  test('are retried as a round if a promise blocks them', async () => {
    const cluster = await Cluster.start();
    const stamp = cluster.id();
    const ahead = { ...stamp, wallMs: stamp.wallMs + 100 };
    for (const node of [0, 1, 2]) await cluster.promise(node, ahead);
    const answer = await cluster.plain(0, 'plain', stamp);
    expect(answer.code).toBeUndefined();
    expect(answer.shadowingHeader).toBeUndefined();
    const read = await cluster.run(1, getOf('k'));
    expect(valueOf(read.record)).toBe('plain');
    expect(decodeRecord(read.record as Uint8Array)?.changed).toEqual(stamp);
    expect(versionOf(read.record as Uint8Array).wallMs).toBeGreaterThanOrEqual(ahead.wallMs);
    // A retry finds its own effect.
    expect((await cluster.plain(2, 'plain', stamp)).code).toBeUndefined();
    expect(await cluster.get(2)).toBe('plain');
  });

  test('do not block rounds of the key if their version is far in the future', async () => {
    const cluster = await Cluster.start();
    const far = { ...cluster.id(), wallMs: cluster.time.clock.wallMs() + 60_000 };
    const copy = { source: 'copy' } as const;
    for (const replica of cluster.replicas) {
      await applyOne({ replica, time: cluster.time }, KEY, recordFor('far', far), copy);
    }
    // The put's id is below the record's version, so it could be a retry whose result was
    // forgotten. Such puts are refused until the clock has passed that version.
    expect((await cluster.put(0, 'a', expectValue('far'))).code).toBe('REFUSED');
    const ahead = { ...cluster.id(), wallMs: far.wallMs + 1 };
    for (const node of [0, 1]) await cluster.promise(node, ahead);
    expect(await cluster.get(1)).toBe('far');
    expect((await cluster.settle(2)).code).toBeUndefined();
    for (const { promises } of cluster.replicas) expect(promises.size).toBe(0);
    expect(await cluster.get(0)).toBe('far');
  });

  test('succeed although one replica made a promise while its clock was wrong', async () => {
    const cluster = await Cluster.start();
    await cluster.put(1, 'a');
    // 280 s is far beyond the tolerated drift.
    const [clock] = cluster.clocks as [VirtualClock];
    clock.skewMs = 280_000;
    const far = { ...cluster.id(), wallMs: clock.wallMs() };
    expect(await cluster.promise(0, far)).toMatchObject({ kind: 'promised' });
    clock.skewMs = 0;
    // The remaining majority needs that replica.
    cluster.cut.add('n3');
    expect((await cluster.put(1, 'b', expectValue('a'))).result).toBe(RESULT_CODES.applied);
    cluster.cut.clear();
    expect((await cluster.settle(2)).code).toBeUndefined();
    const [first, ...others] = await cluster.versions();
    expect(first?.wallMs).toBe(far.wallMs);
    expect(others).toEqual([first, first]);
    expect(await cluster.get(2)).toBe('b');
  });

  test('at ALL get a version above what one replica has promised', async () => {
    const cluster = await Cluster.start();
    const ahead = { ...cluster.id(), wallMs: cluster.time.clock.wallMs() + 1_000 };
    await cluster.promise(0, ahead);
    const record = recordFor('a', cluster.id());
    const written = await cluster.run(1, putOf('k', record, { level: 'ALL' }));
    expect(written.code).toBeUndefined();
    const versions = await cluster.versions();
    expect(versions.map(({ wallMs }) => wallMs)).toEqual(NODES.map(() => ahead.wallMs));
    const read = await cluster.run(2, getOf('k', { level: 'ALL' }));
    expect(valueOf(read.record)).toBe('a');
  });

  test('leave no replica out of date, even if one had promised a far higher ballot', async () => {
    const cluster = await Cluster.start();
    const [clock] = cluster.clocks as [VirtualClock];
    clock.skewMs = 280_000;
    // The other replicas refuse a ballot that is so far ahead, so only n1 promises it.
    expect((await cluster.settle(0)).code).toBe('NO_QUORUM');
    clock.skewMs = 0;
    expect((await cluster.put(1, 'a')).result).toBe(RESULT_CODES.applied);
    expect(cluster.replicas[0]?.promises.size).toBe(1);
    await cluster.time.advance(100);
    expect((await cluster.settle(0)).code).toBeUndefined();
    const [first, ...others] = await cluster.versions();
    expect(others).toEqual([first, first]);
    expect(await cluster.get(0)).toBe('a');
  });

  test('get a current version from a node whose clock was ahead and went back', async () => {
    for (const isAtLimit of [false, true]) {
      const cluster = await Cluster.start();
      const [clock] = cluster.clocks as [VirtualClock];
      const { hlc } = cluster.replicas[0] as LocalReplica;
      clock.skewMs = 280_000;
      expect((await cluster.settle(0)).code).toBe('NO_QUORUM');
      // In the second run, the node's hybrid clock is also at the highest version that it may
      // issue.
      if (isAtLimit) hlc.observe(maxVersionAt(hlc.limitMs));
      clock.skewMs = 0;
      const other = bytes('other');
      const record = encodeRecord(other, { version: cluster.id(), tombstone: false, value: other });
      const put = operationOf('put', other, record, { level: 'LINEARIZABLE' });
      const { result, version } = await cluster.run(0, put);
      expect(result).toBe(RESULT_CODES.applied);
      const aheadMs = readVersion(version as Uint8Array, 0).wallMs - clock.wallMs();
      expect(aheadMs).toBeLessThanOrEqual(DEFAULT_MAX_DRIFT_MS);
    }
  });

  test('are reported as shadowed if a round has chosen a higher version', async () => {
    const cluster = await Cluster.start();
    const stamp = cluster.id();
    const { version } = await cluster.put(0, 'a');
    await cluster.settle(2);
    const answer = await cluster.plain(1, 'plain', stamp);
    expect(answer.code).toBeUndefined();
    // The response has the version of the last change, and not the ballot of the settling round.
    expect(encodeVersion(versionOf(answer.shadowingHeader as Uint8Array))).toEqual(version);
    expect(await cluster.get(2)).toBe('a');
  });

  test('lose only to a newer change, and not to a round that only read', async () => {
    const cluster = await Cluster.start();
    await cluster.put(0, 'a');
    await cluster.time.advance(10);
    const stamp = cluster.id();
    await cluster.time.advance(10);
    expect((await cluster.settle(1)).code).toBeUndefined();
    for (const version of await cluster.versions()) {
      expect(version.wallMs).toBeGreaterThan(stamp.wallMs);
    }
    const answer = await cluster.plain(2, 'plain', stamp);
    expect([answer.code, answer.shadowingHeader]).toEqual([undefined, undefined]);
    expect(await cluster.get(0)).toBe('plain');
    // A retry finds its own effect.
    const again = await cluster.plain(1, 'plain', stamp);
    expect([again.code, again.shadowingHeader]).toEqual([undefined, undefined]);
  });

  test('at QUORUM do not return the value of an abandoned round', async () => {
    const cluster = await Cluster.start();
    const { version } = await cluster.put(0, 'a');
    const changed = readVersion(version as Uint8Array, 0);
    const [first, ...others] = cluster.replicas as [LocalReplica, ...LocalReplica[]];
    const accept = (replica: LocalReplica, value: string, changedAt?: Version): Uint8Array => {
      const ballot = { ...cluster.id(), wallMs: cluster.time.clock.wallMs() + 200 };
      const fields = { version: ballot, tombstone: false, value: bytes(value) };
      const dedupTable = encodeDedupTable(ballot);
      const record = encodeRecord(KEY, { ...fields, changed: changedAt, dedupTable });
      replica.apply(applyCall(KEY, record, { source: 'accept' }), 0);
      return record;
    };
    // A round that writes b reaches only one replica.
    accept(first, 'b');
    await cluster.time.runReady();
    // Before a read copies b, a later round chooses a again on the two others.
    cluster.beforeApply = () => {
      for (const replica of others) accept(replica, 'a', changed);
    };
    const read = await cluster.run(0, getOf('k'));
    expect(valueOf(read.record)).toBe('a');
  });

  test('are continued as a round if a replica refuses a repair', async () => {
    const cluster = await Cluster.start();
    cluster.cut.add('n2').add('n3');
    const record = recordFor('alone', cluster.id());
    await cluster.run(0, putOf('k', record, { level: 'ONE' }));
    cluster.cut.clear();
    const ahead = { ...cluster.id(), wallMs: cluster.time.clock.wallMs() + 100 };
    for (const node of [1, 2]) await cluster.promise(node, ahead);
    const read = await cluster.run(0, getOf('k'));
    expect(valueOf(read.record)).toBe('alone');
    expect(await cluster.get(2)).toBe('alone');
  });

  test.each(['QUORUM', 'LINEARIZABLE', 'ALL'] as const)(
    'at %s are read by a round if one replica is in doubt and the others are too few',
    async (level) => {
      const cluster = await Cluster.start();
      await cluster.put(0, 'a');
      const wallMs = cluster.time.clock.wallMs() + 100;
      const ballot = encodeVersion({ ...cluster.id(), wallMs });
      // A promise that is adopted as in a rebuild puts n1's record in doubt.
      void cluster.replicas[0]?.promiseTransfer.adopt([{ key: KEY, ballot }]);
      await cluster.time.runReady();
      if (level !== 'ALL') cluster.cut.add('n3');
      const read = await cluster.run(1, getOf('k', { level }));
      expect([read.message, valueOf(read.record)]).toEqual(['', 'a']);
      expect(cluster.replicas[0]?.promises.size).toBe(0);
    },
  );
});
