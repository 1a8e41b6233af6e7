import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { HORIZON_BYTES, NO_HORIZONS } from '../../../src/core/records/horizon.js';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { readFirstPage, type Store } from '../../../src/io/ports/store.js';
import * as layout from '../../../src/replica/store/layout.js';
import { openRecordView } from '../../../src/replica/store/record-view.js';
import { tempFolder } from '../../support/temp-folder.js';

const keyOf = (i: number) => Buffer.from(`k${i}`);
const segmentKeyOf = (i: number) => layout.segmentEntryKey(0, keyOf(i));
const stageKeyOf = (i: number) => layout.stageKey(keyOf(i));
const PROMISED = { ...NO_HORIZONS, promised: new Uint8Array(HORIZON_BYTES).fill(1) };

/** Has three records and one more key. A read that walks through the deleted keys meets damage. */
async function openStore(live: Uint8Array, deleted: (i: number) => Uint8Array): Promise<Store> {
  const folder = tempFolder();
  const opener = createLevelStoreOpener(folder);
  const intact = await opener.open();
  const batch = intact.batch().put(live, layout.PRESENT);
  for (let i = 0; i < 3; i++) batch.put(layout.recordKey(keyOf(i)), layout.PRESENT);
  for (let i = 0; i < 10_000; i++) batch.del(deleted(i));
  await batch.commit({ sync: true });
  await intact.close();
  // Opening turns the log into a table.
  const store = await opener.open();
  onTestFinished(() => store.close());
  const table = join(folder, (await readdir(folder)).find((name) => name.endsWith('.ldb')) ?? '');
  const content = await readFile(table);
  content.fill(0xff, content.length >> 2, content.length >> 1);
  await writeFile(table, content, { flag: 'r+' });
  await expect(readFirstPage(store.cursor(layout.WHOLE_STORE), 9)).rejects.toThrow('scan failed');
  return store;
}

test('a scan that ends early does not walk through the released stages', async () => {
  const store = await openStore(segmentKeyOf(0), stageKeyOf);
  expect(await readFirstPage(store.cursor(layout.ALL_RECORDS), 2)).toHaveLength(2);
});

test.each([
  ['the released stages before any tombstone GC', NO_HORIZONS, segmentKeyOf(0), stageKeyOf],
  ['the released stages', PROMISED, layout.horizonKey(9), stageKeyOf],
  ['the deleted entries of the segment index', PROMISED, layout.horizonKey(9), segmentKeyOf],
])('a view of the records does not walk through %s', async (_, state, live, deleted) => {
  const view = openRecordView(await openStore(live, deleted), { of: () => state });
  expect(await view.cursor(layout.ALL_RECORDS).next(2)).toHaveLength(2);
  await view.close();
});
