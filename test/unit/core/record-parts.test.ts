// Boundary cases of records, horizons, versions and the hybrid logical clock. The general
// properties are in record.test.ts, horizon.test.ts, version.test.ts and hlc.test.ts.
//
// A record has a header of 25 bytes, which starts with an 8-byte digest. Its optional fields are an
// expiry time (6 bytes), `changed` (the version that users see, 16 bytes), a deduplication table,
// an intent, and `leased` (it holds a ballot lease). A *proposal* is a record that a Paxos round
// wrote.

import { describe, expect, test } from 'vitest';
import xxhash from 'xxhash-wasm';
import { HybridClock } from '../../../src/core/clocks/hlc.js';
import { MAX_TTL_MS } from '../../../src/core/limits.js';
import { encodeDedupTable } from '../../../src/core/paxos/dedup-table.js';
import { checkExpiry } from '../../../src/core/records/expiry.js';
import { hash32 } from '../../../src/core/records/hash.js';
import {
  horizonVersion,
  isHidden,
  isInOrder,
  NO_HORIZON,
  NO_HORIZONS,
  readHorizons,
  writeHorizons,
} from '../../../src/core/records/horizon.js';
import {
  changedVersionOf,
  compareRecords,
  countsAsStored,
  decodeRecord,
  encodeRecord,
  formatDigest,
  hasIntent,
  haveSameHeader,
  headerOf,
  extendedHeaderOf,
  isDroppableTombstone,
  isExtendedHeader,
  isIntact,
  isPlainRecord,
  valueOffsetOf,
  type RecordFields,
} from '../../../src/core/records/record.js';
import {
  encodeVersion,
  higherVersion,
  MAX_WALL_MS,
  readVersion,
  successorOf,
  versionBelow,
  ZERO_VERSION,
  type Version,
} from '../../../src/core/records/version.js';
import { compareBytesByContent } from '../../support/equal-bytes.js';

compareBytesByContent();

const KEY = Buffer.from('k');
const at = (wallMs: number): Version => ({ ...ZERO_VERSION, wallMs });
const dedupTable = encodeDedupTable(ZERO_VERSION);
const intent = Buffer.from('intent');

function recordOf(fields: Partial<RecordFields> = {}): Uint8Array {
  return encodeRecord(KEY, { version: at(10), tombstone: false, value: Buffer.of(), ...fields });
}

describe('a record', () => {
  const FIELDS: Partial<RecordFields>[] = [
    {},
    { expiresAtMs: 2 ** 40 + 1 },
    { changed: at(5) },
    { dedupTable },
    { intent },
    { expiresAtMs: 99, changed: at(5), dedupTable, intent, leased: true },
  ];

  test.each(FIELDS)(
    'has its value at valueOffsetOf, whatever optional fields it has (case %#)',
    (fields) => {
      const record = recordOf({ ...fields, value: Buffer.from('value') });
      expect(record.subarray(valueOffsetOf(record))).toEqual(Buffer.from('value'));
    },
  );

  test.each(FIELDS)(
    'is decoded with or without a value, but not if it is truncated (case %#)',
    (fields) => {
      const value = Buffer.from('v');
      expect(decodeRecord(recordOf({ ...fields, value }))).toMatchObject({ ...fields, value });
      const record = recordOf(fields);
      expect(decodeRecord(record)).toMatchObject({ ...fields, value: Buffer.of() });
      expect(isIntact(hash32(KEY), record)).toBe(true);
      const lengths = [...record.keys()];
      expect(lengths.filter((length) => decodeRecord(record.subarray(0, length)))).toEqual([]);
    },
  );

  test('is not decoded if its deduplication table is malformed', () => {
    expect(decodeRecord(recordOf({ dedupTable: Buffer.of(1) }))).toBeUndefined();
  });

  test('that is a tombstone drops its value', () => {
    expect(recordOf({ tombstone: true, value: intent })).toEqual(recordOf({ tombstone: true }));
  });

  test.each([
    { fields: {}, length: 25, changedMs: 10 },
    { fields: { expiresAtMs: 99 }, length: 31, changedMs: 10 },
    { fields: { changed: at(5) }, length: 41, changedMs: 5 },
    { fields: { expiresAtMs: 99, changed: at(5) }, length: 47, changedMs: 5 },
  ])(
    'with the fields $fields has an extended header of $length bytes',
    ({ fields, length, changedMs }) => {
      const extendedHeader = extendedHeaderOf(recordOf({ ...fields, value: intent }));
      expect([extendedHeader.length, changedVersionOf(extendedHeader)]).toEqual([
        length,
        at(changedMs),
      ]);
      expect([
        isExtendedHeader(extendedHeader),
        isExtendedHeader(extendedHeader.subarray(0, -1)),
      ]).toEqual([true, false]);
    },
  );

  test.each([
    // `facts` says whether the record is plain, has an intent, and is a tombstone that may be
    // dropped.
    ['expires is plain', { fields: { expiresAtMs: 99 }, facts: [true, false, false] }],
    [
      'is a tombstone is plain, and may be dropped',
      { fields: { tombstone: true }, facts: [true, false, true] },
    ],
    [
      'is a tombstone with an intent is plain, but may not be dropped',
      { fields: { tombstone: true, intent }, facts: [true, true, false] },
    ],
    [
      'has a last change is not plain',
      { fields: { changed: at(5) }, facts: [false, false, false] },
    ],
    [
      'has a deduplication table is not plain',
      { fields: { dedupTable }, facts: [false, false, false] },
    ],
    ['is leased is not plain', { fields: { leased: true }, facts: [false, false, false] }],
  ])('that %s', (_, { fields, facts }) => {
    const header = headerOf(recordOf(fields));
    expect([isPlainRecord(header), hasIntent(header), isDroppableTombstone(header)]).toEqual(facts);
  });

  test('matches its own header, but neither a truncated header nor that of another record', () => {
    const record = recordOf({ value: intent });
    const others = [headerOf(record), record.subarray(0, 24), recordOf()];
    expect(others.map((other) => haveSameHeader(record, other))).toEqual([true, false, false]);
    expect(others.map((other) => haveSameHeader(other, record))).toEqual([true, false, false]);
    expect(formatDigest(record)).toBe(Buffer.from(record).toString('hex', 0, 8));
  });

  test('wins a tie of versions if it is a tombstone, and otherwise if it has an intent', () => {
    // Several values, so that the order cannot come from the digests by chance.
    for (const byte of [1, 2, 3, 4, 5, 6]) {
      const value = Buffer.of(byte);
      const version = at(byte);
      const ranked = [{}, { intent }, { tombstone: true }, { tombstone: true, intent }].map(
        (fields) => recordOf({ version, value, ...fields }),
      );
      expect(ranked.toReversed().sort(compareRecords)).toEqual(ranked);
    }
  });

  test.each([
    [
      'counts as storing the same record',
      { held: { dedupTable }, sent: { dedupTable }, counts: true },
    ],
    [
      'counts as storing an older plain write',
      { held: { version: at(11) }, sent: {}, counts: true },
    ],
    [
      'does not count as storing an older proposal',
      { held: { version: at(11) }, sent: { dedupTable }, counts: false },
    ],
    [
      'does not count as storing an older write if it is a proposal',
      { held: { version: at(11), dedupTable }, sent: {}, counts: false },
    ],
    [
      'does not count as storing an older write if it has an intent',
      { held: { version: at(11), intent }, sent: {}, counts: false },
    ],
  ])('that a replica keeps %s', (_, { held, sent, counts }) => {
    // The replica was sent `sent`, but keeps `held`. May it still acknowledge the write?
    expect(countsAsStored(recordOf(held), recordOf(sent))).toBe(counts);
  });
});

describe('a horizon', () => {
  const horizon = encodeVersion(at(10));

  test.each([
    ['hides a tombstone', { record: recordOf({ tombstone: true }), hides: true }],
    [
      'does not hide a tombstone with an intent',
      { record: recordOf({ tombstone: true, intent }), hides: false },
    ],
    [
      'hides a record that has expired by then',
      { record: recordOf({ expiresAtMs: 10 }), hides: true },
    ],
    [
      'does not hide a record that expires later',
      { record: recordOf({ expiresAtMs: 11 }), hides: false },
    ],
    [
      'does not hide a bare header, which lacks the expiry time',
      { record: headerOf(recordOf({ expiresAtMs: 10 })), hides: false },
    ],
  ])('%s', (_, { record, hides }) => {
    expect([isHidden(record, horizon), isHidden(record, NO_HORIZON)]).toEqual([hides, false]);
  });

  test('decodes to the version that an absent key has', () => {
    expect([horizon, NO_HORIZON].map(horizonVersion)).toEqual([at(10), ZERO_VERSION]);
  });

  test('state is in order only if promised >= sealed >= committed', () => {
    const states = [{}, { promised: horizon }, { sealed: horizon }, { committed: horizon }];
    const inOrder = states.map((state) => isInOrder({ ...NO_HORIZONS, ...state }));
    expect(inOrder).toEqual([true, true, false, false]);
  });

  test('state overwrites exactly its own 48 bytes', () => {
    const bytes = Buffer.alloc(50, 7);
    const state = { ...NO_HORIZONS, promised: horizon };
    writeHorizons(state, bytes, 1);
    expect([readHorizons(bytes, 1), bytes[0], bytes[49]]).toEqual([state, 7, 7]);
  });
});

describe('a version', () => {
  const last = { wallMs: 9, logical: 0xffff, writerHi: 0xffff_ffff, writerLo: 0xffff_ffff };

  test.each([
    [
      'within its last byte',
      { low: { ...at(10), writerLo: 0xfe }, steps: 1, high: { ...at(10), writerLo: 0xff } },
    ],
    ['with a carry through all its bytes', { low: last, steps: 1, high: at(10) }],
    [
      'by many steps with a carry',
      { low: { ...last, writerLo: 0xffff_fe00 }, steps: 515, high: { ...at(10), writerLo: 3 } },
    ],
  ])('can be stepped up and down %s', (_, { low, steps, high }) => {
    expect(versionBelow(high, steps)).toEqual(low);
    expect(successorOf(versionBelow(high, 1))).toEqual(high);
    expect([higherVersion(low, high), higherVersion(high, low)]).toEqual([high, high]);
  });

  test('can encode the highest wall time', () => {
    expect(readVersion(encodeVersion(at(MAX_WALL_MS)), 0)).toEqual(at(2 ** 48 - 1));
  });
});

test.each([
  ['1 ms after the stamp is accepted', { stampMs: 10, expiresAtMs: 11, message: undefined }],
  [
    'at the stamp is refused',
    {
      stampMs: 10,
      expiresAtMs: 10,
      message: 'expiresAtMs: is in the past, 0 ms before the stamp of the write',
    },
  ],
  [
    'before the stamp is refused',
    {
      stampMs: 10,
      expiresAtMs: 7,
      message: 'expiresAtMs: is in the past, 3 ms before the stamp of the write',
    },
  ],
  [
    'at the highest wall time is accepted',
    { stampMs: MAX_WALL_MS - 1, expiresAtMs: MAX_WALL_MS, message: undefined },
  ],
  [
    'beyond the highest wall time is refused',
    {
      stampMs: MAX_WALL_MS,
      expiresAtMs: MAX_WALL_MS + 1,
      message: `expiresAtMs: 1 ms after the stamp of the write, the limit is ${MAX_TTL_MS}`,
    },
  ],
])('an expiry %s', (_, { stampMs, expiresAtMs, message }) => {
  expect(checkExpiry(at(stampMs), expiresAtMs)?.message).toBe(message);
});

test('hash32 agrees with the xxHash library at the boundaries of words and 16-byte stripes', async () => {
  const library = await xxhash();
  for (const length of [3, 4, 15, 16, 17, 31, 32, 39]) {
    const bytes = Uint8Array.from({ length }, (_, i) => 255 - 5 * i);
    expect(hash32(bytes, 12_345)).toBe(library.h32Raw(bytes, 12_345));
  }
});

describe('a clock', () => {
  // The wall clock stands at 100. A clock issues stamps only up to its limit, which a node stores
  // first.
  const options = { wallMs: () => 100, writer: { hi: 1, lo: 2 }, maxDriftMs: 50 };

  test('that is restarted uses its new writer id, and issues no stamp until it has a limit again', () => {
    const clock = new HybridClock({ ...options, after: at(900) });
    clock.restartAt(at(100), { hi: 3, lo: 4 });
    expect([clock.stamp(), clock.limitMs]).toEqual([undefined, 0]);
    for (const limitMs of [100, 99]) clock.raiseLimit(limitMs);
    expect(clock.stamp()).toEqual({ wallMs: 100, logical: 1, writerHi: 3, writerLo: 4 });
  });

  test.each([
    { observedMs: 0, limitMs: 130, needsRaise: false },
    { observedMs: 101, limitMs: 130, needsRaise: true },
    { observedMs: 140, limitMs: 140, needsRaise: true },
  ])(
    'that has observed the time $observedMs asks for the limit $limitMs',
    ({ observedMs, limitMs, needsRaise }) => {
      const clock = new HybridClock({ ...options, limitMs: 110, after: ZERO_VERSION });
      clock.observe(at(observedMs));
      // The next limit is 30 ms beyond the wall clock, or the observed time if that is higher. A
      // raise is needed once fewer than 10 ms are left below the present limit of 110.
      expect([clock.nextLimitMs(30), clock.needsRaise(10)]).toEqual([limitMs, needsRaise]);
    },
  );

  test('observes versions up to maxDriftMs ahead, and any version that it has already reached', () => {
    const clock = new HybridClock({ ...options, after: ZERO_VERSION });
    expect([151, 150].map((ms) => clock.observe(at(ms)))).toEqual([false, true]);
    expect(new HybridClock({ ...options, after: at(900) }).observe(at(900))).toBe(true);
  });
});
