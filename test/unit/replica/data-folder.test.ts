// A data folder is a node's store, with metadata that says whose it is. `IDENTITY` is that of the
// node n1 in the cluster `cities`.

import { readdir, readFile, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { beforeEach, describe, expect, test } from 'vitest';
import { createLevelStoreOpener } from '../../../src/io/level/level-opener.js';
import { SMALL_MEMORY } from '../../../src/core/memory-plan.js';
import { silentLog } from '../../../src/io/ports/log.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import { StoreError, type StoreOpener } from '../../../src/io/ports/store.js';
import { CorruptKeys } from '../../../src/replica/store/corrupt-keys.js';
import {
  closeDataFolder,
  openDataFolder,
  restoreSalvagedMetadata,
} from '../../../src/replica/folder/data-folder.js';
import { KnownRecords } from '../../../src/replica/commit/known-records.js';
import { recordKey, SENTINEL_KEY } from '../../../src/replica/store/layout.js';
import { ReopeningStore } from '../../../src/replica/store/reopening-store.js';
import {
  FORMAT_KEY,
  IDENTITY_KEY,
  readMetaNumber,
  sealNumber,
} from '../../../src/replica/store/meta.js';
import { HorizonTable } from '../../../src/replica/store/horizon-table.js';
import { RangeScans } from '../../../src/replica/reads/range-scan.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import { seededRandom } from '../../support/seeded-random.js';
import { tempFolder } from '../../support/temp-folder.js';
import { createVirtualTime } from '../../support/virtual-time.js';
import { bytes, IDENTITY, recordOf, scanOf } from './fixtures.js';
import { FOLDER_FORMAT } from '../../../src/replica/folder/folder-format.js';
import { KNOWN_FEATURES } from '../../../src/io/messages/link.js';
import { ChangeBuffer } from '../../../src/replica/commit/change-buffer.js';

const random = seededRandom(5);

const openFolder = (opener: StoreOpener, identity = IDENTITY) =>
  openDataFolder(opener, {
    identity,
    clock: createVirtualTime().clock,
    random,
    trustFolder: false,
    knows: KNOWN_FEATURES,
    firstList: { members: [], replication: 1 },
  });

const put = async (opener: StoreOpener, key: Uint8Array, value: Uint8Array) => {
  const store = await opener.open();
  await store.batch().put(key, value).commit({ sync: true });
  await store.close();
};

const keyOf = (i: number) => bytes(`k${String(i).padStart(5, '0')}`);

describe('a data folder', () => {
  let disk: StoreOpener;

  beforeEach(async () => {
    disk = createMemoryStoreOpener();
    await closeDataFolder(await openFolder(disk), /* isStoreHealthy */ true);
  });

  test('is initialized when it is empty, and keeps its incarnation afterwards', async () => {
    const fresh = await openFolder(createMemoryStoreOpener());
    expect(fresh).toMatchObject({ stoppedCleanly: true, commitCounter: 0, clockBoundMs: 0 });
    const first = await openFolder(disk);
    await closeDataFolder(first, /* isStoreHealthy */ true);
    const second = await openFolder(disk);
    expect(first.incarnation).toHaveLength(8);
    expect(second.incarnation).toEqual(first.incarnation);
    expect(Uint8Array.from(fresh.incarnation)).not.toEqual(Uint8Array.from(first.incarnation));
  });

  test('is not salvaged if only its sentinel is left', async () => {
    // Salvaging keeps what is readable of a damaged store. The sentinel is a fixed entry without
    // data.
    const remains = createMemoryStoreOpener();
    await put(remains, SENTINEL_KEY, bytes('x'));
    const { clock } = createVirtualTime();
    const options = {
      identity: IDENTITY,
      clock,
      random,
      trustFolder: true,
      knows: KNOWN_FEATURES,
      firstList: { members: [], replication: 1 },
    };
    const store = await ReopeningStore.open(remains);
    await expect(restoreSalvagedMetadata(store, options)).rejects.toThrow('nothing in it');
  });

  test('records whether the last stop was clean', async () => {
    const clean = await openFolder(disk);
    expect(clean.stoppedCleanly).toBe(true);
    // A crash: the store is closed without the clean shutdown marker.
    await closeDataFolder(clean, /* isStoreHealthy */ false);
    const crashed = await openFolder(disk);
    expect(crashed.stoppedCleanly).toBe(false);
    await closeDataFolder(crashed, /* isStoreHealthy */ true);
    expect((await openFolder(disk)).stoppedCleanly).toBe(true);
  });

  test('of another cluster is refused with both names', async () => {
    await expect(
      openFolder(disk, { ...IDENTITY, clusterId: 'c-2', clusterName: 'towns' }),
    ).rejects.toMatchObject({
      code: 'WRONG_CLUSTER',
      outcome: 'none',
      message: expect.stringMatching(/'cities'.*'towns'/) as unknown,
    });
    await expect(openFolder(disk, { ...IDENTITY, clusterId: 'c-2' })).rejects.toMatchObject({
      code: 'WRONG_CLUSTER',
      message: expect.stringContaining('another member list') as unknown,
      advice: expect.stringContaining('fixed at the first start') as unknown,
    });
  });

  test('of another node is refused with both names', async () => {
    await expect(openFolder(disk, { ...IDENTITY, nodeId: 'n2' })).rejects.toMatchObject({
      code: 'WRONG_CLUSTER',
      message: expect.stringMatching(/'n1'.*'n2'/) as unknown,
    });
  });

  test('still belongs to its node after others were refused', async () => {
    await expect(openFolder(disk, { ...IDENTITY, nodeId: 'n2' })).rejects.toThrow();
    expect((await openFolder(disk)).stoppedCleanly).toBe(true);
  });

  test('of an unknown format is refused with both formats', async () => {
    await put(disk, FORMAT_KEY, sealNumber(FORMAT_KEY, FOLDER_FORMAT + 1));
    await expect(openFolder(disk)).rejects.toMatchObject({
      code: 'INCOMPATIBLE',
      message: expect.stringMatching(
        new RegExp(`format ${FOLDER_FORMAT + 1}.*format ${FOLDER_FORMAT}`),
      ) as unknown,
    });
  });

  test('that is finalized stays closed to release 0.1.0 if it loses its list of features', async () => {
    // Finalizing stores FOLDER_FORMAT, which 0.1.0 refuses, and a list of features. Store only the
    // format: opening the folder must not lower it.
    await put(disk, FORMAT_KEY, sealNumber(FORMAT_KEY, FOLDER_FORMAT));
    const { store } = await openFolder(disk);
    expect(await readMetaNumber(store, FORMAT_KEY)).toBe(FOLDER_FORMAT);
  });

  test("with another program's database is refused, and not changed", async () => {
    const foreign = createMemoryStoreOpener();
    await put(foreign, Buffer.from('somebody'), Buffer.from('else'));
    await expect(openFolder(foreign)).rejects.toMatchObject({ code: 'INCOMPATIBLE' });
    const store = await foreign.open();
    const cursor = store.cursor({ gte: Buffer.alloc(0), lt: Buffer.alloc(3, 0xff) });
    expect(await cursor.next(10)).toHaveLength(1);
  });

  test('with a flipped bit in its identity is refused', async () => {
    const store = await disk.open();
    const sealed = Buffer.from((await store.get(IDENTITY_KEY)) ?? []);
    await store.close();
    // Any bit would do: the entry has a checksum.
    sealed.writeUInt8(sealed.readUInt8(9) ^ 4, 9);
    await put(disk, IDENTITY_KEY, sealed);
    await expect(openFolder(disk)).rejects.toMatchObject({
      code: 'STORE_FAILED',
      message: expect.stringContaining("'identity' fails its checksum") as unknown,
    });
  });

  test('that is open already is refused, and can be opened once it is closed', async () => {
    const folder = await openFolder(disk);
    await expect(openFolder(disk)).rejects.toMatchObject({ code: 'LOCKED' });
    await closeDataFolder(folder, /* isStoreHealthy */ true);
    await closeDataFolder(await openFolder(disk), /* isStoreHealthy */ true);
  });

  test.each([
    ['full', 'the disk is full'],
    ['read-only', 'cannot be written'],
    ['corrupt', 'is damaged'],
    ['failed', 'the disk failed'],
  ] as const)('on a disk that is %s is refused with that reason', async (reason, words) => {
    const failingDisk: StoreOpener = {
      ...createMemoryStoreOpener(),
      open: () => Promise.reject(new StoreError(reason, 'LevelDB says no')),
      hasSpaceToOpen: async () => false,
    };
    await expect(openFolder(failingDisk)).rejects.toMatchObject({
      code: 'STORE_FAILED',
      node: 'n1',
      message: expect.stringMatching(new RegExp(`${words}.*LevelDB says no`)) as unknown,
    });
  });
});

describe('a data folder in LevelDB', () => {
  let path = '';

  beforeEach(async () => {
    path = tempFolder();
  });

  test('is locked while it is open, and has its data and its owner afterwards', async () => {
    const opener = createLevelStoreOpener(path);
    const folder = await openFolder(opener);
    await expect(openFolder(createLevelStoreOpener(path))).rejects.toMatchObject({
      code: 'LOCKED',
    });
    await closeDataFolder(folder, /* isStoreHealthy */ true);
    const again = await openFolder(opener);
    expect(Buffer.compare(again.incarnation, folder.incarnation)).toBe(0);
    expect(again.stoppedCleanly).toBe(true);
    await closeDataFolder(again, /* isStoreHealthy */ true);
  });

  test('refuses a scan page that would lack the keys of a block that was damaged while it was open', async () => {
    const opener = createLevelStoreOpener(path);
    const folder = await openFolder(opener);
    const batch = folder.store.batch();
    for (let i = 0; i < 2_000; i++) batch.put(recordKey(keyOf(i)), recordOf(keyOf(i), i));
    await batch.commit({ sync: true });
    await closeDataFolder(folder, /* isStoreHealthy */ true);
    // LevelDB writes its log to a table when it opens the store.
    const damaged = await openFolder(opener);
    const tables = (await readdir(path)).filter((name) => name.endsWith('.ldb')).sort();
    const table = join(path, tables[0] ?? '');
    const content = await readFile(table);
    // Overwrite 40 bytes in the middle of the table.
    content.fill(0xff, content.length >> 1, (content.length >> 1) + 40);
    await writeFile(table, content, { flag: 'r+' });

    const { clock, timers } = createVirtualTime();
    const known = new KnownRecords(
      damaged.store,
      false,
      { clock, log: silentLog, random: seededRandom(1) },
      SMALL_MEMORY,
      new Trees(),
      new CorruptKeys(clock, 0),
      new ChangeBuffer({ clock, random: seededRandom(1) }),
    );
    const scans = new RangeScans(damaged.store, known, new HorizonTable(), clock, timers);
    const scan = (limit: number) => scans.page(scanOf({ limit }), Infinity);
    // The short page ends before the damaged block, and the long one would pass over it.
    expect(await scan(100)).toMatchObject({ kind: 'page' });
    expect(await scan(1_900)).toMatchObject({ kind: 'refused', code: 'STORE_FAILED' });
    await closeDataFolder(damaged, /* isStoreHealthy */ true);
  });
});
