// Corrupts blocks of a real LevelDB store, and checks what a start recovers. The store is either
// kept, with the lost entries replaced, or *set aside*, so that the node is rebuilt from the
// others.
//
// Each key is stored twice: with its record, and in the segment index. Either copy can name a key
// whose other copy is lost.
//
// A start can correct one wrong byte in a block. With wider damage, each record that the block may
// have held is replaced by a *placeholder*, which reads as corrupt until it is repaired. It wraps
// the key's newest intact record, the *survivor*.

import { readFile, writeFile } from 'node:fs/promises';
import { beforeEach, describe, expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { encodeRecord, isIntact } from '../../../src/core/records/record.js';
import { readVersion } from '../../../src/core/records/version.js';
import { createLevelStoreOpener, openLevelStore } from '../../../src/io/level/level-opener.js';
import { systemPorts } from '../../../src/io/ports/system-ports.js';
import { silentLog } from '../../../src/io/ports/log.js';
import type { StoreBatch } from '../../../src/io/ports/store.js';
import { openOrReplaceFolder } from '../../../src/replica/folder/damaged-folder.js';
import * as layout from '../../../src/replica/store/layout.js';
import { findSurvivor } from '../../../src/replica/store/lost-record.js';
import {
  INCARNATION_KEY,
  MEMBER_LIST_KEY,
  seal,
  sealJson,
} from '../../../src/replica/store/meta.js';
import { sealPromises } from '../../../src/replica/paxos/stored-promises.js';
import { newestBlockOf, spoil } from '../../support/damaged-block.js';
import { seededRandom } from '../../support/seeded-random.js';
import { tempFolder } from '../../support/temp-folder.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';

/** The keys are long, so that few of them share a block. */
const KEYS = Array.from({ length: 60 }, (_, i) => Buffer.from(`${100 + i}`.padEnd(500, '.')));
const KEY = KEYS[30] as Buffer;
const indexEntryOf = (key: Uint8Array) =>
  layout.segmentEntryKey(hashKey(key, /* keyGroups */ false), key);
const ENTRIES = KEYS.map(indexEntryOf).sort((a, b) => a.compare(b));
const ENTRY = ENTRIES[30] as Buffer;

/** Builds the record of the nth write. Those of odd writes are compressible, unlike the others. */
function recordOf(key: Uint8Array, nth: number): Buffer {
  const value = nth % 2 === 1 ? Buffer.alloc(200) : seededRandom(hash32(key)).bytes(200);
  const version = { ...readVersion(Buffer.alloc(16), 0), wallMs: nth };
  return Buffer.from(encodeRecord(key, { version, tombstone: false, value }));
}

/** Fails the repair of blocks midway, as if the process were killed. */
const interrupt = () => Promise.reject(new Error('killed'));

let folder = '';

function open(isAlone: boolean) {
  const identity = { clusterId: 'c', clusterName: 'test', nodeId: 'n1' };
  const options = {
    ...systemPorts,
    log: silentLog,
    identity,
    trustFolder: false,
    issueTrustToken: () => 'TOKEN',
    knows: KNOWN_FEATURES,
    firstList: { members: [], replication: 1 },
  };
  return openOrReplaceFolder(createLevelStoreOpener(folder), {
    ...options,
    isAlone,
    hasCopies: !isAlone,
  });
}

/** Writes a batch to a table of its own. Reopening the store turns the log into that table. */
async function writeTable(fill: (batch: StoreBatch) => void): Promise<void> {
  const store = await openLevelStore(folder);
  const batch = store.batch();
  fill(batch);
  await batch.commit({ sync: true });
  await store.close();
  await (await openLevelStore(folder)).close();
}

/**
 * Damages `bytes` bytes in the blocks of these entries, opens the folder, and counts the entries
 * that it has. `isAlone` means that no other node relies on this one.
 */
async function corruptAndOpen(keys: Uint8Array[], { isAlone = false, bytes = Infinity } = {}) {
  for (const key of keys) {
    const { path, block } = await newestBlockOf(folder, key);
    spoil(path, block, Math.min(bytes, block.length));
  }
  const { store, servingState } = await open(isAlone);
  const records = await store.getMany(KEYS.map(layout.recordKey));
  const entries = await store.getMany(ENTRIES);
  await store.close();
  return {
    isSetAside: servingState.state === 'refilling',
    records: records.filter(Boolean).length,
    entries: entries.filter(Boolean).length,
  };
}

/** The results of `corruptAndOpen` for a store that is complete, and for a new, empty one. */
const KEPT = { isSetAside: false, records: KEYS.length, entries: KEYS.length };
const SET_ASIDE = { isSetAside: true, records: 0, entries: 0 };

beforeEach(async () => {
  folder = tempFolder();
  const { store } = await open(/* isAlone */ true);
  const batch = store.batch();
  for (const key of KEYS)
    batch.put(layout.recordKey(key), recordOf(key, 1)).put(indexEntryOf(key), layout.PRESENT);
  await batch.commit({ sync: true });
  await store.close();
  await (await openLevelStore(folder)).close();
});

test('lost entries of the segment index are written again', async () => {
  expect(await corruptAndOpen([ENTRY])).toEqual(KEPT);
});

test('a record whose deletion is lost does not come back', async () => {
  await writeTable((batch) =>
    KEYS.forEach((key) => batch.del(layout.recordKey(key)).del(indexEntryOf(key))),
  );
  expect(await corruptAndOpen([layout.recordKey(KEY)])).toEqual({
    ...KEPT,
    records: 0,
    entries: 0,
  });
});

test('the store is set aside if both the records and the segment index have bad blocks', async () => {
  expect(await corruptAndOpen([layout.recordKey(KEY), ENTRY])).toEqual(SET_ASIDE);
});

test('the store is kept if each of those blocks has only one wrong byte', async () => {
  expect(await corruptAndOpen([layout.recordKey(KEY), ENTRY], { bytes: 1 })).toEqual(KEPT);
});

describe('a block with both copies of a key', () => {
  const key = Buffer.from('small');

  beforeEach(() =>
    writeTable((batch) =>
      batch.put(layout.recordKey(key), recordOf(key, 1)).put(indexEntryOf(key), layout.PRESENT),
    ),
  );

  test.each([
    ['at the first attempt', false],
    ['after an interrupted attempt', true],
  ])('is corrected %s if it has one wrong byte', async (_, isInterrupted) => {
    const { path, block } = await newestBlockOf(folder, indexEntryOf(key));
    spoil(path, block);
    if (isInterrupted)
      await expect(createLevelStoreOpener(folder).repairBlocks?.(interrupt)).rejects.toThrow(
        'killed',
      );
    const { store, servingState } = await open(/* isAlone */ false);
    const found = await store.getMany([layout.recordKey(key), indexEntryOf(key)]);
    await store.close();
    expect(servingState.state).not.toBe('refilling');
    // The value of an entry of the segment index is one byte.
    expect(found.map((value) => value?.length)).toEqual([recordOf(key, 1).length, 1]);
  });

  test('has the store set aside if the damage is wider', async () => {
    expect(await corruptAndOpen([indexEntryOf(key)])).toEqual(SET_ASIDE);
  });

  test('has the store set aside if a corrected key does not match its hash', async () => {
    const misread = layout.segmentEntryKey(hashKey(key, false), Buffer.from('smell'));
    await writeTable((batch) =>
      batch.put(layout.recordKey(key), recordOf(key, 1)).put(misread, layout.PRESENT),
    );
    expect(await corruptAndOpen([misread], { bytes: 1 })).toEqual(SET_ASIDE);
  });
});

test('the store is kept if only hints are lost', async () => {
  const hint = layout.hintKey(Buffer.from('n2'), KEY);
  await writeTable((batch) => batch.put(hint, layout.PRESENT));
  expect(await corruptAndOpen([hint])).toEqual(KEPT);
});

test.each([
  ['promises', layout.promisesKey(7), sealPromises(7, [{ key: KEY, ballot: Buffer.alloc(16) }])],
  ['horizons', layout.horizonKey(7), Buffer.alloc(8)],
  ['meta entries', INCARNATION_KEY, undefined],
])(
  'after a loss of %s, the store is set aside only if other nodes rely on this one',
  async (_, key, value) => {
    for (const isAlone of [true, false]) {
      // Without a value, write another meta entry, whose block may also have held `key`.
      await writeTable((batch) => batch.put(value ? key : layout.metaKey('other'), value ?? KEY));
      expect(await corruptAndOpen([key], { isAlone })).toEqual(isAlone ? KEPT : SET_ASIDE);
    }
  },
);

test('a single node keeps its store if it loses the metadata of a start', async () => {
  await (await open(/* isAlone */ true)).store.close();
  await (await openLevelStore(folder)).close();
  expect(await corruptAndOpen([INCARNATION_KEY], { isAlone: true })).toEqual(KEPT);
});

describe('a lost sentinel', () => {
  // The sentinel is a fixed entry without data, directly before the stages in the store.
  const { SENTINEL_KEY } = layout;
  const sentinel = seal(SENTINEL_KEY, Buffer.alloc(0));

  test('is written again', async () => {
    // The deletion hides the copy in the first table.
    await writeTable((batch) => batch.del(SENTINEL_KEY));
    await writeTable((batch) => batch.put(SENTINEL_KEY, sentinel));
    expect(await corruptAndOpen([SENTINEL_KEY])).toEqual(KEPT);
    const store = await openLevelStore(folder);
    const found = await store.get(SENTINEL_KEY);
    await store.close();
    expect(found).toEqual(sentinel);
  });

  test('next to a released stage has the store set aside only if other nodes rely on this one', async () => {
    for (const isAlone of [true, false]) {
      await writeTable((batch) => batch.put(SENTINEL_KEY, sentinel).del(layout.stageKey(KEY)));
      expect(await corruptAndOpen([SENTINEL_KEY], { isAlone })).toEqual(isAlone ? KEPT : SET_ASIDE);
    }
  });
});

test('a node that began alone and was joined by others refuses to start if it has lost promises', async () => {
  // A stored member list shows that others have joined, although the options say `isAlone`.
  await writeTable((batch) => batch.put(MEMBER_LIST_KEY, sealJson(MEMBER_LIST_KEY, {})));
  const promises = sealPromises(7, [{ key: KEY, ballot: Buffer.alloc(16) }]);
  await writeTable((batch) => batch.put(layout.promisesKey(7), promises));
  await expect(corruptAndOpen([layout.promisesKey(7)], { isAlone: true })).rejects.toThrow(
    'Paxos promises',
  );
});

describe.each([
  // The number selects the update's record from `recordOf`, which is compressible if it is odd.
  ['plain', 2],
  ['compressed', 3],
])('a %s block that holds a few updates of many older records', (_, nth) => {
  const all: Buffer[] = Array.from({ length: 5_000 }, (__, i) => Buffer.from(`user/${10_000 + i}`));
  const updated = all.filter((__, i) => i % 400 === 7);
  const latestOf = (key: Buffer) => recordOf(key, updated.includes(key) ? nth : 1);

  /** Damages the block, expects that no stale record is served, and returns the refused keys. */
  async function refusedAfter(damage: (block: Buffer) => unknown) {
    await writeTable((batch) => {
      for (const key of all)
        batch.put(layout.recordKey(key), recordOf(key, 1)).put(indexEntryOf(key), layout.PRESENT);
    });
    await writeTable((batch) =>
      updated.forEach((key) => batch.put(layout.recordKey(key), latestOf(key))),
    );
    const { path, block } = await newestBlockOf(folder, layout.recordKey(updated[0] as Buffer));
    const table = await readFile(path);
    damage(table.subarray(block.offset, block.offset + block.length));
    await writeFile(path, table);
    const { store } = await open(/* isAlone */ true);
    const stored = (await store.getMany(all.map(layout.recordKey))) as Uint8Array[];
    await store.close();
    return all.flatMap((key, i) => {
      const record = stored[i] as Uint8Array;
      if (latestOf(key).equals(record)) return [];
      expect(isIntact(hash32(key), record)).toBe(false);
      return { key, survivor: Buffer.from(findSurvivor(hashKey(key, false), [record]) ?? []) };
    });
  }

  test('loses no key if one bit is flipped', async () => {
    expect(await refusedAfter((block) => (block[99] = block.readUInt8(99) ^ 1))).toEqual([]);
  });

  test('loses only the keys between the neighbors of a damaged record', async () => {
    const [before, hit, after] = updated.slice(5) as [Buffer, Buffer, Buffer];
    const refused = await refusedAfter((block) =>
      block.write('xxxx', block.indexOf(latestOf(hit).subarray(2, 6))),
    );
    expect(refused.map(({ key }) => key)).toContain(hit);
    for (const { key, survivor } of refused) {
      expect(key.compare(before) > 0 && key.compare(after) <= 0).toBe(true);
      expect(survivor).toEqual(key === hit ? recordOf(key, 1) : latestOf(key));
    }
  });

  test.each([0, 0xff])(
    'keeps every older record as a survivor in its placeholder if it is overwritten with %i',
    async (byte) => {
      const refused = await refusedAfter((block) => block.fill(byte));
      // The table's Bloom filter says which keys the block may have held, and has false positives.
      expect(refused.length).toBeGreaterThan(updated.length);
      for (const { key, survivor } of refused) expect(survivor).toEqual(recordOf(key, 1));
    },
  );
});
