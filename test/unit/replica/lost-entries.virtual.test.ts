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

/** Long, so that few share a block. */
const KEYS = Array.from({ length: 60 }, (_, i) => Buffer.from(`${100 + i}`.padEnd(500, '.')));
const KEY = KEYS[30] as Buffer;
const entryOf = (key: Uint8Array) => layout.segmentEntryKey(hashKey(key, false), key);
const ENTRIES = KEYS.map(entryOf).sort((a, b) => a.compare(b));
const ENTRY = ENTRIES[30] as Buffer;

/** Odd rounds can be compressed, so that there are blocks of both kinds. */
function recordOf(key: Uint8Array, round: number): Buffer {
  const value = round % 2 === 1 ? Buffer.alloc(200) : seededRandom(hash32(key)).bytes(200);
  const version = { ...readVersion(Buffer.alloc(16), 0), wallMs: round };
  return Buffer.from(encodeRecord(key, { version, tombstone: false, value }));
}

const interrupt = () => Promise.reject(new Error('killed'));

let folder = '';

function open(isAlone: boolean) {
  const identity = { clusterId: 'c', clusterName: 'test', nodeId: 'n1' };
  const options = {
    ...systemPorts,
    log: silentLog,
    identity,
    trustFolder: false,
    knows: KNOWN_FEATURES,
  };
  return openOrReplaceFolder(createLevelStoreOpener(folder), {
    ...options,
    isAlone,
    hasCopies: !isAlone,
  });
}

/** Writes a table of its own. */
async function write(fill: (batch: StoreBatch) => void): Promise<void> {
  const store = await openLevelStore(folder);
  const batch = store.batch();
  fill(batch);
  await batch.commit({ sync: true });
  await store.close();
  await (await openLevelStore(folder)).close();
}

/** Damages the blocks of these entries, and opens the folder. */
async function openWithout(keys: Uint8Array[], { isAlone = false, bytes = Infinity } = {}) {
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

const KEPT = { isSetAside: false, records: 60, entries: 60 };
const SET_ASIDE = { isSetAside: true, records: 0, entries: 0 };

beforeEach(async () => {
  folder = tempFolder();
  const { store } = await open(true);
  const batch = store.batch();
  for (const key of KEYS)
    batch.put(layout.recordKey(key), recordOf(key, 1)).put(entryOf(key), layout.PRESENT);
  await batch.commit({ sync: true });
  await store.close();
  await (await openLevelStore(folder)).close();
});

test('lost entries of the index of segments are written again', async () => {
  expect(await openWithout([ENTRY])).toEqual(KEPT);
});

test('a record whose deletion is lost does not come back', async () => {
  await write((batch) => KEYS.forEach((key) => batch.del(layout.recordKey(key)).del(entryOf(key))));
  expect(await openWithout([layout.recordKey(KEY)])).toEqual({ ...KEPT, records: 0, entries: 0 });
});

test('bad blocks among both the records and the index cost the store', async () => {
  expect(await openWithout([layout.recordKey(KEY), ENTRY])).toEqual(SET_ASIDE);
});

test('one wrong byte in each of them does not, because it is corrected', async () => {
  expect(await openWithout([layout.recordKey(KEY), ENTRY], { bytes: 1 })).toEqual(KEPT);
});

describe('a block with both copies of a key', () => {
  const key = Buffer.from('small');

  beforeEach(() =>
    write((batch) =>
      batch.put(layout.recordKey(key), recordOf(key, 1)).put(entryOf(key), layout.PRESENT),
    ),
  );

  test.each([
    ['at the first attempt', false],
    ['after an interrupted attempt', true],
  ])('and one wrong byte is corrected %s', async (_, isInterrupted) => {
    const { path, block } = await newestBlockOf(folder, entryOf(key));
    spoil(path, block);
    if (isInterrupted)
      await expect(createLevelStoreOpener(folder).repairBlocks?.(interrupt)).rejects.toThrow(
        'killed',
      );
    const { store, servingState } = await open(false);
    const found = await store.getMany([layout.recordKey(key), entryOf(key)]);
    await store.close();
    expect(servingState.state).not.toBe('refilling');
    expect(found.map((value) => value?.length)).toEqual([recordOf(key, 1).length, 1]);
  });

  test('and wider damage costs the store', async () => {
    expect(await openWithout([entryOf(key)])).toEqual(SET_ASIDE);
  });

  test('costs the store if a key that was read from it does not fit its hash', async () => {
    const misread = layout.segmentEntryKey(hashKey(key, false), Buffer.from('smell'));
    await write((batch) =>
      batch.put(layout.recordKey(key), recordOf(key, 1)).put(misread, layout.PRESENT),
    );
    expect(await openWithout([misread], { bytes: 1 })).toEqual(SET_ASIDE);
  });
});

test('lost hints cost nothing', async () => {
  const hint = layout.hintKey(Buffer.from('n2'), KEY);
  await write((batch) => batch.put(hint, layout.PRESENT));
  expect(await openWithout([hint])).toEqual(KEPT);
});

test.each([
  ['promises', layout.promisesKey(7), sealPromises(7, [{ key: KEY, ballot: Buffer.alloc(16) }])],
  ['horizons', layout.horizonKey(7), Buffer.alloc(8)],
  ['meta entries', INCARNATION_KEY, undefined],
])('lost %s cost the store only if others rely on the node', async (_, key, value) => {
  for (const isAlone of [true, false]) {
    await write((batch) => batch.put(value ? key : layout.metaKey('other'), value ?? KEY));
    expect(await openWithout([key], { isAlone })).toEqual(isAlone ? KEPT : SET_ASIDE);
  }
});

test('a single node keeps its store if it loses the metadata of a start', async () => {
  await (await open(true)).store.close();
  await (await openLevelStore(folder)).close();
  expect(await openWithout([INCARNATION_KEY], { isAlone: true })).toEqual(KEPT);
});

describe('a lost sentinel', () => {
  const { SENTINEL_KEY } = layout;
  const sentinel = seal(SENTINEL_KEY, Buffer.alloc(0));

  test('is written again', async () => {
    // The deletion hides the copy in the first table.
    await write((batch) => batch.del(SENTINEL_KEY));
    await write((batch) => batch.put(SENTINEL_KEY, sentinel));
    expect(await openWithout([SENTINEL_KEY])).toEqual(KEPT);
    const store = await openLevelStore(folder);
    const found = await store.get(SENTINEL_KEY);
    await store.close();
    expect(found).toEqual(sentinel);
  });

  test('beside a released stage costs the store only if others rely on the node', async () => {
    for (const isAlone of [true, false]) {
      await write((batch) => batch.put(SENTINEL_KEY, sentinel).del(layout.stageKey(KEY)));
      expect(await openWithout([SENTINEL_KEY], { isAlone })).toEqual(isAlone ? KEPT : SET_ASIDE);
    }
  });
});

test('a node that began alone and was joined by others does not forget its promises', async () => {
  await write((batch) => batch.put(MEMBER_LIST_KEY, sealJson(MEMBER_LIST_KEY, {})));
  const promises = sealPromises(7, [{ key: KEY, ballot: Buffer.alloc(16) }]);
  await write((batch) => batch.put(layout.promisesKey(7), promises));
  await expect(openWithout([layout.promisesKey(7)], { isAlone: true })).rejects.toThrow(
    'Paxos promises',
  );
});

describe.each([
  ['plain', 2],
  ['compressed', 3],
])('a %s block of a few updates above many intact keys', (_, round) => {
  const all: Buffer[] = Array.from({ length: 5_000 }, (__, i) => Buffer.from(`user/${10_000 + i}`));
  const updated = all.filter((__, i) => i % 400 === 7);
  const latestOf = (key: Buffer) => recordOf(key, updated.includes(key) ? round : 1);

  /** Damages the block, expects that no stale record is served, and returns the refused keys. */
  async function refusedAfter(damage: (block: Buffer) => unknown) {
    await write((batch) => {
      for (const key of all)
        batch.put(layout.recordKey(key), recordOf(key, 1)).put(entryOf(key), layout.PRESENT);
    });
    await write((batch) =>
      updated.forEach((key) => batch.put(layout.recordKey(key), latestOf(key))),
    );
    const { path, block } = await newestBlockOf(folder, layout.recordKey(updated[0] as Buffer));
    const table = await readFile(path);
    damage(table.subarray(block.offset, block.offset + block.length));
    await writeFile(path, table);
    const { store } = await open(true);
    const stored = (await store.getMany(all.map(layout.recordKey))) as Uint8Array[];
    await store.close();
    return all.flatMap((key, i) => {
      const record = stored[i] as Uint8Array;
      if (latestOf(key).equals(record)) return [];
      expect(isIntact(hash32(key), record)).toBe(false);
      return { key, survivor: Buffer.from(findSurvivor(hashKey(key, false), [record]) ?? []) };
    });
  }

  test('costs no key with one flipped bit', async () => {
    expect(await refusedAfter((block) => (block[99] = block.readUInt8(99) ^ 1))).toEqual([]);
  });

  test('with one damaged record affects only the keys up to its neighbours', async () => {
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

  test.each([0, 0xff])('that is filled with %i keeps every record below it', async (byte) => {
    const refused = await refusedAfter((block) => block.fill(byte));
    // The surplus are false positives of the Bloom filter.
    expect(refused.length).toBeGreaterThan(updated.length);
    for (const { key, survivor } of refused) expect(survivor).toEqual(recordOf(key, 1));
  });
});
