// An intent can outlive its transaction: in a restored folder, in a record that a rebuild has
// merged, or in a snapshot. It must then neither undo later writes nor hide its own commit.
//
// `withSimCluster(n)` simulates the nodes n1, n2, ... in virtual time. `pauseBeforeDecision` makes
// the next commit use intents, and returns a gate at which that commit waits once they are placed.
// `withoutSettling` turns off the background cleanup of abandoned transactions.
// `around(Class, 'method', instead)` replaces a method until the test ends. `instead` gets the
// original method, the arguments and the instance.

import { expect, test } from 'vitest';
import { IntentCommits } from '../../../src/coordinator/transactions/intents/intent-commits.js';
import { allPartitions } from '../../../src/core/cluster/partition-set.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { successorOf, ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';
import {
  attemptOf,
  encodeIntent,
  withMissedIntent,
} from '../../../src/core/transactions/intents/intent.js';
import type { ApplyCall } from '../../../src/io/messages/peer.js';
import type { StoreView } from '../../../src/io/ports/store.js';
import { ReplicaSnapshot } from '../../../src/replica/snapshots/replica-snapshot.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { contentsOf } from '../backup/quiet-cluster.js';
import { textOf } from '../../sim/world/sorted-entries.js';
import { NO_BYTES, withSimCluster } from '../../sim/world/sim-cluster.js';
import { around, pauseBeforeDecision, refusals, withoutSettling } from './interference.js';

const KEY = Buffer.from('a');

function at(wallMs: number, { writerLo = 0 } = {}): Version {
  return { ...ZERO_VERSION, wallMs, writerLo };
}

test('an intent in a restored folder does not bring back a key that was deleted since', () =>
  // Tombstone GC is quick, so that a deleted key soon leaves no record at all.
  withSimCluster(3, { horizonLagMs: 1_500, horizonEveryMs: 300 }, async (sim) => {
    const kv = await sim.connect();
    const [gate, refusing, n3] = [pauseBeforeDecision(), refusals(), sim.machine('n3')];
    const holders = () => sim.world.nodes.filter(({ disk }) => disk.holds(recordKey(KEY)));
    // Keep the decision after the key is gone, as happens if one of the decision's replicas is
    // down.
    withoutSettling();
    around(IntentCommits, 'deleteDecision', async () => {});
    const committing = kv.transaction().put('a', 'new').commit();
    await sim.until(() => gate.isReached && holders().length === 3);
    const folder = n3.disk.backup();
    gate.open();
    await committing;
    await kv.delete('a');
    // Wait until tombstone GC has dropped the key. Only the saved folder has the intent now.
    await sim.until(() => holders().length === 0);

    n3.crash(/* powerLoss */ false);
    n3.disk.restore(folder);
    n3.start();
    await sim.until(() => n3.node?.replica.connected === true);
    // n1 refuses calls for `a`, so the read's majority must include n3.
    refusing.all.add('n1 a');
    expect(await kv.get('a', { consistency: 'LINEARIZABLE' })).toBeUndefined();
  }));

test("a scan returns a committed transaction's value, not an older plain write that missed its intent", () =>
  withSimCluster(1, {}, async (sim) => {
    const [kv, n1] = [await sim.connect(), sim.machine('n1')];
    const gate = pauseBeforeDecision();
    withoutSettling();
    // The commit stores its decision, but never replaces the intent by the value, and times out.
    around(IntentCommits, 'finish', () => new Promise(() => {}));
    // Placing takes 10 ms, which leaves room for a plain write's version between the intent's
    // version and the commit's.
    around(
      IntentCommits,
      'placeIntent',
      async (place, given) => (await Promise.all([place(...given), sim.sleep(10)]))[0],
    );
    const committing = kv.transaction().put('a', 'new').commit({ timeoutMs: 100 });
    await sim.until(() => gate.isReached);
    gate.open();
    await expect(committing).rejects.toMatchObject({ outcome: 'unknown' });

    // Store what a rebuild would store if one source had the intent, and another a plain write.
    const placed = n1.disk.holds(recordKey(KEY)) as Uint8Array;
    const version = successorOf(versionOf(placed));
    // This value must never be returned.
    const plain = encodeRecord(KEY, { version, tombstone: false, value: Buffer.from('never') });
    n1.crash(/* powerLoss */ false);
    const folder = n1.disk.backup();
    folder.set(textOf(recordKey(KEY)), withMissedIntent(KEY, plain, [placed]) as Uint8Array);
    n1.disk.restore(folder);
    n1.start();
    await sim.until(() => n1.node?.replica.connected === true);
    // `contentsOf` scans all keys.
    expect(await contentsOf(kv)).toEqual({ a: 'new' });
  }));

test('in a snapshot, a committed intent does not hide a write whose ballot differs only in its writer id', async () => {
  // The times, in ms: the key gets `old` at 1. The transaction starts at 5, places its intent at
  // 10, and commits at 20. Two more rounds follow at 128, and the snapshot is taken at 200.
  const commitVersion = at(20);
  const intent = encodeIntent(
    {
      decisionKey: decisionKey(KEY, at(5), /* keyGroups */ false),
      attempt: attemptOf(commitVersion),
      startedWallMs: 5,
      write: { kind: 'put' as const, value: Buffer.from('transaction') },
    },
    at(10),
  );
  // Two coordinators have chosen ballots at 128 ms, where the key's ballot lease ends. The first
  // only read the key, and kept the intent. The second has a higher writer id, and wrote a later
  // value.
  const records = [
    { version: at(128, { writerLo: 100 }), changed: at(1), value: Buffer.from('old'), intent },
    { version: at(128, { writerLo: 200 }), value: Buffer.from('later') },
  ].map((fields) => encodeRecord(KEY, { ...fields, tombstone: false }));
  const emptyStore = { cursor: () => ({ next: async () => [], close: async () => {} }) };
  const served = Array.from({ length: PARTITIONS }, () => true);
  const snapshotMs = 200;
  const snapshot = new ReplicaSnapshot(
    snapshotMs,
    served,
    /* takeView */ () => emptyStore as unknown as StoreView,
    /* freeBytes */ () => Infinity,
    /* keyGroups */ false,
  );
  const calls = records.map((record): Partial<ApplyCall> => ({
    key: KEY,
    keyHash: hashKey(KEY, /* keyGroups */ false),
    record,
  }));
  // Both records reach the replica just after the snapshot's time, so the snapshot collects them.
  // It then looks up the intent's transaction, and learns that it has committed.
  snapshot.beforeBatch(calls as ApplyCall[], snapshotMs + 1);
  snapshot.stopCollecting();
  await snapshot.complete([], async () => ({ kind: 'committed', version: commitVersion }));

  // Read all keys with their full records. The limits are arbitrary, and large enough.
  const range = { gte: NO_BYTES, lt: NO_BYTES, reverse: false, limit: 9, maxBytes: 999 };
  const all = allPartitions();
  const { entries } = await snapshot.page({
    ...range,
    partitions: all,
    whole: all,
    asDigest: false,
    placementVersion: 1,
  });
  expect(entries.map(({ record }) => Buffer.from(record))).toEqual([records[1]]);
});
