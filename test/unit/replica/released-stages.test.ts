// Each released stage leaves a deletion marker in LevelDB. An iterator reads ahead to the next live
// key, so at the end of its range it would step over all these markers. The *sentinel*, a permanent
// key just before the stages, stops it first (src/replica/store/layout.ts). These tests damage the
// markers on disk, so that any read of them fails. The records and the segment index sort before
// the sentinel.

import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { readFirstPage, type Store } from '../../../src/io/ports/store.js';
import { openDataFolder } from '../../../src/replica/folder/data-folder.js';
import * as layout from '../../../src/replica/store/layout.js';
import { seededRandom } from '../../support/seeded-random.js';
import { tempFolder } from '../../support/temp-folder.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { bytes, IDENTITY } from './fixtures.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';

/**
 * Opens a store with three records and many deleted stages, whose part of the table file is
 * damaged. With `isUpgraded`, the folder was written without the sentinel, as by an earlier
 * release.
 */
async function openStore(isUpgraded: boolean): Promise<Store> {
  const folder = tempFolder();
  const opener = createLevelStoreOpener(folder);
  const { clock } = createVirtualTime();
  const options = {
    identity: IDENTITY,
    clock,
    random: seededRandom(1),
    trustFolder: false,
    knows: KNOWN_FEATURES,
    firstList: { members: [], replication: 1 },
  };
  const first = await openDataFolder(opener, options);
  const batch = first.store.batch();
  if (isUpgraded) batch.del(layout.SENTINEL_KEY);
  // The records' contents do not matter.
  for (const key of 'abc') batch.put(layout.recordKey(bytes(key)), layout.PRESENT);
  for (let i = 0; i < 10_000; i++) batch.del(layout.stageKey(bytes(`k${i}`)));
  await batch.commit({ sync: true });
  await first.store.close();
  // Opening turns the log into a table file. For an upgrade, `openDataFolder` must also add the
  // missing sentinel. A new folder must have it already, so only the bare store is opened.
  const store = isUpgraded ? (await openDataFolder(opener, options)).store : await opener.open();
  onTestFinished(() => store.close());
  const table = join(folder, (await readdir(folder)).find((name) => name.endsWith('.ldb')) ?? '');
  const content = await readFile(table);
  // The second quarter of the file holds only deleted stages.
  content.fill(0xff, content.length >> 2, content.length >> 1);
  await writeFile(table, content, { flag: 'r+' });
  // Confirm that reading the markers fails.
  await expect(readFirstPage(store.cursor(layout.ALL_STAGES), /* limit */ 1)).rejects.toThrow(
    'scan failed',
  );
  return store;
}

describe.each([
  { folder: 'a new folder', isUpgraded: false },
  { folder: 'an upgraded folder', isUpgraded: true },
])('in $folder, released stages are not read', ({ isUpgraded }) => {
  test('by a scan of two of the three records', async () => {
    const store = await openStore(isUpgraded);
    expect(await readFirstPage(store.cursor(layout.ALL_RECORDS), /* limit */ 2)).toHaveLength(2);
  });

  test('by a scan to the end of the empty segment index', async () => {
    const store = await openStore(isUpgraded);
    expect(await readFirstPage(store.cursor(layout.ALL_SEGMENT_ENTRIES), /* limit */ 1)).toEqual(
      [],
    );
  });

  test('by a point-in-time view of the records', async () => {
    const view = (await openStore(isUpgraded)).view(layout.VIEW_END);
    expect(await view.cursor(layout.ALL_RECORDS).next(2)).toHaveLength(2);
    await view.close();
  });
});
