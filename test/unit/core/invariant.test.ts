// The product's internal assertions (`invariant`). `expectFailedAssertion` runs a function, and
// expects a failed assertion whose message contains the given text.

import { expect, test } from 'vitest';
import { invariant } from '../../../src/core/invariant.js';
import {
  RESULT_CODES,
  encodeDedupTable,
  MAX_DEDUP_ENTRIES,
} from '../../../src/core/paxos/dedup-table.js';
import { decide } from '../../../src/core/paxos/linear-decision.js';
import { PARTITIONS } from '../../../src/core/cluster/placement.js';
import { encodeRecord } from '../../../src/core/records/record.js';
import { mergePages } from '../../../src/core/scans/scan-merge.js';
import { ZERO_VERSION, type Version } from '../../../src/core/records/version.js';
import { takeFailedAssertions, expectFailedAssertion } from '../../support/assertions.js';

const INTERNAL_ERROR = expect.objectContaining({ code: 'INTERNAL' }) as Error;

const at = (wallMs: number): Version => ({ ...ZERO_VERSION, wallMs });

test('encoding a deduplication table with too many entries fails an assertion', () => {
  const entries = Array.from({ length: MAX_DEDUP_ENTRIES + 1 }, (_, i) => ({
    id: at(i),
    result: RESULT_CODES.applied,
    version: at(i),
  }));
  expectFailedAssertion(() => encodeDedupTable(ZERO_VERSION, entries), 'has room for');
  expect(encodeDedupTable(ZERO_VERSION, entries.slice(1))).toBeInstanceOf(Uint8Array);
});

test('deciding a request whose id is not below the ballot fails an assertion', () => {
  const change = { kind: 'write', next: { value: Buffer.from('v') } } as const;
  const prepared = { record: undefined, horizon: ZERO_VERSION, nowMs: 9, maxAcceptedWallMs: 509 };
  const request = { key: Buffer.from('k'), id: at(5), change };
  expectFailedAssertion(() => decide(request, { ...prepared, ballot: at(5) }), 'above the id');
  expect(decide(request, { ...prepared, ballot: at(6) }).kind).toBe('propose');
});

test('a scan fails with INTERNAL if a page has its keys out of order', () => {
  const entries = ['b', 'a'].map((name) => {
    const key = Buffer.from(name);
    const fields = { version: at(1), tombstone: false, value: key };
    return { key, record: encodeRecord(key, fields) };
  });
  // Page 0 serves every partition. Its keys descend, which is right only for a reverse scan.
  const assigned = Array.from({ length: PARTITIONS }, () => [0]);
  const merge = (reverse: boolean) =>
    mergePages(
      [{ entries, corrupt: [], checked: true }],
      assigned,
      reverse,
      /* hasFullRecords */ true,
      /* keyGroups */ false,
    );
  expect(() => merge(false)).toThrow(INTERNAL_ERROR);
  expect(merge(true).keys).toHaveLength(2);
});

test('a failed assertion is recorded, and its error leaves open whether the request took effect', () => {
  expect(() => invariant(false, 'wrong')).toThrow(
    expect.objectContaining({ code: 'INTERNAL', outcome: 'unknown' }) as Error,
  );
  expect(takeFailedAssertions()).toEqual(['wrong']);
});
