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

/** Memory over an empty store, after its walk. */
async function walked() {
  const time = createVirtualTime();
  const checkFiles = vi.fn(() => Promise.resolve());
  const store = Object.assign(await createMemoryStoreOpener().open(), { checkFiles });
  const buffer = { onWritten: vi.fn(), onRepaired: vi.fn(), endEpoch: vi.fn() };
  const known = createKnownRecords(store, time, buffer as unknown as ChangeBuffer);
  known.reloadIndex();
  await time.runReady();
  return { known, time, buffer, checkFiles };
}

function begin(known: KnownRecords, held: GroupKeyState): void {
  known.beforeCommit({ hasKeyHash: (keyHash) => keyHash === held.keyHash }, [held]);
}

function commit(known: KnownRecords, held: GroupKeyState): void {
  begin(known, held);
  known.onSynced([held]);
  known.finishCommit([], [held]);
}

/** As {@link walked}, with OLD as the record of KEY. */
async function withRecord() {
  const world = await walked();
  commit(world.known, keyStateOf(undefined, OLD));
  return world;
}

/** What a write of KEY learns without a read. */
function recalled(known: KnownRecords): Uint8Array | 'absent' | 'unknown' {
  const held = keyStateOf();
  return known.loadStoredFromIndex([held]).length === 0 ? (held.stored ?? 'absent') : 'unknown';
}

const countOf = ({ trees }: KnownRecords): number => trees.counts(partitionOf(KEY_HASH)).records;

describe('memory', () => {
  test('knows a key from its commit to its removal, but tells no reader during a batch', async () => {
    const { known, buffer } = await walked();
    expect([recalled(known), known.isAbsent(KEY, KEY_HASH)]).toEqual(['absent', true]);
    const held = keyStateOf(undefined, OLD);
    begin(known, held);
    expect([known.isAbsent(KEY, KEY_HASH), known.isAbsent(bytes('x'), 1 as KeyHash)]).toEqual([
      false,
      true,
    ]);
    expect(known.isUnchanged(KEY_HASH, known.changeSeq)).toBe(false);
    commit(known, held);
    expect([recalled(known), countOf(known)]).toEqual([headerOf(OLD), 1]);
    expect(known.isAbsent(KEY, KEY_HASH)).toBe(false);
    expect(buffer.onWritten).toHaveBeenCalledWith([held]);
    const { changeSeq } = known;
    known.onRemoved(KEY, KEY_HASH, headerOf(OLD));
    expect([recalled(known), countOf(known)]).toEqual(['absent', 0]);
    expect(known.isUnchanged(KEY_HASH, changeSeq)).toBe(false);
  });

  test('gives a scan the header of a key, but not while the key is being written', async () => {
    const { known } = await withRecord();
    const lookUp = () => {
      const lookup: HeaderLookup = { key: KEY, keyHash: KEY_HASH, isWanted: true, size: undefined };
      const header = Buffer.alloc(HEADER_BYTES);
      known.copyHeaders([lookup], new DataView(header.buffer));
      return lookup.size && header;
    };
    expect(lookUp()).toEqual(headerOf(OLD));
    const held = keyStateOf(headerOf(OLD), NEW);
    begin(known, held);
    expect(lookUp()).toBeUndefined();
    commit(known, held);
    expect(lookUp()).toEqual(headerOf(NEW));
  });

  test('does not let a walk bring back a record that was removed meanwhile', async () => {
    const { known } = await withRecord();
    known.reloadIndex();
    expect(recalled(known)).toBe('unknown');
    known.onRemoved(KEY, KEY_HASH, headerOf(OLD));
    known.index.setIfUnknown(KEY, OLD);
    expect(known.header(KEY, KEY_HASH)).toBeUndefined();
  });

  test('keeps what a commit has only read', async () => {
    const { known } = await walked();
    known.finishCommit([keyStateOf(undefined, undefined, bytes('x')), keyStateOf(OLD)], []);
    expect([recalled(known), known.index.size]).toEqual([headerOf(OLD), 1]);
  });

  test('lists a new key until it is removed', async () => {
    const { known } = await walked();
    await loadKeys(known, []);
    commit(known, keyStateOf(undefined, OLD));
    expect(known.sortedKeys.read(ALL_KEYS, 9)?.keys).toEqual([Uint8Array.from(KEY)]);
    known.onRemoved(KEY, KEY_HASH, headerOf(OLD));
    expect(known.sortedKeys.read(ALL_KEYS, 9)?.keys).toEqual([]);
  });

  test.each([
    ['a round', KEY, PAXOS_FIELDS, true],
    ['a plain write', KEY, {}, false],
    ['an intent', KEY, intentFields(undefined), false],
    ['a decision', decisionKey(KEY, at(1), false), PAXOS_FIELDS, false],
  ])('keeps a written record only for a next round: %s', async (_, key, fields, isKept) => {
    const { known } = await walked();
    const held = keyStateOf(undefined, recordAt(1, fields, key), key);
    commit(known, held);
    expect(known.record(key, held.keyHash)).toEqual(isKept ? held.winner : undefined);
  });

  test('learns a record that was read, and keeps its successor', async () => {
    const { known } = await walked();
    known.cacheRead(KEY, KEY_HASH, OLD, known.changeSeq);
    const first = known.record(KEY, KEY_HASH);
    known.cacheRead(KEY, KEY_HASH, OLD, known.changeSeq);
    expect([first, known.record(KEY, KEY_HASH)?.byteOffset]).toEqual([OLD, first?.byteOffset]);
    commit(known, keyStateOf(OLD, NEW));
    expect(known.record(KEY, KEY_HASH)).toEqual(NEW);
  });

  test('learns nothing from a read that a commit has overtaken', async () => {
    const { known } = await walked();
    const { changeSeq } = known;
    commit(known, keyStateOf(undefined, OLD));
    known.invalidate(KEY, KEY_HASH);
    known.cacheRead(KEY, KEY_HASH, OLD, changeSeq);
    expect(recalled(known)).toBe('unknown');
  });

  test.each([
    ['its header', OLD, headerOf(OLD), true],
    ['another header', OLD, headerOf(NEW), false],
    ['a whole record', OLD, OLD, false],
    ['a header of an unknown key', undefined, headerOf(OLD), false],
    ['one that expires', recordAt(1, { expiresAtMs: 9 }), undefined, false],
  ])('vouches for a record only by its present header: %s', async (_, record, header, isOnDisk) => {
    const { known } = await walked();
    if (record) commit(known, keyStateOf(undefined, record));
    expect(known.isOnDisk(KEY, header ?? headerOf(record))).toBe(isOnDisk);
  });

  test('counts the bytes that records have given back', async () => {
    const { known } = await walked();
    const large = recordAt(1, { value: new Uint8Array(10_000) });
    const released = [];
    for (const held of [
      keyStateOf(large, NEW),
      keyStateOf(NEW, large),
      { ...keyStateOf(headerOf(large), NEW, bytes('x')), storedBytes: 3_000 },
      keyStateOf(undefined, large, bytes('y')),
    ]) {
      commit(known, held);
      released.push(known.releasedBytes);
    }
    const [all, some] = [large.length - NEW.length, 3_000 - NEW.length];
    expect(released).toEqual([all, 0, some, some]);
    known.onRemoved(KEY, KEY_HASH, headerOf(large));
    expect(known.releasedBytes).toBeGreaterThanOrEqual(some + large.length);
  });

  test('lists a key with an intent until a commit, a repair or a removal ends that', async () => {
    const { known } = await walked();
    const open = recordAt(1, intentFields(undefined));
    for (const end of [
      () => commit(known, keyStateOf(open, NEW)),
      () => known.onRepaired(KEY, KEY_HASH, NEW),
      () => known.onRemoved(KEY, KEY_HASH, headerOf(open)),
    ]) {
      commit(known, keyStateOf(undefined, open));
      expect(known.open.size).toBe(1);
      end();
      expect(known.open.size).toBe(0);
    }
  });
});

test.each([
  ['ab', 0, 2],
  ['abcde', 0, 3],
  ['abcde', 1, 4],
  ['xyabcd', 0, 5],
  ['xaxbx', 0, 5],
  ['fafab', 0, 3],
])('a read of the keys %s from %i on has room up to %i', async (names, start, end) => {
  const { known } = await walked();
  // The keys a to e have records of 400 bytes, f may have any, and x and y have none.
  for (const name of 'abcde') known.index.set(bytes(name), OLD, 399);
  known.index.markUnindexed(bytes('f'));
  const items = names.split('').map((name) => ({ key: bytes(name) }));
  expect(known.findReadEnd(items, start, items.length)).toBe(end);
  known.reloadIndex();
  expect(known.findReadEnd(items, start, items.length)).toBe(start + 1);
});

describe('a read', () => {
  const damaged = recordAt(1, {}, bytes('another key'));

  test.each([
    ['the record', OLD, true, false],
    ['a damaged record', damaged, false, false],
    ['another record', NEW, false, true],
    ['nothing', undefined, false, true],
  ])('that finds %s is confirmed only if memory agrees', async (_, found, isSound, isHidden) => {
    const { known, checkFiles } = await withRecord();
    expect(known.verifyRead(KEY, KEY_HASH, found, known.changeSeq)).toBe(isSound);
    expect([known.corrupt.size, known.corrupt.isHidden(KEY)]).toEqual([Number(!isSound), isHidden]);
    expect(recalled(known)).toEqual(isSound ? headerOf(OLD) : 'unknown');
    expect(checkFiles).toHaveBeenCalledTimes(Number(isHidden));
  });

  test('that a removal or a commit may have overtaken shows no damage', async () => {
    const { known } = await withRecord();
    const { changeSeq } = known;
    known.isRemoving = true;
    expect(known.verifyRead(KEY, KEY_HASH, undefined, changeSeq)).toBe(true);
    known.isRemoving = false;
    commit(known, keyStateOf(OLD, NEW));
    expect(known.verifyRead(KEY, KEY_HASH, OLD, changeSeq)).toBe(true);
  });
});

describe('when the disk may have changed', () => {
  const lock = { ...PAXOS_FIELDS, value: bytes('{"holder":"a"}'), changed: at(1) };
  const EVENTS = {
    lost(known: KnownRecords): void {
      begin(known, keyStateOf(OLD, NEW));
      known.onCommitFailed([keyStateOf(OLD, NEW)]);
    },
    repaired: (known: KnownRecords) => known.onRepaired(KEY, KEY_HASH),
    clear: (known: KnownRecords) => known.clear(),
    walk: (known: KnownRecords) => known.reloadIndex(),
    rebuild: (known: KnownRecords) => known.rebuild(),
  };

  test.each([
    ['lost', 'any key', true],
    ['repaired', 'one key', true],
    ['clear', 'any key', false],
    ['walk', 'any key', true],
    ['rebuild', 'any key', false],
  ] as const)('by %s, memory distrusts what it knew of %s', async (event, scope, keepsTrees) => {
    const { known } = await withRecord();
    const { changeSeq } = known;
    await loadKeys(known, [KEY]);
    EVENTS[event](known);
    expect([recalled(known), known.isUnchanged(KEY_HASH, changeSeq)]).toEqual(['unknown', false]);
    expect(known.isUnchanged((KEY_HASH + 1) as KeyHash, changeSeq)).toBe(scope === 'one key');
    expect(known.sortedKeys.read(ALL_KEYS, 1) === undefined).toBe(scope === 'any key');
    expect(known.trees.ready).toBe(keepsTrees);
    // After a failed commit, not even new reads are trusted until the store is opened again.
    expect(known.isUnchanged(KEY_HASH, known.changeSeq)).toBe(event !== 'clear');
  });

  test.each([
    ['lost', undefined],
    ['repaired', undefined],
    ['clear', undefined],
    ['rebuild', undefined],
    ['walk', 50],
  ] as const)('by %s, a lock is %s ms old', async (event, ageMs) => {
    const { known, time } = await walked();
    commit(known, keyStateOf(undefined, recordAt(1, lock)));
    await time.advance(50);
    EVENTS[event](known);
    const again = keyStateOf(undefined, recordAt(2, lock));
    commit(known, again);
    expect(again.lockAgeMs).toBe(ageMs);
  });

  test('a repaired record is looked at again when a horizon may drop it', async () => {
    const { known } = await withRecord();
    const note = vi.spyOn(known.trees.dropTimes(partitionOf(KEY_HASH)), 'track');
    for (const record of [undefined, NEW]) known.onRepaired(KEY, KEY_HASH, record);
    expect(note.mock.calls.map(([, record]) => record)).toEqual([NEW]);
  });

  test('snapshots and watches are told, and damage is looked for anew', async () => {
    const { known, buffer } = await withRecord();
    const releaseAll = vi.fn();
    known.snapshots = { releaseAll } as unknown as Snapshots;
    EVENTS.lost(known);
    for (const event of [EVENTS.repaired, EVENTS.clear]) {
      known.markCorrupt(KEY, KEY_HASH);
      event(known);
      expect(known.corrupt.size).toBe(0);
    }
    for (const told of [releaseAll, buffer.onRepaired, buffer.endEpoch])
      expect(told).toHaveBeenCalledOnce();
  });
});

test('a change of a key outdates earlier reads of it, and of no neighbour', () => {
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
    const { known } = await withRecord();
    expect(known.expectedHeader(recordKey(KEY))).toEqual(Uint8Array.from(headerOf(OLD)));
    begin(known, keyStateOf(OLD, NEW));
    expect(known.expectedHeader(recordKey(KEY))).toBeUndefined();
  });

  test('is unknown for entries that are not records, and for keys that the index left out', async () => {
    const { known } = await withRecord();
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
