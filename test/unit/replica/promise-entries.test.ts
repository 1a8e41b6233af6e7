// Paxos promises are stored in *entries*, each with the promises of one commit. A promise is *live*
// until a record or a horizon reaches its ballot. Entries with few live promises are rewritten.
//
// `raise` makes a promise, and `entries.write` adds the new ones to a batch. `ballotAt(n)` and
// `recordOf(key, n)` have the same version. The `false` that many calls take turns key groups off.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { NO_HORIZON, type HorizonState } from '../../../src/core/records/horizon.js';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { partitionOf, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { createMemoryStoreOpener } from '../../../src/io/memory-store.js';
import type { GroupKeyState } from '../../../src/replica/commit/group-key-state.js';
import { promisesKey, recordKey } from '../../../src/replica/store/layout.js';
import { RECENT_ENTRIES } from '../../../src/replica/paxos/promise-entries.js';
import { PromisedBallots } from '../../../src/replica/paxos/promised-ballots.js';
import { loadPromises, sealPromises } from '../../../src/replica/paxos/stored-promises.js';
import { bytes, recordOf } from './fixtures.js';
import { timeOfBallot, ballotAt, entriesIn, KEYS } from './promise-fixtures.js';

describe('entries of promises', () => {
  test('hold at most twice the live promises plus those of the newest commits, however many rounds are abandoned', async () => {
    const commit = fc.record({
      newPromises: fc.nat({ max: 40 }),
      /** How many of every ten rounds are abandoned, so that their promises stay live. */
      abandonedInTen: fc.constantFrom(0, 1, 1, 1, 1, 1, 1, 9),
    });
    const commits = fc.array(commit, { minLength: 80, maxLength: 100 });
    await fc.assert(
      fc.asyncProperty(commits, fc.nat({ max: 40 }), async (history, restartAt) => {
        const store = await createMemoryStoreOpener().open();
        let promises = new PromisedBallots(false);
        let inFlight: Buffer[] = [];
        let next = 0;
        /** Commits a batch with the due promises, and with records that end those of these keys. */
        const write = async (fulfilled: readonly Buffer[]): Promise<void> => {
          const batch = store.batch();
          for (const key of fulfilled) batch.put(recordKey(key), recordOf(key, 10));
          promises.entries.write(batch);
          await batch.commit({ sync: true });
          promises.entries.onSynced();
          for (const key of fulfilled) promises.endIfReached(keyStateOf(key), recordOf(key, 10));
        };
        const restart = async (): Promise<void> => {
          const { size } = promises;
          promises = new PromisedBallots(false, await loadPromises(store, [], false));
          expect(promises.size).toBe(size);
        };
        const abandoned: Buffer[] = [];
        for (const [at, { newPromises, abandonedInTen }] of history.entries()) {
          abandoned.push(...inFlight.filter((_, i) => i % 10 < abandonedInTen));
          const completed = inFlight.filter((_, i) => i % 10 >= abandonedInTen);
          inFlight = Array.from({ length: newPromises }, () => bytes(`key ${next++}`));
          for (const key of inFlight) promises.raise(key, hashKey(key, false), ballotAt(10));
          await write(completed);
          if (at === restartAt) await restart();
        }
        // The next batch writes live promises again, and the one after it deletes their old
        // entry.
        // `allowance` is the most promises that the newest entries, which are exempt, can hold.
        const expectBoundedSize = async (allowance: number): Promise<void> => {
          await write([]);
          await write([]);
          const sizes = (await loadPromises(store, [], false)).map(({ size }) => size);
          const size = sizes.reduce((sum, one) => sum + one, 0);
          expect(size).toBeLessThanOrEqual(2 * promises.size + allowance);
          expect(sizes.length).toBeLessThanOrEqual(promises.size);
        };
        // A commit has at most 40 new promises.
        await expectBoundedSize(RECENT_ENTRIES * 40);
        // After a restart, no entry is exempt.
        await restart();
        await expectBoundedSize(0);
        // Make the exempt entries hold one promise each, and then end nine in ten abandoned
        // promises.
        for (let i = 0; i < RECENT_ENTRIES; i++) {
          promises.raise(
            bytes(`key ${next}`),
            hashKey(bytes(`key ${next++}`), false),
            ballotAt(10),
          );
          await write([]);
        }
        await write(abandoned.filter((_, i) => i % 10 > 0));
        await expectBoundedSize(RECENT_ENTRIES);
      }),
      { numRuns: 8, seed: 4 },
    );
  });

  test('that a horizon passes while their batch is written are deleted by the next one', async () => {
    const store = await createMemoryStoreOpener().open();
    const promises = new PromisedBallots(false);
    const [key] = KEYS as [Buffer];
    promises.raise(key, hashKey(key, false), ballotAt(10));
    for (const passed of [true, false]) {
      const batch = store.batch();
      promises.entries.write(batch);
      if (passed) promises.endUpToHorizon(partitionOf(hashKey(key, false)), ballotAt(10));
      await batch.commit({ sync: true });
      promises.entries.onSynced();
      expect(await entriesIn(store)).toHaveLength(passed ? 1 : 0);
    }
  });

  test('restore the highest promise of each key at a start, with its in-doubt flag', () => {
    const [key] = KEYS as [Buffer];
    const keyHash = hashKey(key, false);
    const IN_DOUBT = true;
    const entry = (number: number, atMs: number, isInDoubt: boolean) => {
      return { number, size: 1, promises: [{ key, ballot: ballotAt(atMs), isInDoubt }] };
    };
    const risen = new PromisedBallots(false, [entry(1, 10, IN_DOUBT), entry(2, 20, !IN_DOUBT)]);
    expect([timeOfBallot(risen.of(key, keyHash)), risen.checkNotInDoubt({ key, keyHash })]).toEqual(
      [20, undefined],
    );
    const fallen = new PromisedBallots(false, [entry(1, 20, IN_DOUBT), entry(2, 10, !IN_DOUBT)]);
    expect(timeOfBallot(fallen.of(key, keyHash))).toBe(20);
    expect(fallen.checkNotInDoubt({ key, keyHash })).toMatchObject({ kind: 'refused' });
    // A key in doubt needs a round at once, so `collectUnsettled` lists it.
    expect([
      risen.collectUnsettled(/* limit */ 1).length,
      fallen.collectUnsettled(/* limit */ 1).length,
    ]).toEqual([0, 1]);
  });

  test('are all found again if one commit has more promises than fit into an entry', async () => {
    const store = await createMemoryStoreOpener().open();
    const promises = new PromisedBallots(false);
    const keys = Array.from({ length: 2_100 }, (_, i) => bytes(`key ${i}`));
    for (const key of keys) promises.raise(key, hashKey(key, false), ballotAt(10));
    const batch = store.batch();
    promises.entries.write(batch);
    await batch.commit({ sync: true });
    const entries = await loadPromises(store, [], false);
    // An entry takes at most 1,024 promises.
    expect(entries.map(({ size }) => size)).toEqual([1_024, 1_024, 52]);
    const after = new PromisedBallots(false, entries);
    expect(keys.every((key) => after.of(key, hashKey(key, false)) !== undefined)).toBe(true);
  });

  test('lose at a start the promises that a stored record or a committed horizon has reached', async () => {
    const store = await createMemoryStoreOpener().open();
    const [reached, belowHorizon, live, damaged] = KEYS as [Buffer, Buffer, Buffer, Buffer];
    const promises = KEYS.map((key) => ({ key, ballot: ballotAt(10) }));
    // A record that fails its checksum ends no promise.
    const broken = Buffer.from(recordOf(damaged, 10));
    broken[broken.length - 1] = 0xff;
    await store
      .batch()
      .put(promisesKey(7), sealPromises(7, promises))
      .put(recordKey(reached), recordOf(reached, 10))
      .put(recordKey(live), recordOf(live, 9))
      .put(recordKey(damaged), broken)
      .commit({ sync: true });
    const horizon = ballotAt(10);
    // A horizon that is not committed may still be released.
    const sealed = { promised: horizon, sealed: horizon, committed: NO_HORIZON };
    const horizons: HorizonState[] = Array.from({ length: PARTITIONS }, () => sealed);
    horizons[partitionOf(hashKey(belowHorizon, false))] = { ...sealed, committed: horizon };
    const [entry] = await loadPromises(store, horizons, false);
    expect(entry).toMatchObject({ number: 7, size: 4 });
    expect(entry?.promises.map(({ key }) => Buffer.from(key))).toEqual([live, damaged]);
  });

  test('that fail their checksum are reported as damage', async () => {
    const store = await createMemoryStoreOpener().open();
    const sealed = Buffer.from(sealPromises(1, [{ key: bytes('k'), ballot: ballotAt(10) }]));
    sealed[9] = (sealed[9] as number) ^ 1;
    await store.batch().put(promisesKey(1), sealed).commit({ sync: true });
    await expect(loadPromises(store, [], false)).rejects.toMatchObject({
      reason: 'corrupt',
      message: expect.stringContaining('a stored Paxos promise fails its checksum') as unknown,
    });
  });
});

function keyStateOf(key: Buffer): GroupKeyState {
  const keyHash = hashKey(key, false);
  const nothing = { next: undefined, stored: undefined, failure: undefined, winner: undefined };
  return { key, keyHash, ...nothing };
}
