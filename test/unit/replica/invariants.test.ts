// Tests the assertions that guard a replica's data, mostly by provoking the states that they
// forbid.
//
// `expectFailedAssertion(action, text)` expects that the action fails an assertion whose message
// has the text. `recordOf(key, n)` builds a record whose version has the time n.

import { expect, test } from 'vitest';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { createInitialList } from '../../../src/core/members/member-list.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { NO_HORIZONS, NO_HORIZON } from '../../../src/core/records/horizon.js';
import { encodeRecord, versionOf } from '../../../src/core/records/record.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { writeApplied } from '../../../src/replica/commit/apply.js';
import { assertMayDrop, assertMayStore } from '../../../src/replica/commit/invariants.js';
import { assertMayFollow } from '../../../src/replica/membership/invariants.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { PageFiller } from '../../../src/replica/reads/page-filler.js';
import { ReplicaSnapshot } from '../../../src/replica/snapshots/replica-snapshot.js';
import { seal, SERVING_STATE_KEY } from '../../../src/replica/store/meta.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { wrapStore } from '../../sim/defects/wrap.js';
import { takeFailedAssertions, expectFailedAssertion } from '../../support/assertions.js';
import {
  applyCall,
  applyOne,
  bytes,
  closeReplica,
  openTestReplica,
  readOne,
  recordOf,
  scanOf,
} from './fixtures.js';
import { MAX_KEY_BYTES } from '../../../src/replica/cache/fingerprint.js';

const KEY = bytes('k');

test('a record is never replaced by an older one', async () => {
  const store = await createMemoryStoreOpener().open();
  const keyHash = hashKey(KEY, /* keyGroups */ false);
  const keyState = {
    key: KEY,
    keyHash,
    next: undefined,
    stored: recordOf(KEY, 2),
    failure: undefined,
    winner: undefined,
  };
  const batch = store.batch();
  expectFailedAssertion(() => writeApplied(batch, keyState, recordOf(KEY, 1)), 'an older one');
  expect(batch.length).toBe(0);
  writeApplied(batch, keyState, recordOf(KEY, 3));
  expect(batch.length).toBe(1);
});

test('a key does not count as absent if the store returns too few values', async () => {
  let isShort = false;
  let shortReads = 0;
  const opener = wrapStore(createMemoryStoreOpener(), (store) => ({
    getMany: async (keys) => {
      if (isShort) shortReads++;
      return (await store.getMany(keys)).slice(isShort ? 1 : 0);
    },
  }));
  // Too long for the key index, so that it is read from the store.
  const key = bytes('k'.repeat(MAX_KEY_BYTES + 1));
  const node = await openTestReplica(opener);
  await applyOne(node, key, recordOf(key, 2));
  isShort = true;
  expect(await readOne(node, key)).toMatchObject({ kind: 'found' });
  expect(await applyOne(node, key, recordOf(key, 1))).toMatchObject({ kind: 'kept' });
  expect(shortReads).toBe(2);
  await closeReplica(node);
});

test('a partial page cannot be built before a key has been examined', () => {
  const page = new PageFiller(scanOf(), new HorizonTable());
  expectFailedAssertion(() => page.buildPartialPage(), 'looked at a key');
  page.markExamined(KEY);
  expect(page.buildPartialPage().scannedTo).toEqual(KEY);
});

test('a tombstone GC horizon skips no step', () => {
  const table = new HorizonTable();
  const horizon = encodeVersion({ ...ZERO_VERSION, wallMs: 1 });
  // A horizon must be promised and sealed before it is committed.
  const committed = { promised: NO_HORIZON, sealed: NO_HORIZON, committed: horizon };
  expectFailedAssertion(() => table.set(0, committed), 'skip a step');
  expect(table.of(0).committed).toEqual(NO_HORIZON);
});

test('a folder whose replica is in an unknown state is not opened', async () => {
  const disk = createMemoryStoreOpener();
  await closeReplica(await openTestReplica(disk));
  const store = await disk.open();
  // This release has no state 'leaving'.
  const servingState = bytes(JSON.stringify({ state: 'leaving', reason: '' }));
  await store
    .batch()
    .put(SERVING_STATE_KEY, seal(SERVING_STATE_KEY, servingState))
    .commit({ sync: true });
  await store.close();
  await expect(openTestReplica(disk)).rejects.toMatchObject({
    code: 'INCOMPATIBLE',
    message: expect.stringContaining("'leaving'") as string,
  });
});

test('with the planted defect that promises are ignored, an assertion refuses the whole group, and the next group is written', async () => {
  const node = await openTestReplica(createMemoryStoreOpener());
  const { promises } = node.replica;
  promises.raise(KEY, hashKey(KEY, false), encodeVersion(versionOf(recordOf(KEY, 5))));
  // A planted defect: writes ignore promises, so that only the assertion can stop the write of KEY.
  promises.checkWrite = () => undefined;
  const keys = [bytes('before'), KEY, bytes('after')];
  const calls = keys.map((key) => applyCall(key, recordOf(key, 1)));
  for (const call of calls) node.replica.apply(call, 0);
  await node.time.runReady();
  const responses = calls.flatMap(({ answers }) => answers);
  expect(responses).toMatchObject(keys.map(() => ({ kind: 'refused', code: 'INTERNAL' })));
  expect(takeFailedAssertions()).toEqual(['a record would be stored below a promised ballot']);
  for (const key of keys) {
    expect(await readOne(node, key)).toMatchObject({ kind: 'absent' });
    expect(await applyOne(node, key, recordOf(key, 5))).toMatchObject({ kind: 'applied' });
  }
  await closeReplica(node);
});

test('a promised tombstone GC horizon never falls, and no write is stored below it', () => {
  const promised = encodeVersion(versionOf(recordOf(KEY, 5)));
  const keyHash = hashKey(KEY, false);
  const table = new HorizonTable();
  table.set(partitionOf(keyHash), { ...NO_HORIZONS, promised });
  expectFailedAssertion(() => table.set(partitionOf(keyHash), { ...NO_HORIZONS }), 'would go back');
  const call = applyCall(KEY, recordOf(KEY, 1));
  expectFailedAssertion(
    () =>
      assertMayStore(call, undefined, table, new PromisedBallots(/* keyGroups */ false), undefined),
    'below a promised tombstone GC horizon',
  );
});

test('tombstone GC drops no intent and no value', () => {
  const fields = { version: ZERO_VERSION, tombstone: true, value: bytes('') };
  // A plain tombstone may be dropped.
  assertMayDrop(encodeRecord(KEY, fields));
  for (const record of [encodeRecord(KEY, { ...fields, intent: KEY }), recordOf(KEY, 1)])
    expectFailedAssertion(() => assertMayDrop(record), 'tombstone GC would drop');
});

test('a snapshot is closed, completed and read in that order', async () => {
  const store = await createMemoryStoreOpener().open();
  const snapshot = new ReplicaSnapshot(
    /* snapshotMs */ 1,
    /* served */ [],
    () => store.view(),
    /* freeBytes */ () => Infinity,
    /* keyGroups */ false,
  );
  // `stopCollecting` closes the snapshot to late records: those written after it began, with
  // earlier versions. `complete` then adds the collected ones. Each call below comes one step too
  // early.
  await expect(snapshot.complete([], async () => ({ kind: 'aborted' }))).rejects.toThrow(
    'while more can arrive',
  );
  snapshot.stopCollecting();
  await expect(snapshot.page(scanOf())).rejects.toThrow('without its late records');
  expect(takeFailedAssertions()).toHaveLength(2);
});

test('the membership state never goes back, and serves no partition that has not been copied', () => {
  const list = createInitialList({ members: [], replication: 1 });
  // `places` has the state of each partition: `arriving` while it is being copied, and then `held`.
  // `votes` has this node's Paxos ballots for the next member list.
  const current = { list, places: ['arriving'], votes: { promised: '2', accepted: '1' } } as const;
  const changing = (change: object) => () => assertMayFollow(current, { ...current, ...change });
  // Another list needs a higher version.
  expectFailedAssertion(changing({ list: { ...list } }), 'would go back');
  expectFailedAssertion(changing({ votes: { promised: '1', accepted: '1' } }), 'taken back');
  expectFailedAssertion(changing({ votes: { promised: '2', accepted: '' } }), 'taken back');
  // A copy must begin and end under the same member list.
  expectFailedAssertion(changing({ list: { ...list, version: 2 }, places: ['held'] }), 'filled');
  expect(changing({ places: ['held'] })).not.toThrow();
});
