// In a scan, the other replicas may send one digest instead of their page. If all digests match the
// coordinator's own page, it can skip `mergePages`. A page's `scannedTo` is its last scanned key,
// or undefined at the end of the range, and `checked` says that its checksums were verified.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { encodeRecord, extendedHeaderOf } from '../../../src/core/records/record.js';
import { matchesDigests, computePageDigest } from '../../../src/core/scans/scan-digest.js';
import { mergePages, type MergePage } from '../../../src/core/scans/scan-merge.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';

const KEYS = ['a', 'b', 'c', 'd'].map((name) => Buffer.from(name));

/**
 * An arbitrary node. `versions` has the version that it holds of each key: 0 for none, and -1 for
 * an unreadable record. `scannedKeys` is how many keys it has scanned. Most values repeat, so that
 * nodes often agree.
 */
const node = fc.record({
  versions: fc.array(fc.constantFrom(1, 1, 1, 1, 1, 1, 0, -1, 2), { minLength: 4, maxLength: 4 }),
  scannedKeys: fc.constantFrom(2, 4, 4, 4),
});

function pageOf({
  versions,
  scannedKeys,
}: {
  versions: readonly number[];
  scannedKeys: number;
}): MergePage {
  const seen = KEYS.slice(0, scannedKeys).map((key, i) => ({
    key,
    version: versions[i] as number,
  }));
  const last = KEYS[scannedKeys - 1] as Uint8Array;
  return {
    entries: seen
      .filter(({ version }) => version > 0)
      .map(({ key, version }) => {
        const wallMs = version;
        const fields = { version: { ...ZERO_VERSION, wallMs }, tombstone: false, value: key };
        return { key, record: encodeRecord(key, fields) };
      }),
    corrupt: seen.filter(({ version }) => version === -1).map(({ key }) => key),
    checked: true,
    ...(scannedKeys === KEYS.length ? {} : { scannedTo: last }),
  };
}

test('digests match a page exactly when merging all the pages would give that same page', () => {
  let agreements = 0;
  fc.assert(
    fc.property(
      node,
      fc.array(node, { maxLength: 2 }),
      fc.boolean(),
      (own, others, wholeRecords) => {
        const page = pageOf(own);
        const pages = others.map(pageOf);
        const extendedHeaders = pages.map((other) => ({
          ...other,
          entries: other.entries.map(({ key, record }) => ({
            key,
            record: extendedHeaderOf(record),
          })),
        }));
        const digests = pages.map(({ entries, ...rest }) => ({
          ...rest,
          entries: [],
          digest: computePageDigest(entries),
        }));
        // Every page serves every partition.
        const assigned = Array.from({ length: PARTITIONS }, () =>
          [0, 1, 2].slice(0, 1 + others.length),
        );
        const merged = mergePages(
          [page, ...extendedHeaders],
          assigned,
          /* reverse */ false,
          wholeRecords,
          /* keyGroups */ false,
        );
        const isAgreed =
          merged.keys.every(({ agreed }) => agreed) &&
          pages.every(({ scannedTo }) => scannedTo === page.scannedTo) &&
          page.corrupt.length === 0;
        expect(matchesDigests(page, digests)).toBe(isAgreed);
        // The digest of extended headers is the same, although they have no values.
        expect(extendedHeaders.map(({ entries }) => computePageDigest(entries))).toEqual(
          digests.map(({ digest }) => digest),
        );
        if (!isAgreed) return;
        agreements++;
        expect(merged.scannedTo).toBe(page.scannedTo);
        expect(merged.keys.every(({ isFullRecord }) => isFullRecord === wholeRecords)).toBe(true);
        expect(merged.keys.map(({ key, newest }) => ({ key, record: newest }))).toEqual(
          page.entries,
        );
      },
    ),
    { seed: 23, numRuns: 300 },
  );
  // The test would prove little if the pages rarely agreed.
  expect(agreements).toBeGreaterThan(50);
});

test('a page without a digest matches no other page', () => {
  const page = pageOf({ versions: [1, 1, 1, 1], scannedKeys: 4 });
  expect(matchesDigests(page, [page])).toBe(false);
});
