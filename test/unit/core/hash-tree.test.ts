// A partition's hash tree has three levels: the root, groups, and segments. `toggle` XORs a
// record's digest, its first 8 bytes, into a segment, so the same call adds and removes a record.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import type { KeyHash } from '../../../src/core/cluster/key-groups.js';
import {
  combineDigests,
  GROUPS,
  HashTree,
  SEGMENTS,
  SEGMENTS_PER_GROUP,
  segmentOf,
  TREE_DIGEST_BYTES,
} from '../../../src/core/hash-tree.js';
import { addPartition, emptyPartitionSet } from '../../../src/core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { HEADER_BYTES } from '../../../src/core/records/record.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

const header = fc.uint8Array({ minLength: HEADER_BYTES, maxLength: HEADER_BYTES });
const segment = fc.nat(SEGMENTS - 1);

interface Levels {
  readonly root: Uint8Array;
  readonly groups: Uint8Array;
  readonly segments: Uint8Array;
}

function levelsOf(tree: HashTree): Levels {
  const root = new Uint8Array(TREE_DIGEST_BYTES);
  const groups = new Uint8Array(GROUPS * TREE_DIGEST_BYTES);
  const segments = new Uint8Array(SEGMENTS * TREE_DIGEST_BYTES);
  tree.writeRoot(root, 0);
  for (let i = 0; i < GROUPS; i++) tree.writeGroup(i, groups, i * TREE_DIGEST_BYTES);
  for (let i = 0; i < SEGMENTS; i++) tree.writeSegment(i, segments, i * TREE_DIGEST_BYTES);
  return { root, groups, segments };
}

/** The XOR of `count` digests, beginning with number `from`. */
function xor(digests: Uint8Array, from: number, count: number): Uint8Array {
  const sum = new Uint8Array(TREE_DIGEST_BYTES);
  const at = from * TREE_DIGEST_BYTES;
  for (let i = at; i < at + count * TREE_DIGEST_BYTES; i++) {
    sum[i % TREE_DIGEST_BYTES] = (sum[i % TREE_DIGEST_BYTES] as number) ^ (digests[i] as number);
  }
  return sum;
}

describe('a hash tree', () => {
  test('has the XOR of the level below in every level, and does not depend on the order of changes', () => {
    fc.assert(
      fc.property(fc.array(fc.tuple(segment, header), { maxLength: 40 }), (changes) => {
        const one = new HashTree();
        const other = new HashTree();
        for (const [segmentIndex, record] of changes) one.toggle(segmentIndex, record);
        for (const [segmentIndex, record] of changes.toReversed())
          other.toggle(segmentIndex, record);
        const { root, groups, segments } = levelsOf(one);
        expect(levelsOf(other)).toEqual({ root, groups, segments });
        expect(xor(groups, 0, GROUPS)).toEqual(root);
        for (let group = 0; group < GROUPS; group++) {
          expect(xor(segments, group * SEGMENTS_PER_GROUP, SEGMENTS_PER_GROUP)).toEqual(
            groups.subarray(group * TREE_DIGEST_BYTES, (group + 1) * TREE_DIGEST_BYTES),
          );
        }
      }),
      { seed: 1, numRuns: 30 },
    );
  });

  test('keeps no trace of a removed record, so its root is the digest of the only record left', () => {
    fc.assert(
      fc.property(segment, header, header, (segmentIndex, before, after) => {
        const tree = new HashTree();
        tree.toggle(segmentIndex, before);
        tree.toggle(segmentIndex, before);
        tree.toggle(segmentIndex, after);
        const { root, segments } = levelsOf(tree);
        expect(root).toEqual(after.subarray(0, TREE_DIGEST_BYTES));
        expect(xor(segments, segmentIndex, 1)).toEqual(root);
      }),
      { seed: 2, numRuns: 30 },
    );
  });

  test('updates the levels above when a segment is copied from another tree', () => {
    fc.assert(
      fc.property(
        segment,
        header,
        header,
        segment,
        header,
        (segmentIndex, before, after, otherSegment, other) => {
          // `copied` has its segment replaced by a copy, and must end up equal to `toggled`.
          const [copied, toggled] = [new HashTree(), new HashTree()];
          for (const tree of [copied, toggled]) tree.toggle(otherSegment, other);
          copied.toggle(segmentIndex, before);
          const source = new HashTree();
          if (otherSegment === segmentIndex) source.toggle(segmentIndex, other);
          source.toggle(segmentIndex, after);
          // The segment travels as bytes, from `source` to `decoded`.
          const decoded = new HashTree();
          const digest = new Uint8Array(TREE_DIGEST_BYTES);
          source.writeSegment(segmentIndex, digest, 0);
          decoded.readSegment(segmentIndex, digest, 0);
          expect(decoded.equalsSegment(segmentIndex, source)).toBe(true);
          copied.copySegment(segmentIndex, decoded);
          toggled.toggle(segmentIndex, after);
          expect(levelsOf(copied)).toEqual(levelsOf(toggled));
        },
      ),
      { seed: 3, numRuns: 30 },
    );
  });

  test("takes under 8 MB for all partitions, and picks a key's segment by other hash bits than its partition", () => {
    expect(PARTITIONS * new HashTree().sizeBytes).toBeLessThan(8_000_000);
    // Bits 24 to 31 of the hash select the partition, and bits 13 to 23 the segment.
    expect([0, 0xffffff, 0xff001fff].map(segmentOf)).toEqual([0, SEGMENTS - 1, 0]);
    expect(partitionOf(0xff002000 as KeyHash) === 255 && segmentOf(0xff002000) === 1).toBe(true);
  });
});

describe('the digest of several partitions', () => {
  test('depends on which partition has which digest', () => {
    const [some, others] = [emptyPartitionSet(), emptyPartitionSet()];
    for (const partition of [3, 200]) addPartition(some, partition);
    for (const partition of [3, 201]) addPartition(others, partition);
    const digests = Uint8Array.from({ length: 16 }, (_, i) => i);
    const swapped = Uint8Array.from([...digests.subarray(8), ...digests.subarray(0, 8)]);
    const combined = [
      combineDigests(some, digests),
      combineDigests(some, swapped),
      combineDigests(others, digests),
    ].map((digest) => Buffer.from(digest).toString('hex'));
    expect(new Set(combined).size).toBe(3);
    // Nodes send this digest to each other, so every release must compute the same one.
    expect(combined[0]).toBe('d7ef9c89745a0b72');
  });
});
