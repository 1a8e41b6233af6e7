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

  test.each(FIELDS)('tells where its value begins (%#)', (fields) => {
    const record = recordOf({ ...fields, value: Buffer.from('value') });
    expect(record.subarray(valueOffsetOf(record))).toEqual(Buffer.from('value'));
  });

  test.each(FIELDS)('is decoded with or without a value, but not if cut (%#)', (fields) => {
    const value = Buffer.from('v');
    expect(decodeRecord(recordOf({ ...fields, value }))).toMatchObject({ ...fields, value });
    const record = recordOf(fields);
    expect(decodeRecord(record)).toMatchObject({ ...fields, value: Buffer.of() });
    expect(isIntact(hash32(KEY), record)).toBe(true);
    const lengths = [...record.keys()];
    expect(lengths.filter((length) => decodeRecord(record.subarray(0, length)))).toEqual([]);
  });

  test('is not decoded with a table that cannot be one', () => {
    expect(decodeRecord(recordOf({ dedupTable: Buffer.of(1) }))).toBeUndefined();
  });

  test('that is a tombstone drops its value', () => {
    expect(recordOf({ tombstone: true, value: intent })).toEqual(recordOf({ tombstone: true }));
  });

  test.each([
    [{}, 25, 10],
    [{ expiresAtMs: 99 }, 31, 10],
    [{ changed: at(5) }, 41, 5],
    [{ expiresAtMs: 99, changed: at(5) }, 47, 5],
  ])('with %j has an extended header of %i bytes', (fields, length, changedMs) => {
    const extendedHeader = extendedHeaderOf(recordOf({ ...fields, value: intent }));
    expect([extendedHeader.length, changedVersionOf(extendedHeader)]).toEqual([
      length,
      at(changedMs),
    ]);
    expect([
      isExtendedHeader(extendedHeader),
      isExtendedHeader(extendedHeader.subarray(0, -1)),
    ]).toEqual([true, false]);
  });

  test.each([
    [{ expiresAtMs: 99 }, [true, false, false]],
    [{ tombstone: true }, [true, false, true]],
    [{ tombstone: true, intent }, [true, true, false]],
    [{ changed: at(5) }, [false, false, false]],
    [{ dedupTable }, [false, false, false]],
    [{ leased: true }, [false, false, false]],
  ])('tells by its header whether it is plain, has an intent, may go (%#)', (fields, facts) => {
    const header = headerOf(recordOf(fields));
    expect([isPlainRecord(header), hasIntent(header), isDroppableTombstone(header)]).toEqual(facts);
  });

  test('has the same header as its header, and as nothing shorter or different', () => {
    const record = recordOf({ value: intent });
    const others = [headerOf(record), record.subarray(0, 24), recordOf()];
    expect(others.map((other) => haveSameHeader(record, other))).toEqual([true, false, false]);
    expect(others.map((other) => haveSameHeader(other, record))).toEqual([true, false, false]);
    expect(formatDigest(record)).toBe(Buffer.from(record).toString('hex', 0, 8));
  });

  test('wins at the same version as a tombstone, and else with an intent', () => {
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
    ['itself', { dedupTable }, { dedupTable }, true],
    ['an older plain write', { version: at(11) }, {}, true],
    ['an older proposal', { version: at(11) }, { dedupTable }, false],
    ['an older write if it is a proposal', { version: at(11), dedupTable }, {}, false],
    ['an older write if it covers an intent', { version: at(11), intent }, {}, false],
  ])('that a replica keeps counts as %s: %j', (_, held, sent, counts) => {
    expect(countsAsStored(recordOf(held), recordOf(sent))).toBe(counts);
  });
});

describe('a horizon', () => {
  const horizon = encodeVersion(at(10));

  test.each([
    [recordOf({ tombstone: true }), true],
    [recordOf({ tombstone: true, intent }), false],
    [recordOf({ expiresAtMs: 10 }), true],
    [recordOf({ expiresAtMs: 11 }), false],
    [headerOf(recordOf({ expiresAtMs: 10 })), false],
  ])('hides no intent, and no record whose expiry it cannot see (%#)', (extendedHeader, hides) => {
    expect([isHidden(extendedHeader, horizon), isHidden(extendedHeader, NO_HORIZON)]).toEqual([
      hides,
      false,
    ]);
  });

  test('is the version of absence', () => {
    expect([horizon, NO_HORIZON].map(horizonVersion)).toEqual([at(10), ZERO_VERSION]);
  });

  test('is in order only if no step is ahead of the one before', () => {
    const states = [{}, { promised: horizon }, { sealed: horizon }, { committed: horizon }];
    const inOrder = states.map((state) => isInOrder({ ...NO_HORIZONS, ...state }));
    expect(inOrder).toEqual([true, true, false, false]);
  });

  test('is written over whatever was there, and no further', () => {
    const bytes = Buffer.alloc(50, 7);
    const state = { ...NO_HORIZONS, promised: horizon };
    writeHorizons(state, bytes, 1);
    expect([readHorizons(bytes, 1), bytes[0], bytes[49]]).toEqual([state, 7, 7]);
  });
});

describe('a version', () => {
  const last = { wallMs: 9, logical: 0xffff, writerHi: 0xffff_ffff, writerLo: 0xffff_ffff };

  test.each([
    [{ ...at(10), writerLo: 0xfe }, 1, { ...at(10), writerLo: 0xff }],
    [last, 1, at(10)],
    [{ ...last, writerLo: 0xffff_fe00 }, 515, { ...at(10), writerLo: 3 }],
  ])('has neighbours across all its bytes (%#)', (low, steps, high) => {
    expect(versionBelow(high, steps)).toEqual(low);
    expect(successorOf(versionBelow(high, 1))).toEqual(high);
    expect([higherVersion(low, high), higherVersion(high, low)]).toEqual([high, high]);
  });

  test('holds every wall time up to the highest', () => {
    expect(readVersion(encodeVersion(at(MAX_WALL_MS)), 0)).toEqual(at(2 ** 48 - 1));
  });
});

test.each([
  [10, 11, undefined],
  [10, 10, 'expiresAtMs: is in the past, 0 ms before the stamp of the write'],
  [10, 7, 'expiresAtMs: is in the past, 3 ms before the stamp of the write'],
  [MAX_WALL_MS - 1, MAX_WALL_MS, undefined],
  [
    MAX_WALL_MS,
    MAX_WALL_MS + 1,
    `expiresAtMs: 1 ms after the stamp of the write, the limit is ${MAX_TTL_MS}`,
  ],
])('a write at %i that expires at %i is refused: %s', (stampMs, expiresAtMs, message) => {
  expect(checkExpiry(at(stampMs), expiresAtMs)?.message).toBe(message);
});

test('the hash of a key is that of the library at the edges of words and stripes', async () => {
  const library = await xxhash();
  for (const length of [3, 4, 15, 16, 17, 31, 32, 39]) {
    const bytes = Uint8Array.from({ length }, (_, i) => 255 - 5 * i);
    expect(hash32(bytes, 12_345)).toBe(library.h32Raw(bytes, 12_345));
  }
});

describe('a clock', () => {
  const options = { wallMs: () => 100, writer: { hi: 1, lo: 2 }, maxDriftMs: 50 };

  test('that starts over has a new writer, and stamps only once it has a limit again', () => {
    const clock = new HybridClock({ ...options, after: at(900) });
    clock.restartAt(at(100), { hi: 3, lo: 4 });
    expect([clock.stamp(), clock.limitMs]).toEqual([undefined, 0]);
    for (const limitMs of [100, 99]) clock.raiseLimit(limitMs);
    expect(clock.stamp()).toEqual({ wallMs: 100, logical: 1, writerHi: 3, writerLo: 4 });
  });

  test.each([
    [0, 130, false],
    [101, 130, true],
    [140, 140, true],
  ])('that has seen %i asks for the limit %i', (seenMs, limitMs, needsRaise) => {
    const clock = new HybridClock({ ...options, limitMs: 110, after: ZERO_VERSION });
    clock.observe(at(seenMs));
    expect([clock.nextLimitMs(30), clock.needsRaise(10)]).toEqual([limitMs, needsRaise]);
  });

  test('observes up to its bound, and what it has already', () => {
    const clock = new HybridClock({ ...options, after: ZERO_VERSION });
    expect([151, 150].map((ms) => clock.observe(at(ms)))).toEqual([false, true]);
    expect(new HybridClock({ ...options, after: at(900) }).observe(at(900))).toBe(true);
  });
});
