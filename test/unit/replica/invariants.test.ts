import { expect, test } from 'vitest';
import { hash32 } from '../../../src/core/records/hash.js';
import { NO_HORIZON } from '../../../src/core/records/horizon.js';
import { encodeVersion, ZERO_VERSION } from '../../../src/core/records/version.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { writeApplied } from '../../../src/replica/commit/apply.js';
import { PageFiller } from '../../../src/replica/reads/page-filler.js';
import { recordKey } from '../../../src/replica/store/layout.js';
import { seal, SERVING_STATE_KEY } from '../../../src/replica/store/meta.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { wrapStore } from '../../sim/defects/wrap.js';
import {
  applyOne,
  bytes,
  closeReplica,
  openTestReplica,
  readOne,
  recordOf,
  scanOf,
} from './fixtures.js';

const DEFECT = expect.objectContaining({ code: 'INTERNAL' }) as Error;
const KEY = bytes('k');

test('a record is never replaced by an older one', async () => {
  const store = await createMemoryStoreOpener().open();
  const keyHash = hash32(KEY);
  const held = {
    key: KEY,
    keyHash,
    storeKey: recordKey(KEY),
    next: undefined,
    stored: recordOf(KEY, 2),
    failure: undefined,
    winner: undefined,
  };
  const batch = store.batch();
  expect(() => writeApplied(batch, held, recordOf(KEY, 1))).toThrow(DEFECT);
  expect(batch.length).toBe(0);
  writeApplied(batch, held, recordOf(KEY, 3));
  expect(batch.length).toBe(1);
});

test('a key for which the store returns no answer does not count as absent', async () => {
  let isShort = false;
  const opener = wrapStore(createMemoryStoreOpener(), (store) => ({
    getMany: async (keys) => (await store.getMany(keys)).slice(isShort ? 1 : 0),
  }));
  // Too long for the cache, so that it is read from the store.
  const key = bytes('k'.repeat(100));
  const node = await openTestReplica(opener);
  await applyOne(node, key, recordOf(key, 2));
  isShort = true;
  expect(await readOne(node, key)).toMatchObject({ kind: 'found' });
  expect(await applyOne(node, key, recordOf(key, 1))).toMatchObject({ kind: 'kept' });
  await closeReplica(node);
});

test('a page that has looked at no key does not say that the range has ended', () => {
  const page = new PageFiller(scanOf(), new HorizonTable());
  expect(() => page.buildPartialPage()).toThrow(DEFECT);
  page.markExamined(KEY);
  expect(page.buildPartialPage().scannedTo).toEqual(KEY);
});

test('a tombstone GC horizon skips no step', () => {
  const table = new HorizonTable();
  const horizon = encodeVersion({ ...ZERO_VERSION, wallMs: 1 });
  const committed = { promised: NO_HORIZON, sealed: NO_HORIZON, committed: horizon };
  expect(() => table.set(0, committed)).toThrow(DEFECT);
  expect(table.of(0).committed).toEqual(NO_HORIZON);
});

test('a folder whose replica is in an unknown state is not opened', async () => {
  const disk = createMemoryStoreOpener();
  await closeReplica(await openTestReplica(disk));
  const store = await disk.open();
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
