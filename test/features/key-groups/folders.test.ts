// A data folder records whether it was created with key groups, which change the hashes in its
// index. A node with the other setting must refuse the folder, even if the folder is damaged.

import { beforeEach, describe, expect, test } from 'vitest';
import { computeClusterId } from '../../../src/core/cluster/cluster-id.js';
import { hashKey, KEY_GROUPS_FEATURE } from '../../../src/core/cluster/key-groups.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { createLevelStoreOpener, openLevelStore } from '../../../src/io/level/level-opener.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { systemPorts } from '../../../src/io/ports/system-ports.js';
import {
  openOrReplaceFolder,
  type DamageOptions,
} from '../../../src/replica/folder/damaged-folder.js';
import { PRESENT, recordKey, segmentEntryKey } from '../../../src/replica/store/layout.js';
import { IDENTITY_KEY } from '../../../src/replica/store/meta.js';
import { newestBlockOf, spoil } from '../../support/damaged-block.js';
import { tempFolder } from '../../support/temp-folder.js';

/**
 * The keys are long, so that they span many LevelDB blocks, and a damaged block holds only a few.
 */
const KEYS = Array.from({ length: 60 }, (_, i) => Buffer.from(`{g}${100 + i}`.padEnd(500, '.')));
const KEY = KEYS[30] as Buffer;

let folder = '';
beforeEach(() => void (folder = tempFolder()));

/** Opens the folder as a node with or without `--key-groups` would. */
function open(keyGroups: boolean, options: Partial<DamageOptions> = {}) {
  const clusterId = computeClusterId('test', [], /* replication */ 1, keyGroups);
  return openOrReplaceFolder(createLevelStoreOpener(folder), {
    ...systemPorts,
    knows: KNOWN_FEATURES,
    firstList: { members: [], replication: 1 },
    log: silentLog,
    identity: { clusterId, clusterName: 'test', nodeId: 'n1' },
    trustFolder: false,
    issueTrustToken: () => 'TOKEN',
    isAlone: true,
    hasCopies: false,
    ...options,
  });
}

test('a release without key groups refuses a folder that has them, even if it is still empty', async () => {
  await (await open(/* keyGroups */ true)).store.close();
  const knows = KNOWN_FEATURES.filter((name) => name !== KEY_GROUPS_FEATURE);
  await expect(open(/* keyGroups */ true, { knows })).rejects.toThrow('does not know (key-groups)');
});

test('a folder without key groups requires no feature from the release that opens it', async () => {
  const { store, features } = await open(/* keyGroups */ false);
  await store.close();
  expect(features.needs).toEqual([]);
});

describe.each([
  ['with', true],
  ['without', false],
])(
  'a folder %s key groups refuses a node with the other setting, and keeps every key',
  (word, keyGroups) => {
    const entryOf = (key: Buffer) => segmentEntryKey(hashKey(key, keyGroups), key);

    beforeEach(async () => {
      await (await open(keyGroups)).store.close();
      // Opening the store moves the earlier writes from LevelDB's log into a table file, whose blocks
      // the tests can damage.
      const store = await openLevelStore(folder);
      const batch = store.batch();
      for (const key of KEYS) {
        const record = encodeRecord(key, { version: ZERO_VERSION, tombstone: false, value: key });
        batch.put(recordKey(key), record).put(entryOf(key), PRESENT);
      }
      await batch.commit({ sync: true });
      await store.close();
      await (await openLevelStore(folder)).close();
    });

    test.each([
      // Each row: the case, the store key whose block is destroyed, and `trustFolder`.
      ['while it is intact', undefined, false],
      ['with a damaged block of records', recordKey(KEY), false],
      ['with a damaged block of the index', entryOf(KEY), false],
      ['with a damaged identity record', IDENTITY_KEY, false],
      ['with a damaged identity record, under --trust-folder', IDENTITY_KEY, true],
    ])('%s', async (_, damagedKey, trustFolder) => {
      if (damagedKey !== undefined) {
        const { path, block } = await newestBlockOf(folder, damagedKey);
        spoil(path, block, block.length);
      }
      await expect(open(!keyGroups, { trustFolder })).rejects.toMatchObject({
        code: 'WRONG_CLUSTER',
        advice: expect.stringContaining(`Start the node ${word} --key-groups.`),
      });
      // The block with the identity spans the whole key range, so after its loss the folder opens
      // only with `trustFolder`.
      const { store } = await open(keyGroups, { trustFolder: damagedKey === IDENTITY_KEY });
      const found = await store.getMany([...KEYS.map(recordKey), ...KEYS.map(entryOf)]);
      await store.close();
      expect(found).not.toContain(undefined);
    });
  },
);
