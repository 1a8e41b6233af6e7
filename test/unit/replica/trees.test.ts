// Tests the Merkle trees, one per partition. `treesOnDisk` computes the expected trees from the
// records. `recordFor` with the kind `expire` builds a value that expires at ten times its `atMs`.
// `trees.replace(keyHash, old, new)` accounts for a change of a record.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { hashKey, type KeyHash } from '../../../src/core/cluster/key-groups.js';
import { HashTree, SEGMENTS } from '../../../src/core/hash-tree.js';
import { partitionOf } from '../../../src/core/cluster/placement.js';
import { ALL_RECORDS } from '../../../src/replica/store/layout.js';
import { Trees } from '../../../src/replica/merkle/trees.js';
import { createFaultyDisk } from './faulty-disk.js';
import { applyCall, bytes, openTestReplica, START_WALL_MS, type TestReplica } from './fixtures.js';
import { ALL_PARTITIONS, crash, recordFor, summarizeTrees, treesOnDisk } from './tree-fixtures.js';

const keys = Array.from({ length: 12 }, (_, i) => bytes(`key/${i}`));

/** Writes, deletes and records that expire, of few keys and versions. */
const write = fc.record({
  key: fc.constantFrom(...keys),
  atMs: fc.nat(9),
  kind: fc.constantFrom('put', 'delete', 'expire'),
});

describe('the trees of a replica', () => {
  test('equal those computed from its disk, after any writes, failures and crashes, even during a rebuild', async () => {
    const step = fc.oneof(
      {
        weight: 8,
        arbitrary: fc.record({
          kind: fc.constant('writes' as const),
          writes: fc.array(write, { maxLength: 6 }),
        }),
      },
      {
        weight: 1,
        // 'lost' and 'written' fail the next commit, and say what becomes of its batch. 'finish
        // load' unblocks the index load, which rebuilds the trees after a crash.
        arbitrary: fc.record({ kind: fc.constantFrom('crash', 'finish load', 'lost', 'written') }),
      },
    );
    await fc.assert(
      fc.asyncProperty(fc.array(step, { minLength: 1, maxLength: 14 }), async (steps) => {
        const disk = createFaultyDisk();
        let node: TestReplica = await openTestReplica(disk);
        let resumeLoad: (() => void) | undefined;
        for (const one of steps) {
          switch (one.kind) {
            case 'writes':
              for (const each of 'writes' in one ? one.writes : []) {
                node.replica.apply(applyCall(each.key, recordFor(each)), 0);
              }
              await node.time.runReady();
              break;
            case 'lost':
            case 'written':
              disk.failNextCommit = one.kind;
              break;
            case 'finish load':
              resumeLoad?.();
              disk.indexLoadGate = undefined;
              await node.time.runReady();
              break;
            case 'crash':
              // Let the store be reopened first, if a commit has failed.
              await node.time.advance(5_000);
              await crash(disk);
              // The next steps run while the index load has its snapshot, but has not read from it
              // yet.
              disk.indexLoadGate = new Promise((resolve) => {
                resumeLoad = resolve;
              });
              node = await openTestReplica(disk);
          }
        }
        disk.failNextCommit = undefined;
        resumeLoad?.();
        disk.indexLoadGate = undefined;
        await node.time.advance(5_000);
        expect(node.replica.trees.ready).toBe(true);
        expect(summarizeTrees(node.replica.trees)).toEqual(
          summarizeTrees(await treesOnDisk(disk.store)),
        );
      }),
      { seed: 11, numRuns: 60 },
    );
  });

  test('are equal on two replicas exactly if their records are equal, in whatever order they were written', async () => {
    await fc.assert(
      fc.asyncProperty(fc.array(write), fc.array(write), async (some, others) => {
        const storeAndRead = async (writes: typeof some) => {
          const disk = createFaultyDisk();
          const node = await openTestReplica(disk);
          for (const each of writes) node.replica.apply(applyCall(each.key, recordFor(each)), 0);
          await node.time.runReady();
          const cursor = disk.store.cursor(ALL_RECORDS);
          return { trees: node.replica.trees, records: await cursor.next(1_000) };
        };
        const one = await storeAndRead(some);
        const other = await storeAndRead(others);
        const reversed = await storeAndRead([...some, ...others].toReversed());
        const both = await storeAndRead([...some, ...others]);
        const differs =
          Buffer.compare(
            one.trees.combinedDigest(ALL_PARTITIONS),
            other.trees.combinedDigest(ALL_PARTITIONS),
          ) !== 0;
        expect(differs).toBe(JSON.stringify(one.records) !== JSON.stringify(other.records));
        expect(both.trees.combinedDigest(ALL_PARTITIONS)).toEqual(
          reversed.trees.combinedDigest(ALL_PARTITIONS),
        );
      }),
      { seed: 12, numRuns: 40 },
    );
  });

  test('take less than 8 MB with keys in every segment', () => {
    const trees = new Trees();
    const record = recordFor({ key: bytes('key'), atMs: 1, kind: 'put' });
    for (let partition = 0; partition < 256; partition++) {
      for (let segment = 0; segment < SEGMENTS; segment++) {
        // A key hash has its partition in the top 8 bits, and its segment in the next 11.
        trees.replace((((partition << 24) | (segment << 13)) >>> 0) as KeyHash, undefined, record);
      }
    }
    const tree = new HashTree();
    for (let segment = 0; segment < SEGMENTS; segment++) tree.toggle(segment, record);
    expect(trees.matchesSegment(255, SEGMENTS - 1, tree)).toBe(true);
    expect(trees.totals().records).toBe(256 * SEGMENTS);
    expect(trees.sizeBytes).toBeGreaterThan(4_000_000);
    expect(trees.sizeBytes).toBeLessThan(8_000_000);
  });

  test('track the earliest time at which a horizon could drop a record, and never report too late a time', () => {
    const trees = new Trees();
    trees.markReady();
    const key = bytes('key');
    const keyHash = hashKey(key, /* keyGroups */ false);
    const partition = partitionOf(keyHash);
    const earliestDropMs = () => trees.dropTimes(partition).earliestMs;
    expect(earliestDropMs()).toBe(Infinity);
    const gone = recordFor({ key, atMs: 5, kind: 'delete' });
    const expiring = recordFor({ key, atMs: 7, kind: 'expire' });
    trees.replace(keyHash, undefined, gone);
    expect(earliestDropMs()).toBe(START_WALL_MS + 5);
    // The time may stay too early as long as any record can be dropped.
    trees.replace(keyHash, gone, expiring);
    expect(earliestDropMs()).toBe(START_WALL_MS + 5);
    trees.replace(keyHash, expiring, recordFor({ key, atMs: 8, kind: 'put' }));
    expect(earliestDropMs()).toBe(Infinity);
    trees.replace(keyHash, undefined, expiring);
    expect(earliestDropMs()).toBe(START_WALL_MS + 70);
  });
});

test('trees can be saved even if more records were subtracted than counted', () => {
  const trees = new Trees();
  const [key] = keys as [Buffer];
  const gone = (kind: string) => recordFor({ key, atMs: 1, kind });
  for (const kind of ['delete', 'expire'])
    trees.replace(hashKey(key, false), gone(kind), undefined);
  const saved = Buffer.from(trees.save(partitionOf(hashKey(key, false))) as Uint8Array);
  const loaded = new Trees();
  loaded.load(partitionOf(hashKey(key, false)), saved);
  expect(loaded.counts(partitionOf(hashKey(key, false)))).toMatchObject({
    records: 0,
    tombstones: 0,
    expiring: 0,
  });
});
