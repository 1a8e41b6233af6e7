// Tests `KnownRecords`, the replica's in-memory view of its records. The tests play the part of the
// group commit, and report batches that are never really written.
//
// `recordAt(n)` builds a record whose version has the time n. `keyStateOf(stored, winner)`
// describes a write in which `winner` replaces `stored`. A reader notes `changeSeq` before it reads
// the disk, and `isUnchanged` later tells whether its result is still current.

import { describe, expect, test, vi } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { HEADER_BYTES, headerOf } from '../../../src/core/records/record.js';
import { decisionKey } from '../../../src/core/transactions/decision.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { HeaderLookup } from '../../../src/replica/cache/key-index.js';
import type { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';
import { ChangeTimes } from '../../../src/replica/commit/change-times.js';
import type { GroupKeyState } from '../../../src/replica/commit/group-key-state.js';
import type { KnownRecords } from '../../../src/replica/commit/known-records.js';
import type { Snapshots } from '../../../src/replica/snapshots/snapshots.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import {
  at,
  keyStateOf,
  intentFields,
  KEY,
  KEY_HASH,
  createKnownRecords,
  PAXOS_FIELDS,
  recordAt,
} from './commit-fixtures.js';
import { applyOne, bytes, closeReplica, openTestReplica, readOne, recordOf } from './fixtures.js';

const [OLD, NEW] = [recordAt(1), recordAt(2)];
const ALL_KEYS = { gte: bytes(''), lt: bytes(''), reverse: false };

function loadKeys(known: KnownRecords, keys: readonly Uint8Array[]): Promise<void> {
  return known.sortedKeys.load(ALL_KEYS, async () => ({ keys, isComplete: true }));
}

/** Creates `KnownRecords` for an empty store, and loads its index. */
async function createLoaded() {
  const time = createVirtualTime();
  const checkFiles = vi.fn(() => Promise.resolve());
  const store = Object.assign(await createMemoryStoreOpener().open(), { checkFiles });
  const buffer = { onWritten: vi.fn(), onRepaired: vi.fn(), endEpoch: vi.fn() };
  const known = createKnownRecords(store, time, buffer as unknown as ChangeBuffer);
  known.reloadIndex();
  await time.runReady();
  return { known, time, buffer, checkFiles };
}

function beginCommit(known: KnownRecords, keyState: GroupKeyState): void {
  known.beforeCommit({ hasKeyHash: (keyHash) => keyHash === keyState.keyHash }, [keyState]);
}

function commit(known: KnownRecords, keyState: GroupKeyState): void {
  beginCommit(known, keyState);
  known.onSynced([keyState]);
  known.finishCommit([], [keyState]);
}

/** Like {@link createLoaded}, with OLD as the record of KEY. */
async function createWithRecord() {
  const loaded = await createLoaded();
  commit(loaded.known, keyStateOf(undefined, OLD));
  return loaded;
}

/** Returns what a write learns about KEY without reading the disk. */
function lookUpForWrite(known: KnownRecords): Uint8Array | 'absent' | 'unknown' {
  const keyState = keyStateOf();
  return known.loadStoredFromIndex([keyState]).length === 0
    ? (keyState.stored ?? 'absent')
    : 'unknown';
}

const countRecords = ({ trees }: KnownRecords): number =>
  trees.counts(partitionOf(KEY_HASH)).records;

describe('KnownRecords', () => {
  test('knows a key from its commit to its removal, and does not call it absent during its batch', async () => {
    const { known, buffer } = await createLoaded();
    expect([lookUpForWrite(known), known.isAbsent(KEY, KEY_HASH)]).toEqual(['absent', true]);
    const keyState = keyStateOf(undefined, OLD);
    beginCommit(known, keyState);
    expect([known.isAbsent(KEY, KEY_HASH), known.isAbsent(bytes('x'), 1 as KeyHash)]).toEqual([
      false,
      true,
    ]);
    expect(known.isUnchanged(KEY_HASH, known.changeSeq)).toBe(false);
    commit(known, keyState);
    expect([lookUpForWrite(known), countRecords(known)]).toEqual([headerOf(OLD), 1]);
    expect(known.isAbsent(KEY, KEY_HASH)).toBe(false);
    expect(buffer.onWritten).toHaveBeenCalledWith([keyState]);
    const { changeSeq } = known;
    known.onRemoved(KEY, KEY_HASH, headerOf(OLD));
    expect([lookUpForWrite(known), countRecords(known)]).toEqual(['absent', 0]);
    expect(known.isUnchanged(KEY_HASH, changeSeq)).toBe(false);
  });

  test('gives a scan the header of a key, but not while the key is being written', async () => {
    const { known } = await createWithRecord();
    const lookUp = () => {
      const lookup: HeaderLookup = { key: KEY, keyHash: KEY_HASH, isWanted: true, size: undefined };
      const header = Buffer.alloc(HEADER_BYTES);
      known.copyHeaders([lookup], new DataView(header.buffer));
      return lookup.size && header;
    };
    expect(lookUp()).toEqual(headerOf(OLD));
    const keyState = keyStateOf(headerOf(OLD), NEW);
    beginCommit(known, keyState);
    expect(lookUp()).toBeUndefined();
    commit(known, keyState);
    expect(lookUp()).toEqual(headerOf(NEW));
  });

  test('does not let an index load bring back a record that was removed meanwhile', async () => {
    const { known } = await createWithRecord();
    known.reloadIndex();
    expect(lookUpForWrite(known)).toBe('unknown');
    known.onRemoved(KEY, KEY_HASH, headerOf(OLD));
    known.index.setIfUnknown(KEY, OLD);
    expect(known.header(KEY, KEY_HASH)).toBeUndefined();
  });

  test('indexes the records that a commit has only read', async () => {
    const { known } = await createLoaded();
    known.finishCommit([keyStateOf(undefined, undefined, bytes('x')), keyStateOf(OLD)], []);
    expect([lookUpForWrite(known), known.index.size]).toEqual([headerOf(OLD), 1]);
  });

  test('lists a new key among the sorted keys until it is removed', async () => {
    const { known } = await createLoaded();
    await loadKeys(known, []);
    commit(known, keyStateOf(undefined, OLD));
    expect(known.sortedKeys.read(ALL_KEYS, 9)?.keys).toEqual([Uint8Array.from(KEY)]);
    known.onRemoved(KEY, KEY_HASH, headerOf(OLD));
    expect(known.sortedKeys.read(ALL_KEYS, 9)?.keys).toEqual([]);
  });

  test.each([
    { rule: 'caches the record of a Paxos round', key: KEY, fields: PAXOS_FIELDS, isCached: true },
    { rule: 'does not cache a plain write', key: KEY, fields: {}, isCached: false },
    {
      rule: 'does not cache an intent',
      key: KEY,
      fields: intentFields(undefined),
      isCached: false,
    },
    {
      rule: 'does not cache a decision',
      key: decisionKey(KEY, at(1), false),
      fields: PAXOS_FIELDS,
      isCached: false,
    },
  ])('$rule when it is written', async ({ key, fields, isCached }) => {
    const { known } = await createLoaded();
    const keyState = keyStateOf(undefined, recordAt(1, fields, key), key);
    commit(known, keyState);
    expect(known.record(key, keyState.keyHash)).toEqual(isCached ? keyState.winner : undefined);
  });

  test('caches a record once however often it is read, and caches the record that replaces it', async () => {
    const { known } = await createLoaded();
    known.cacheRead(KEY, KEY_HASH, OLD, known.changeSeq);
    const first = known.record(KEY, KEY_HASH);
    known.cacheRead(KEY, KEY_HASH, OLD, known.changeSeq);
    // The same offset in the cache shows that no second copy was made.
    expect([first, known.record(KEY, KEY_HASH)?.byteOffset]).toEqual([OLD, first?.byteOffset]);
    commit(known, keyStateOf(OLD, NEW));
    expect(known.record(KEY, KEY_HASH)).toEqual(NEW);
  });

  test('caches nothing from a read that a commit has overtaken', async () => {
    const { known } = await createLoaded();
    const { changeSeq } = known;
    commit(known, keyStateOf(undefined, OLD));
    known.invalidate(KEY, KEY_HASH);
    known.cacheRead(KEY, KEY_HASH, OLD, changeSeq);
    expect(lookUpForWrite(known)).toBe('unknown');
  });

  test.each([
    { given: 'the stored header', record: OLD, header: headerOf(OLD), isOnDisk: true },
    { given: 'another header', record: OLD, header: headerOf(NEW), isOnDisk: false },
    { given: 'a whole record', record: OLD, header: OLD, isOnDisk: false },
    {
      given: 'the header of an absent key',
      record: undefined,
      header: headerOf(OLD),
      isOnDisk: false,
    },
    {
      given: 'the header of a record that expires',
      record: recordAt(1, { expiresAtMs: 9 }),
      header: undefined,
      isOnDisk: false,
    },
  ])('reports isOnDisk as $isOnDisk for $given', async ({ record, header, isOnDisk }) => {
    const { known } = await createLoaded();
    if (record) commit(known, keyStateOf(undefined, record));
    expect(known.isOnDisk(KEY, header ?? headerOf(record))).toBe(isOnDisk);
  });

  test('counts the net bytes by which records have shrunk or been removed', async () => {
    const { known } = await createLoaded();
    const large = recordAt(1, { value: new Uint8Array(10_000) });
    const released = [];
    for (const keyState of [
      keyStateOf(large, NEW),
      keyStateOf(NEW, large),
      { ...keyStateOf(headerOf(large), NEW, bytes('x')), storedBytes: 3_000 },
      keyStateOf(undefined, large, bytes('y')),
    ]) {
      commit(known, keyState);
      released.push(known.releasedBytes);
    }
    // The first write shrinks a record, and the second grows it back. The third shrinks one of
    // 3,000 bytes, and a new key changes nothing.
    const [all, some] = [large.length - NEW.length, 3_000 - NEW.length];
    expect(released).toEqual([all, 0, some, some]);
    known.onRemoved(KEY, KEY_HASH, headerOf(large));
    expect(known.releasedBytes).toBeGreaterThanOrEqual(some + large.length);
  });

  test('lists a key with an intent until a commit, a repair or a removal ends that', async () => {
    const { known } = await createLoaded();
    const open = recordAt(1, intentFields(undefined));
    for (const end of [
      () => commit(known, keyStateOf(open, NEW)),
      () => known.onRepaired(KEY, KEY_HASH, NEW),
      () => known.onRemoved(KEY, KEY_HASH, headerOf(open)),
    ]) {
      commit(known, keyStateOf(undefined, open));
      // `known.open` lists the keys that have an intent.
      expect(known.open.size).toBe(1);
      end();
      expect(known.open.size).toBe(0);
    }
  });
});

// One store read may take 1,000 bytes, so it ends with the third record of 400 bytes.
test.each([
  { names: 'ab', start: 0, end: 2 },
  { names: 'abcde', start: 0, end: 3 },
  { names: 'abcde', start: 1, end: 4 },
  { names: 'xyabcd', start: 0, end: 5 },
  { names: 'xaxbx', start: 0, end: 5 },
  { names: 'fafab', start: 0, end: 3 },
])(
  'a store read of the keys $names from index $start ends before index $end',
  async ({ names, start, end }) => {
    const { known } = await createLoaded();
    // The keys a to e have records of 400 bytes, f may have any, and x and y have none.
    // The index rounds sizes up.
    for (const name of 'abcde') known.index.set(bytes(name), OLD, 399);
    known.index.markUnindexed(bytes('f'));
    const items = names.split('').map((name) => ({ key: bytes(name) }));
    expect(known.findReadEnd(items, start, items.length)).toBe(end);
    // While the index loads, any record may be of the largest size.
    known.reloadIndex();
    expect(known.findReadEnd(items, start, items.length)).toBe(start + 1);
  },
);

describe('a read', () => {
  // The index says that KEY has the record OLD, and the disk returns `found`. The checksum covers
  // the key, so `damaged` fails it. `isHidden` means that a damaged file seems to hide the right
  // record, which starts a check of the store's files.
  const damaged = recordAt(1, {}, bytes('another key'));

  test.each([
    { rule: 'the indexed record is trusted', found: OLD, isTrusted: true, isHidden: false },
    {
      rule: 'a wrong checksum marks the key as corrupt',
      found: damaged,
      isTrusted: false,
      isHidden: false,
    },
    {
      rule: 'another record shows that damage hides the right one',
      found: NEW,
      isTrusted: false,
      isHidden: true,
    },
    {
      rule: 'no record shows that damage hides it',
      found: undefined,
      isTrusted: false,
      isHidden: true,
    },
  ])('that finds $rule', async ({ found, isTrusted, isHidden }) => {
    const { known, checkFiles } = await createWithRecord();
    expect(known.verifyRead(KEY, KEY_HASH, found, known.changeSeq)).toBe(isTrusted);
    expect([known.corrupt.size, known.corrupt.isHidden(KEY)]).toEqual([
      Number(!isTrusted),
      isHidden,
    ]);
    expect(lookUpForWrite(known)).toEqual(isTrusted ? headerOf(OLD) : 'unknown');
    expect(checkFiles).toHaveBeenCalledTimes(Number(isHidden));
  });

  test('that a removal or a commit may have overtaken shows no damage', async () => {
    const { known } = await createWithRecord();
    const { changeSeq } = known;
    known.isRemoving = true;
    expect(known.verifyRead(KEY, KEY_HASH, undefined, changeSeq)).toBe(true);
    known.isRemoving = false;
    commit(known, keyStateOf(OLD, NEW));
    expect(known.verifyRead(KEY, KEY_HASH, OLD, changeSeq)).toBe(true);
  });
});

describe('when the disk may have changed,', () => {
  // The replica tracks for how long a lock has been unchanged, and reports that as `lockAgeMs`.
  const lock = { ...PAXOS_FIELDS, value: bytes('{"holder":"a"}'), changed: at(1) };
  const EVENTS = {
    onCommitFailed(known: KnownRecords): void {
      beginCommit(known, keyStateOf(OLD, NEW));
      known.onCommitFailed([keyStateOf(OLD, NEW)]);
    },
    onRepaired: (known: KnownRecords) => known.onRepaired(KEY, KEY_HASH),
    clear: (known: KnownRecords) => known.clear(),
    reloadIndex: (known: KnownRecords) => known.reloadIndex(),
    rebuild: (known: KnownRecords) => known.rebuild(),
  };

  test.each([
    { event: 'onCommitFailed', scope: 'any key', keepsTrees: true },
    { event: 'onRepaired', scope: 'one key', keepsTrees: true },
    { event: 'clear', scope: 'any key', keepsTrees: false },
    { event: 'reloadIndex', scope: 'any key', keepsTrees: true },
    { event: 'rebuild', scope: 'any key', keepsTrees: false },
  ] as const)(
    '$event invalidates what was known about $scope',
    async ({ event, scope, keepsTrees }) => {
      const { known } = await createWithRecord();
      const { changeSeq } = known;
      await loadKeys(known, [KEY]);
      EVENTS[event](known);
      expect([lookUpForWrite(known), known.isUnchanged(KEY_HASH, changeSeq)]).toEqual([
        'unknown',
        false,
      ]);
      expect(known.isUnchanged((KEY_HASH + 1) as KeyHash, changeSeq)).toBe(scope === 'one key');
      expect(known.sortedKeys.read(ALL_KEYS, 1) === undefined).toBe(scope === 'any key');
      expect(known.trees.ready).toBe(keepsTrees);
      // After `clear`, not even new reads are trusted until the store is reopened.
      expect(known.isUnchanged(KEY_HASH, known.changeSeq)).toBe(event !== 'clear');
    },
  );

  test.each([
    { event: 'onCommitFailed', effect: 'forgets', ageMs: undefined },
    { event: 'onRepaired', effect: 'forgets', ageMs: undefined },
    { event: 'clear', effect: 'forgets', ageMs: undefined },
    { event: 'rebuild', effect: 'forgets', ageMs: undefined },
    { event: 'reloadIndex', effect: 'keeps', ageMs: 50 },
  ] as const)('$event $effect the age of a lock', async ({ event, ageMs }) => {
    const { known, time } = await createLoaded();
    commit(known, keyStateOf(undefined, recordAt(1, lock)));
    await time.advance(50);
    EVENTS[event](known);
    const again = keyStateOf(undefined, recordAt(2, lock));
    commit(known, again);
    expect(again.lockAgeMs).toBe(ageMs);
  });

  test('a repaired record gets a drop time for tombstone GC', async () => {
    const { known } = await createWithRecord();
    const track = vi.spyOn(known.trees.dropTimes(partitionOf(KEY_HASH)), 'track');
    for (const record of [undefined, NEW]) known.onRepaired(KEY, KEY_HASH, record);
    expect(track.mock.calls.map(([, record]) => record)).toEqual([NEW]);
  });

  test('snapshots and watches are notified, and the corrupt keys are forgotten', async () => {
    const { known, buffer } = await createWithRecord();
    const releaseAll = vi.fn();
    known.snapshots = { releaseAll } as unknown as Snapshots;
    EVENTS.onCommitFailed(known);
    for (const event of [EVENTS.onRepaired, EVENTS.clear]) {
      known.markCorrupt(KEY, KEY_HASH);
      event(known);
      expect(known.corrupt.size).toBe(0);
    }
    for (const callback of [releaseAll, buffer.onRepaired, buffer.endEpoch])
      expect(callback).toHaveBeenCalledOnce();
  });
});

test('a change of a key outdates the earlier reads of that key, but not those of keys with a nearby hash', () => {
  const times = new ChangeTimes();
  const hashes = [0xffff_fffe, 0xffff_fffd, 0];
  const before = times.now;
  times.recordChange(0xffff_fffe as KeyHash);
  expect(hashes.map((hash) => times.isUnchanged(hash as KeyHash, before))).toEqual([
    false,
    true,
    true,
  ]);
  expect(times.isUnchanged(0xffff_fffe as KeyHash, times.now)).toBe(true);
});

describe('the header that a read of the store expects', () => {
  test('is that of the stored record, except while a batch replaces it', async () => {
    const { known } = await createWithRecord();
    expect(known.expectedHeader(recordKey(KEY))).toEqual(Uint8Array.from(headerOf(OLD)));
    beginCommit(known, keyStateOf(OLD, NEW));
    expect(known.expectedHeader(recordKey(KEY))).toBeUndefined();
  });

  test('is unknown for entries that are not records, and for unindexed keys', async () => {
    const { known } = await createWithRecord();
    // A store key that begins with the byte 1 is metadata.
    expect(known.expectedHeader(Uint8Array.of(1, ...KEY))).toBeUndefined();
    known.invalidate(KEY, KEY_HASH);
    expect(known.expectedHeader(recordKey(KEY))).toBeUndefined();
  });

  test('reaches the store with the reads of a replica', async () => {
    const opener = createMemoryStoreOpener();
    const store = await opener.open();
    const getMany = vi.spyOn(store, 'getMany');
    const node = await openTestReplica({ ...opener, open: async () => store });
    const record = recordOf(KEY, 0);
    await applyOne(node, KEY, record);
    await readOne(node, KEY);
    expect(getMany.mock.lastCall?.[1]?.(recordKey(KEY))).toEqual(Uint8Array.from(headerOf(record)));
    await closeReplica(node);
  });
});
