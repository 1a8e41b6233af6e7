// Tests records that expire. A record's `changed` field, if present, is the version that users see,
// which can be below the version at which it is stored. An expiry tombstone replaces an expired
// value on disk, to free its space.
//
// `keys`, `versions` and `recordFields` generate random inputs, and `LAW` has the fixed seed and
// the number of runs of a property.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  checkExpiry,
  buildExpiredResponse,
  expiryAfter,
  buildExpiryTombstone,
  isExpired,
} from '../../../src/core/records/expiry.js';
import { NO_BYTES } from '../../../src/core/bytes.js';
import { isHidden } from '../../../src/core/records/horizon.js';
import { isChangedAfter } from '../../../src/core/scans/snapshot-time.js';
import { hash32 } from '../../../src/core/records/hash.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import {
  changedVersionOf,
  compareRecords,
  decodeRecord,
  encodeRecord,
  expiryOf,
  HEADER_BYTES,
  headerOf,
  extendedHeaderOf,
  isExtendedHeader,
  isIntact,
  type RecordFields,
} from '../../../src/core/records/record.js';
import {
  compareVersions,
  encodeVersion,
  MAX_WALL_MS,
  VERSION_BYTES,
  type Version,
} from '../../../src/core/records/version.js';
import { keys, LAW, recordFields, versions } from './arbitraries.js';

const KEY = Buffer.from('k');
/** The size of the expiry time in a record. */
const EXPIRY_BYTES = 6;
const wallTimes = fc.integer({ min: 0, max: MAX_WALL_MS });

describe('a record with an expiry', () => {
  const expiring = fc
    .tuple(recordFields, wallTimes)
    .map(([fields, expiresAtMs]): RecordFields => ({ ...fields, expiresAtMs }));

  test('is a tombstone from the millisecond of its expiry on, and a record without an expiry never is', () => {
    fc.assert(
      fc.property(keys, recordFields, wallTimes, (key, fields, nowMs) => {
        const record = encodeRecord(key, fields);
        const { expiresAtMs } = fields;
        expect(isExpired(record, nowMs)).toBe(
          expiresAtMs !== undefined && (fields.tombstone || expiresAtMs <= nowMs),
        );
        if (expiresAtMs === undefined) return;
        expect(isExpired(record, expiresAtMs)).toBe(true);
        expect(isExpired(record, expiresAtMs - 1)).toBe(fields.tombstone);
      }),
      LAW,
    );
  });

  test('has its expiry, and the version that users see, in its extended header', () => {
    fc.assert(
      fc.property(keys, recordFields, wallTimes, (key, fields, nowMs) => {
        const record = encodeRecord(key, fields);
        const extendedHeader = extendedHeaderOf(record);
        expect(extendedHeaderOf(extendedHeader)).toBe(extendedHeader);
        expect(extendedHeader.length).toBeLessThanOrEqual(
          HEADER_BYTES + EXPIRY_BYTES + VERSION_BYTES,
        );
        expect(changedVersionOf(extendedHeader)).toEqual(fields.changed ?? fields.version);
        expect(isExtendedHeader(extendedHeader) && isExtendedHeader(record)).toBe(true);
        expect(isExtendedHeader(extendedHeader.subarray(0, -1))).toBe(false);
        expect(expiryOf(extendedHeader)).toBe(fields.expiresAtMs);
        expect(isExpired(extendedHeader, nowMs)).toBe(isExpired(record, nowMs));
        expect(compareRecords(extendedHeader, record)).toBe(0);
      }),
      LAW,
    );
  });

  test('wins or loses against other records by its version alone, whenever it expires', () => {
    fc.assert(
      fc.property(recordFields, recordFields, wallTimes, (a, b, expiresAtMs) => {
        fc.pre(compareVersions(a.version, b.version) !== 0);
        const other = encodeRecord(KEY, b);
        const order = Math.sign(compareRecords(encodeRecord(KEY, a), other));
        const dated = encodeRecord(KEY, { ...a, expiresAtMs });
        expect(Math.sign(compareRecords(dated, other))).toBe(order);
      }),
      LAW,
    );
  });

  test('is answered, once expired, as an intact tombstone with the same version and the same last change', () => {
    fc.assert(
      fc.property(keys, expiring, (key, fields) => {
        const answer = buildExpiredResponse(key, encodeRecord(key, fields));
        expect(isIntact(hash32(key), answer)).toBe(true);
        const { version, changed } = fields;
        expect(decodeRecord(answer)).toEqual({
          version,
          tombstone: true,
          leased: false,
          changed,
          value: new Uint8Array(0),
        });
      }),
      LAW,
    );
  });

  test('is answered, once expired, with the same bytes as a delete with its stamp', () => {
    const version: Version = { wallMs: 5, logical: 1, writerHi: 2, writerLo: 3 };
    const value = Buffer.from('v');
    const record = encodeRecord(KEY, { version, tombstone: false, expiresAtMs: 9, value });
    const deleted = encodeRecord(KEY, { version, tombstone: true, value });
    expect(buildExpiredResponse(KEY, record)).toEqual(deleted);
    expect(headerOf(deleted)).toEqual(deleted);
  });
});

function at(wallMs: number): Version {
  return { wallMs, logical: 0, writerHi: 0, writerLo: 0 };
}

describe('an expiry', () => {
  test('is counted from the stamp', () => {
    expect(expiryAfter(at(1_000), 30)).toBe(1_030);
  });

  test('must be 1 ms to 3,650 days after the stamp, and the error names that bound', () => {
    expect(checkExpiry(at(1_000), 1_001)).toBeUndefined();
    expect(checkExpiry(at(1_000), 1_000 + MAX_TTL_MS)).toBeUndefined();
    const problems = [1_000, 400, 1_001 + MAX_TTL_MS].map((expiresAtMs) =>
      checkExpiry(at(1_000), expiresAtMs),
    );
    expect(problems.map((problem) => [problem?.code, problem?.message])).toEqual([
      ['INVALID_ARGUMENT', 'expiresAtMs: is in the past, 0 ms before the stamp of the write'],
      ['INVALID_ARGUMENT', 'expiresAtMs: is in the past, 600 ms before the stamp of the write'],
      [
        'INVALID_ARGUMENT',
        'expiresAtMs: 315360000001 ms after the stamp of the write, the limit is 315360000000',
      ],
    ]);
    expect(checkExpiry(at(MAX_WALL_MS), MAX_WALL_MS + 1)?.code).toBe('INVALID_ARGUMENT');
  });
});

describe('an expiry tombstone', () => {
  const expiring = recordFields.filter((one) => !one.tombstone && one.expiresAtMs !== undefined);
  const pairs = fc.tuple(keys, expiring).map(([key, fields]) => {
    const value = encodeRecord(key, fields);
    return { key, value, tombstone: buildExpiryTombstone(key, value) };
  });

  test('wins over its value, keeps all other fields, and has expired by every clock', () => {
    fc.assert(
      fc.property(pairs, ({ value, tombstone }) => {
        expect(compareRecords(tombstone, value)).toBeGreaterThan(0);
        const emptied = { ...decodeRecord(value), tombstone: true, value: NO_BYTES };
        expect(decodeRecord(tombstone)).toEqual(emptied);
        expect(isExpired(tombstone, 0)).toBe(true);
      }),
      LAW,
    );
  });

  test('is hidden by the same horizons as its value', () => {
    fc.assert(
      fc.property(pairs, versions.map(encodeVersion), ({ value, tombstone }, horizon) => {
        expect(isHidden(tombstone, horizon)).toBe(isHidden(value, horizon));
      }),
      LAW,
    );
  });

  test('counts as a later change for every snapshot in which its value is live', () => {
    fc.assert(
      fc.property(pairs, ({ value, tombstone }) => {
        const expiresAtMs = expiryOf(value) as number;
        expect(isChangedAfter(tombstone, expiresAtMs - 1)).toBe(true);
        expect(isChangedAfter(tombstone, expiresAtMs)).toBe(isChangedAfter(value, expiresAtMs));
      }),
      LAW,
    );
  });
});
