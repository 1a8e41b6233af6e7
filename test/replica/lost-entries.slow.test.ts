import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, test } from 'vitest';
import { hash32 } from '../../src/core/records/hash.js';
import { levelStoreOpener, openLevelStore } from '../../src/io/level/level-opener.js';
import { systemPorts } from '../../src/io/ports/system-ports.js';
import { silentLog } from '../../src/io/ports/log.js';
import type { StoreBatch } from '../../src/io/ports/store.js';
import { openOrReplaceFolder } from '../../src/replica/store/damaged-folder.js';
import * as layout from '../../src/replica/store/layout.js';
import { INCARNATION_KEY, MEMBER_LIST_KEY, sealJson } from '../../src/replica/store/meta.js';
import { sealPromises } from '../../src/replica/paxos/stored-promises.js';
import { newestBlockOf, spoil } from '../support/damaged-block.js';

/** Long, so that few share a block. */
const KEYS = Array.from({ length: 60 }, (_, i) => Buffer.from(`${100 + i}`.padEnd(500, '.')));
const KEY = KEYS[30] as Buffer;
const entryOf = (key: Uint8Array) => layout.segmentEntryKey(hash32(key), key);
const ENTRIES = KEYS.map(entryOf).sort((a, b) => a.compare(b));
const ENTRY = ENTRIES[30] as Buffer;

const interrupt = () => Promise.reject(new Error('killed'));

let folder = '';

function open(isAlone: boolean) {
  const identity = { clusterId: 'c', clusterName: 'test', nodeId: 'n1' };
  const options = { ...systemPorts, log: silentLog, identity, trustFolder: false };
  return openOrReplaceFolder(levelStoreOpener(folder), {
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
async function openWithout(keys: Uint8Array[], { isAlone = false, bytes = 8 } = {}) {
  for (const key of keys) {
    const { path, block } = await newestBlockOf(folder, key);
    spoil(path, block, bytes);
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
  folder = await mkdtemp(join(tmpdir(), 'quorate-lost-'));
  await (await open(true)).store.close();
  await write((batch) => {
    for (const key of KEYS) batch.put(layout.recordKey(key), key).put(entryOf(key), layout.PRESENT);
  });
});
afterEach(() => rm(folder, { recursive: true, force: true }));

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

test('one wrong byte in each of them does not, because their keys can be read', async () => {
  expect(await openWithout([layout.recordKey(KEY), ENTRY], { bytes: 1 })).toEqual(KEPT);
});

describe('a block with both copies of a key', () => {
  const key = Buffer.from('small');

  beforeEach(() =>
    write((batch) => batch.put(layout.recordKey(key), key).put(entryOf(key), layout.PRESENT)),
  );

  test.each([
    ['at the first attempt', false],
    ['after an interrupted attempt', true],
  ])('and one wrong byte leaves a damaged record %s', async (_, isInterrupted) => {
    const { path, block } = await newestBlockOf(folder, entryOf(key));
    spoil(path, block);
    if (isInterrupted)
      await expect(levelStoreOpener(folder).mend?.(interrupt)).rejects.toThrow('killed');
    const { store, servingState } = await open(false);
    const found = await store.getMany([layout.recordKey(key), entryOf(key)]);
    await store.close();
    expect(servingState.state).not.toBe('refilling');
    expect(found.map((value) => value?.length)).toEqual([1, 1]);
  });

  test('and wider damage costs the store', async () => {
    expect(await openWithout([entryOf(key)])).toEqual(SET_ASIDE);
  });

  test('costs the store if a key that was read from it does not fit its hash', async () => {
    const misread = layout.segmentEntryKey(hash32(key), Buffer.from('smell'));
    await write((batch) => batch.put(layout.recordKey(key), key).put(misread, layout.PRESENT));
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
    expect(await openWithout([key], { isAlone, bytes: 1 })).toEqual(isAlone ? KEPT : SET_ASIDE);
  }
});

test('a node that began alone and was joined by others does not forget its promises', async () => {
  await write((batch) => batch.put(MEMBER_LIST_KEY, sealJson(MEMBER_LIST_KEY, {})));
  const promises = sealPromises(7, [{ key: KEY, ballot: Buffer.alloc(16) }]);
  await write((batch) => batch.put(layout.promisesKey(7), promises));
  await expect(openWithout([layout.promisesKey(7)], { isAlone: true })).rejects.toThrow('promised');
});
