// Rebuilding the first of three real replicas, which has lost its data, from the other two.
// Versions and ballots are given in milliseconds from the start.
//
// A rebuild copies its source's records in bulk, and then compares hash trees to find later writes.
// `three.hold` stores records on one replica only, and `three.far` reaches one over a network. A
// record's `source` says how it arrives: as a new `write`, a Paxos `accept`, or a `copy` from a
// replica.

import { describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { emptyPartitionSet, type PartitionSet } from '../../../src/core/cluster/partition-set.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { LEASE_MS } from '../../../src/core/paxos/ballot-lease.js';
import { encodeVersion } from '../../../src/core/records/version.js';
import { isReplicaFailure, type Peer } from '../../../src/io/messages/peer.js';
import { sleep } from '../../../src/io/ports/timers.js';
import { Rebuild } from '../../../src/maintenance/bootstrap/rebuild.js';
import { Pacer } from '../../../src/maintenance/pace.js';
import { segmentEntryKey } from '../../../src/replica/store/layout.js';
import { createFaultyDisk } from '../replica/faulty-disk.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  IDENTITY,
  openTestReplica,
  prepareOne,
  proposalOf,
  readOne,
  recordOf,
  START_WALL_MS,
  type TestReplica,
} from '../replica/fixtures.js';
import { wrapPeer } from '../../sim/defects/wrap.js';
import { ALL_PARTITIONS, put, ThreeReplicas } from './three-replicas.js';

const KEY = 'k';
/** On a busy node, a throttled rebuild pauses this many times as long as it works. */
const PAUSE_RATIO = 6;
const PARTITION = partitionOf(hashKey(bytes(KEY), false));

/**
 * Returns a rebuild of the first replica. With a pacer, it is a throttled one, as in a membership
 * change.
 */
function rebuildOf(
  three: ThreeReplicas,
  pace?: Pacer,
  skipBulkCopy: PartitionSet = ALL_PARTITIONS,
): Rebuild {
  const self = three.of(0);
  const { horizons, sweeper, promiseTransfer: promises } = self;
  const { clock, timers } = three.time;
  const ports = {
    keyGroups: false,
    self,
    horizons,
    promises,
    sweeper,
    clock,
    timers,
    placementVersion: () => 1,
  };
  const part = { partitions: ALL_PARTITIONS, skipBulkCopy, pace };
  return new Rebuild(pace ? { ...ports, part } : ports, new AbortController().signal);
}

/** Rebuilds the first replica from these sources. */
async function rebuild(three: ThreeReplicas, sources: readonly Peer[]): Promise<void> {
  const rebuilt = rebuildOf(three);
  for (const source of sources) {
    expect(await three.finish(rebuilt.copyFrom(source, ALL_PARTITIONS))).toBeUndefined();
  }
  expect(await three.finish(rebuilt.finish())).toBeUndefined();
}

function nodesOf(three: ThreeReplicas): [TestReplica, TestReplica, TestReplica] {
  const [a, b, c] = [0, 1, 2].map((node) => ({ time: three.time, replica: three.of(node) }));
  return [a, b, c] as [TestReplica, TestReplica, TestReplica];
}

const ballotAt = (atMs: number): Uint8Array =>
  encodeVersion({ wallMs: START_WALL_MS + atMs, logical: 0, writerHi: 0, writerLo: 1 });

describe('a rebuild', () => {
  test('that resumes with a comparison pauses while requests are served', async () => {
    const tookMs: number[] = [];
    for (const isBusy of [false, true]) {
      const three = await ThreeReplicas.open();
      await three.hold(1, [put(KEY, 0)]);
      const { clock, timers } = three.time;
      const far = three.far(1);
      const slow = wrapPeer(far, {
        callRpc: (...call) =>
          sleep(timers, call[0] === 'keys' ? 20 : 0).then(() => far.callRpc(...call)),
      });
      const beganMs = clock.monotonicMs();
      const resumed = rebuildOf(three, new Pacer(clock, timers, () => isBusy, PAUSE_RATIO));
      expect(await three.finish(resumed.copyFrom(slow, ALL_PARTITIONS))).toBeUndefined();
      tookMs.push(clock.monotonicMs() - beganMs);
    }
    const [idleMs = 0, busyMs] = tookMs;
    expect(busyMs).toBeGreaterThan(2 * idleMs);
  });

  test('stops pausing once its comparison has taken longer than its bulk copy', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(
      1,
      Array.from({ length: 50 }, (_, at) => put(`key ${at}`, 0)),
    );
    const { clock, timers } = three.time;
    const far = three.far(1);
    let shortestTimeoutMs = Infinity;
    const written = wrapPeer(far, {
      // The page was read before all these writes.
      scan: () => sleep(timers, 20).then(() => ({ kind: 'page', entries: [], corrupt: [] })),
      // The end of throttling must not cut a request short, because its failure would end the whole
      // pass.
      async callRpc(kind, request, deadlineMs) {
        shortestTimeoutMs = Math.min(shortestTimeoutMs, deadlineMs - clock.monotonicMs());
        await sleep(timers, 20);
        return far.callRpc(kind, request, deadlineMs);
      },
    });
    const beganMs = clock.monotonicMs();
    const copy = rebuildOf(
      three,
      new Pacer(clock, timers, () => true, PAUSE_RATIO),
      emptyPartitionSet(),
    );
    expect(await three.finish(copy.copyFrom(written, ALL_PARTITIONS))).toBeUndefined();
    expect(three.of(0).trees.totals().records).toBe(50);
    expect(clock.monotonicMs() - beganMs).toBeLessThan(1_000);
    expect(shortestTimeoutMs).toBeGreaterThan(1_000);
  });

  test('adopts the horizon of its source, in case the source drops a tombstone in the meantime', async () => {
    const three = await ThreeReplicas.open();
    await three.hold(1, [{ ...put(KEY, 500), tombstone: true }]);
    await three.time.advance(10 * 60_000);
    const wallMs = START_WALL_MS + 1_000;
    const horizon = encodeVersion({ wallMs, logical: 0, writerHi: 0, writerLo: 1 });
    const source = three.of(1);
    const request = { partition: PARTITION, horizon, placementVersion: 1 };
    const promise = await three.finish(source.callRpc('promise-horizon', request, Infinity));
    if (isReplicaFailure(promise)) throw new Error(promise.message);

    const self = three.of(0);
    const far = three.far(1);
    let isCommitted = false;
    const committing = wrapPeer(far, {
      // The replica sealed the horizon before it lost its data, so the vote continues without it.
      async scan(scan, deadlineMs) {
        if (!isCommitted) {
          isCommitted = true;
          await source.callRpc(
            'seal-horizon',
            { ...request, changeCount: promise.changeCount },
            Infinity,
          );
          await source.callRpc('commit-horizon', { ...request, promised: horizon }, Infinity);
        }
        return source.scan(scan, deadlineMs);
      },
    });
    await rebuild(three, [committing]);
    expect(isCommitted).toBe(true);

    // A copy of the deleted record, sent before the delete.
    const old = applyCall(bytes(KEY), recordOf(bytes(KEY), 0), { source: 'copy' });
    self.apply(old, 0);
    await three.time.until(() => old.answers.length > 0, 1_000);
    expect(old.answers[0]?.kind).toBe('refused');
    expect(await three.contents(0)).toEqual(new Map());
  });

  test('deletes a record below the horizon, even if its index entry was lost', async () => {
    const disk = createFaultyDisk();
    const three = await ThreeReplicas.open(disk);
    await three.hold(0, [put(KEY)]);
    await disk.store
      .batch()
      .del(segmentEntryKey(hashKey(bytes(KEY), false), bytes(KEY)))
      .commit({ sync: true });
    await three.time.advance(10 * 60_000);
    const source = three.of(1);
    const wallMs = START_WALL_MS + 1_000;
    const horizon = encodeVersion({ wallMs, logical: 0, writerHi: 0, writerLo: 1 });
    const request = { partition: PARTITION, horizon, placementVersion: 1 };
    const promise = await three.finish(source.callRpc('promise-horizon', request, Infinity));
    if (isReplicaFailure(promise)) throw new Error(promise.message);
    await three.finish(
      source.callRpc('seal-horizon', { ...request, changeCount: promise.changeCount }, Infinity),
    );
    await three.finish(
      source.callRpc('commit-horizon', { ...request, promised: horizon }, Infinity),
    );

    await rebuild(three, [three.far(1)]);
    expect(await three.contents(0)).toEqual(new Map());
  });

  test("refuses reads and writes of a copied record that is below a source's promise, until a round settles it", async () => {
    const disk = createMemoryStoreOpener();
    const three = await ThreeReplicas.open(disk);
    const [emptied, promiser, holder] = nodesOf(three);
    // `promiser` and `emptied`, the replica that lost its data, had promised this ballot. Neither
    // had the lower record of `holder`.
    const ballot = ballotAt(20);
    const low = recordOf(bytes(KEY), 10);
    await applyOne(holder, bytes(KEY), low, { source: 'accept' });
    expect(await prepareOne(promiser, bytes(KEY), ballot)).toEqual({ kind: 'promised' });

    await rebuild(three, [promiser.replica, holder.replica]);
    expect([...(await three.contents(0)).keys()]).toEqual([KEY]);

    const expectRefusals = async (node: TestReplica): Promise<void> => {
      const refusal = { kind: 'refused', promised: ballot };
      for (const part of ['header', 'record'] as const) {
        expect(await readOne(node, bytes(KEY), part)).toMatchObject(refusal);
      }
      for (const source of ['write', 'accept', 'copy'] as const) {
        expect(await applyOne(node, bytes(KEY), low, { source })).toMatchObject(refusal);
      }
    };
    await expectRefusals(emptied);
    await closeReplica(emptied);
    const restarted = await openTestReplica(disk, { identity: IDENTITY }, three.time);
    await expectRefusals(restarted);

    // The round continues, and its record is chosen without the copy.
    const high = recordOf(bytes(KEY), 20);
    for (const node of [promiser, holder, restarted]) {
      const applied = await applyOne(node, bytes(KEY), high, { source: 'accept' });
      expect(applied).toEqual({ kind: 'applied' });
    }
    expect(await readOne(restarted, bytes(KEY))).toMatchObject({ kind: 'found' });
    // `kept` means that the replica keeps its newer record. It no longer refuses the write.
    expect(await applyOne(restarted, bytes(KEY), low)).toMatchObject({ kind: 'kept' });
    await closeReplica(restarted);
    const again = await openTestReplica(disk, { identity: IDENTITY }, three.time);
    expect(await readOne(again, bytes(KEY))).toMatchObject({ kind: 'found' });
  });

  test.each(['before', 'after'])(
    'puts a copied record in doubt if a ballot lease would refuse it, with the lease copied %s the record',
    async (when) => {
      const three = await ThreeReplicas.open();
      const [emptied, leaseKeeper, holder] = nodesOf(three);
      // The writer's last record, which `leaseKeeper` and `emptied` had accepted. Its ballot lease
      // spares the writer's next ballots their prepare.
      const leased = proposalOf(bytes(KEY), 1, /* leased */ true);
      const low = recordOf(bytes(KEY), 10);
      await applyOne(leaseKeeper, bytes(KEY), leased, { source: 'accept' });
      await applyOne(holder, bytes(KEY), low);

      const sources = [leaseKeeper.replica, holder.replica];
      await rebuild(three, when === 'before' ? sources : sources.reverse());
      const refusal = { kind: 'refused', promised: expect.any(Uint8Array) as Uint8Array };
      expect(await readOne(emptied, bytes(KEY))).toMatchObject(refusal);
      expect(await applyOne(emptied, bytes(KEY), low)).toMatchObject(refusal);
      expect(await prepareOne(emptied, bytes(KEY), ballotAt(LEASE_MS - 1))).toMatchObject(refusal);

      // The other two choose the next ballot of the lease, and any higher ballot will find it.
      const next = proposalOf(bytes(KEY), 20);
      for (const node of [leaseKeeper, holder]) {
        const applied = await applyOne(node, bytes(KEY), next, { source: 'accept' });
        expect(applied).toEqual({ kind: 'applied' });
      }
      const after = proposalOf(bytes(KEY), LEASE_MS);
      expect(await applyOne(emptied, bytes(KEY), after, { source: 'accept' })).toEqual({
        kind: 'applied',
      });
      expect(await readOne(emptied, bytes(KEY))).toMatchObject({ kind: 'found' });
    },
  );

  test('copies the records that are in doubt on a source, and keeps them in doubt', async () => {
    const three = await ThreeReplicas.open();
    const [emptied, doubting, other] = nodesOf(three);
    // If the folder is not empty, only differences are copied.
    await three.hold(0, [put('other')]);
    const held = { key: bytes(KEY), ballot: ballotAt(20) };
    await applyOne(doubting, held.key, recordOf(held.key, 10));
    // Adopting a promise above its record puts that record in doubt.
    await three.finish(doubting.replica.promiseTransfer.adopt([held]));
    await rebuild(three, [other.replica, doubting.replica]);
    expect([...(await three.contents(0)).keys()]).toContain(KEY);
    const refusal = { kind: 'refused', promised: held.ballot };
    expect(await readOne(emptied, held.key)).toMatchObject(refusal);
    for (const node of [emptied, doubting]) {
      const record = Uint8Array.from(recordOf(held.key, 10));
      expect(await prepareOne(node, held.key, ballotAt(30))).toEqual({ kind: 'promised', record });
    }
  });

  test('from the only other replica puts no record in doubt, and keeps the promises', async () => {
    const three = await ThreeReplicas.open();
    const [emptied, source] = nodesOf(three);
    const record = recordOf(bytes(KEY), 10);
    await applyOne(source, bytes(KEY), record);
    const ballot = ballotAt(20);
    expect(await prepareOne(source, bytes(KEY), ballot)).toMatchObject({ kind: 'promised' });
    await rebuild(three, [source.replica]);
    expect(await readOne(emptied, bytes(KEY))).toMatchObject({ kind: 'found' });
    expect(await applyOne(emptied, bytes(KEY), recordOf(bytes(KEY), 15))).toMatchObject({
      kind: 'refused',
      promised: ballot,
    });
  });
});
