// `mergePages` combines the pages that several nodes return for a scan. The first node that serves
// a partition sends whole records if `wholeRecords` is set, and the others send headers. A page's
// `scannedTo` is its last scanned key, and `checked` says that its checksums need no further check.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { hashKey } from '../../../src/core/cluster/key-groups.js';
import { compareKeys } from '../../../src/core/scans/key-range.js';
import { PARTITIONS, partitionOf } from '../../../src/core/cluster/placement.js';
import { compareRecords, encodeRecord, headerOf } from '../../../src/core/records/record.js';
import { mergePages, type MergePage } from '../../../src/core/scans/scan-merge.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

const KEYS = Array.from({ length: 12 }, (_, i) => Buffer.from(`key-${String(i).padStart(2, '0')}`));

/** Version 3 is a tombstone, so that the merge sees both kinds of record. */
function recordOf(key: Uint8Array, version: number): Uint8Array {
  return encodeRecord(key, {
    version: { ...ZERO_VERSION, wallMs: version },
    tombstone: version === 3,
    value: Buffer.from(`v${version}`),
  });
}

interface Node {
  /** The version that the node holds of each key: 0 for none, -1 for an unreadable record. */
  readonly held: readonly number[];
  /** How many keys the node has scanned. All of them if this exceeds their number. */
  readonly scannedKeys: number;
}

const scans = fc.record({
  nodes: fc.array(
    fc.record({
      held: fc.array(fc.integer({ min: -1, max: 4 }), { minLength: 12, maxLength: 12 }),
      scannedKeys: fc.integer({ min: 1, max: 16 }),
    }),
    { minLength: 1, maxLength: 4 },
  ),
  copies: fc.integer({ min: 1, max: 3 }),
  reverse: fc.boolean(),
  wholeRecords: fc.boolean(),
});

/**
 * Returns, for each partition, the nodes that serve it. They differ from one partition to the next.
 */
function assignedOf(nodes: number, copies: number): number[][] {
  return Array.from({ length: PARTITIONS }, (_, partition) =>
    Array.from({ length: Math.min(copies, nodes) }, (_unused, i) => (partition + i) % nodes),
  );
}

/** Returns the page that `node`, whose index is `nodeIndex`, sends for its partitions. */
function pageOf(
  node: Node,
  nodeIndex: number,
  assigned: readonly (readonly number[])[],
  reverse: boolean,
  wholeRecords: boolean,
): MergePage {
  const keys = reverse ? KEYS.toReversed() : KEYS;
  const seen = keys.slice(0, node.scannedKeys);
  const entries: { key: Uint8Array; record: Uint8Array }[] = [];
  const corrupt: Uint8Array[] = [];
  for (const key of seen) {
    const answering = assigned[partitionOf(hashKey(key, /* keyGroups */ false))] ?? [];
    const version = node.held[KEYS.indexOf(key)] as number;
    if (!answering.includes(nodeIndex) || version === 0) continue;
    const record = recordOf(key, version);
    if (version === -1) corrupt.push(key);
    else {
      const whole = wholeRecords && answering[0] === nodeIndex;
      entries.push({ key, record: whole ? record : headerOf(record) });
    }
  }
  const last = seen.at(-1);
  return node.scannedKeys < keys.length && last !== undefined
    ? { entries, corrupt, checked: nodeIndex === 0, scannedTo: last }
    : { entries, corrupt, checked: nodeIndex === 0 };
}

test('a merge agrees with a simple reference, key by key, as far as all nodes have scanned', () => {
  fc.assert(
    fc.property(scans, ({ nodes, copies, reverse, wholeRecords }) => {
      const assigned = assignedOf(nodes.length, copies);
      const pages = nodes.map((node, nodeIndex) =>
        pageOf(node, nodeIndex, assigned, reverse, wholeRecords),
      );
      const merged = mergePages(pages, assigned, reverse, wholeRecords, /* keyGroups */ false);

      const keys = reverse ? KEYS.toReversed() : KEYS;
      const least = Math.min(...nodes.map(({ scannedKeys }) => scannedKeys));
      expect(merged.scannedTo).toEqual(least < keys.length ? keys[least - 1] : undefined);
      const expected = keys.slice(0, least).flatMap((key) => {
        const answering = assigned[partitionOf(hashKey(key, /* keyGroups */ false))] as number[];
        const versions = answering.map(
          (nodeIndex) => nodes[nodeIndex]?.held[KEYS.indexOf(key)] as number,
        );
        if (versions.every((version) => version === 0)) return [];
        const newest = Math.max(...versions);
        return [
          {
            key: key.toString(),
            newest: newest > 0 ? newest : undefined,
            whole: wholeRecords && newest > 0 && versions[0] === newest,
            agreed: newest > 0 && versions.every((version) => version === newest),
            corrupt: versions.includes(-1),
          },
        ];
      });
      const actual = merged.keys.map(({ key, newest, isFullRecord, agreed, corrupt }) => ({
        key: Buffer.from(key).toString(),
        newest:
          newest === undefined
            ? undefined
            : [1, 2, 3, 4].find((v) => compareRecords(recordOf(key, v), newest) === 0),
        whole: isFullRecord,
        agreed,
        corrupt,
      }));
      expect(actual).toEqual(expected);
      for (const { key, newest, isFullRecord } of merged.keys) {
        if (isFullRecord && newest !== undefined) {
          // `compareKeys` compares all bytes, so this shows that the value is there too.
          expect([1, 2, 3, 4].some((v) => compareKeys(recordOf(key, v), newest) === 0)).toBe(true);
        }
      }
    }),
    { seed: 11, numRuns: 500 },
  );
});

test('a whole record whose checksum fails counts as a key that the node cannot read', () => {
  const key = KEYS[0] as Uint8Array;
  const damaged = Uint8Array.from(recordOf(key, 2));
  damaged[damaged.length - 1] = 0;
  const assigned = assignedOf(/* nodes */ 1, /* copies */ 1);
  const { keys } = mergePages(
    [{ entries: [{ key, record: damaged }], corrupt: [], checked: false }],
    assigned,
    /* reverse */ false,
    /* hasFullRecords */ true,
    /* keyGroups */ false,
  );
  expect(keys).toMatchObject([{ newest: undefined, agreed: false, corrupt: true }]);
});

test('entries of partitions that a node was not asked for are ignored', () => {
  const key = KEYS[0] as Uint8Array;
  const assigned = Array.from({ length: PARTITIONS }, () => [0]);
  const stray = { entries: [{ key, record: recordOf(key, 4) }], corrupt: [key], checked: true };
  const nothing = { entries: [], corrupt: [], checked: true };
  const { keys } = mergePages(
    [nothing, stray],
    assigned,
    /* reverse */ false,
    /* hasFullRecords */ true,
    /* keyGroups */ false,
  );
  expect(keys).toEqual([]);
});
