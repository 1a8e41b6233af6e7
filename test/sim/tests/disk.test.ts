import { describe, expect, test } from 'vitest';
import { StoreError, type Store } from '../../../src/io/ports/store.js';
import { describeStore } from '../../unit/contract/store-contract.js';
import { SimDisk, type DiskUser } from '../world/disk.js';
import { createStream } from '../world/seed.js';

/** Every disk operation takes one event loop turn, because these tests are not about timing. */
const AT_ONCE: DiskUser = { alive: true, post: (_, action) => setImmediate(action) };

const ALL = { gte: Uint8Array.of(0), lt: Uint8Array.of(0xff) };

function newDisk(seed = 1): SimDisk {
  return new SimDisk(createStream(seed, 'disk'), { syncMs: 1, readMs: 1, walkMs: 1, openMs: 1 });
}

// The tests that every implementation of the store must pass.
describeStore('the simulated store', () => newDisk().opener(AT_ONCE).open());

function put(store: Store, key: string, sync: boolean): Promise<void> {
  return store.batch().put(Buffer.from(key), Buffer.from('1')).commit({ sync });
}

/** The keys on the disk, concatenated: 'ab' means the keys a and b. */
function keysOn(disk: SimDisk): string {
  return disk
    .entries(ALL)
    .map(([key]) => Buffer.from(key).toString())
    .join('');
}

describe('a simulated disk', () => {
  test('keeps the synced writes and a prefix of the others when the power fails', async () => {
    const outcomes = new Set<string>();
    for (let seed = 1; seed <= 40; seed++) {
      const disk = newDisk(seed);
      const store = await disk.opener(AT_ONCE).open();
      await put(store, 'a', /* sync */ true);
      await put(store, 'b', /* sync */ false);
      await put(store, 'c', /* sync */ false);
      // This write is still in flight at the crash.
      void put(store, 'd', /* sync */ true);
      disk.crash(/* powerLoss */ true);
      outcomes.add(keysOn(disk));
    }
    expect([...outcomes].sort()).toEqual(['a', 'ab', 'abc', 'abcd']);
  });

  test('loses no completed write when only the process dies', async () => {
    const outcomes = new Set<string>();
    for (let seed = 1; seed <= 20; seed++) {
      const disk = newDisk(seed);
      const store = await disk.opener(AT_ONCE).open();
      await put(store, 'a', /* sync */ false);
      void put(store, 'b', /* sync */ true);
      disk.crash(/* powerLoss */ false);
      outcomes.add(keysOn(disk));
    }
    expect([...outcomes].sort()).toEqual(['a', 'ab']);
  });

  test('stores a batch entirely or not at all', async () => {
    for (let seed = 1; seed <= 20; seed++) {
      const disk = newDisk(seed);
      const store = await disk.opener(AT_ONCE).open();
      const batch = store.batch();
      for (const key of ['a', 'b', 'c']) batch.put(Buffer.from(key), Buffer.from('1'));
      void batch.commit({ sync: true });
      disk.crash(/* powerLoss */ true);
      expect(['', 'abc']).toContain(keysOn(disk));
    }
  });

  test('refuses writes after a failed commit, which may or may not be there after reopening', async () => {
    const outcomes = new Set<string>();
    for (let seed = 1; seed <= 20; seed++) {
      const disk = newDisk(seed);
      const opener = disk.opener(AT_ONCE);
      const store = await opener.open();
      disk.failureChance = 1;
      await expect(put(store, 'a', /* sync */ true)).rejects.toThrow(StoreError);
      disk.failureChance = 0;
      await expect(put(store, 'b', /* sync */ true)).rejects.toThrow(StoreError);
      expect(await store.get(Buffer.from('a'))).toBeUndefined();
      await store.close();
      await opener.open();
      outcomes.add(keysOn(disk));
    }
    expect([...outcomes].sort()).toEqual(['', 'a']);
  });

  test('is locked while it is open, is unlocked by a crash, and reports when it is full', async () => {
    const disk = newDisk();
    const opener = disk.opener(AT_ONCE);
    const store = await opener.open();
    await expect(opener.open()).rejects.toMatchObject({ reason: 'locked' });
    disk.full = true;
    await expect(put(store, 'a', /* sync */ true)).rejects.toMatchObject({ reason: 'full' });
    expect(await opener.hasSpaceToOpen()).toBe(false);
    disk.crash(/* powerLoss */ false);
    await expect(opener.open()).rejects.toMatchObject({ reason: 'full' });
    disk.full = false;
    await opener.open();
  });

  test('can flip a bit of a value, and lists the key as damaged until it is written again', async () => {
    const disk = newDisk();
    const store = await disk.opener(AT_ONCE).open();
    await put(store, 'a', /* sync */ true);
    expect(Buffer.from(disk.flipBit(() => true)?.[0] ?? []).toString()).toBe('a');
    expect(Buffer.from((await store.get(Buffer.from('a'))) ?? []).toString()).not.toBe('1');
    expect(disk.flippedKeys()).toHaveLength(1);
    // The only key is already damaged, so there is nothing left to flip.
    expect(disk.flipBit(() => true)).toBeUndefined();
    await put(store, 'a', /* sync */ true);
    expect(disk.flippedKeys()).toHaveLength(0);
  });

  test('can be restored from a backup, or emptied', async () => {
    const disk = newDisk();
    const store = await disk.opener(AT_ONCE).open();
    await put(store, 'a', /* sync */ true);
    const backup = disk.backup();
    await put(store, 'b', /* sync */ true);
    disk.crash(/* powerLoss */ false);
    disk.restore(backup);
    expect(keysOn(disk)).toBe('a');
    disk.restore();
    expect(keysOn(disk)).toBe('');
  });
});
