// Tests which fields of its records `kvctl import` uses. `ttl('f:s')` stands for the option
// `--ttl-field f:s`, which reads the field `f` as seconds, and `expires` for `--expires-field`. The
// numbers 1,800,000,000 (seconds) and 1.8e12 (milliseconds) are the Unix time of 2027-01-15T08:00Z.

import { describe, expect, test } from 'vitest';
import { toImportEntry, type ImportPlan } from '../../../cli/commands/import/import-entry.js';
import { formatRejections } from '../../../cli/commands/import/import-progress.js';
import { parseKeyTemplate } from '../../../cli/commands/import/key-template.js';
import { createExpiryFieldParser, readExpiry } from '../../../cli/commands/import/record-expiry.js';
import { UnusedFields } from '../../../cli/commands/import/unused-fields.js';
import { readInput, recordOf } from './read-input.js';

const [ttl, expires] = [createExpiryFieldParser('ttl'), createExpiryFieldParser('expires')];
/** An import without --key, whose records have the form of an export. */
const ENTRIES: ImportPlan = { key: undefined, valueField: undefined, ttlMs: undefined };
/** An import with --key, which stores whole records. */
const WHOLE: ImportPlan = { ...ENTRIES, key: parseKeyTemplate('u/{id}') };
const EXPIRED = { expiresAtMs: 1 };

/** Returns the warnings about unused fields that an import of these records prints. */
function warnings(plan: ImportPlan, ...records: unknown[]): string[] {
  const unused = new UnusedFields(plan);
  return [...records.flatMap((record) => unused.inspect(record)), ...unused.end()];
}

describe('the expiry in a field', () => {
  test.each([
    [ttl('f:s'), 30, { ttlMs: 30_000 }],
    [ttl('f:h'), '1.5', { ttlMs: 5_400_000 }],
    [ttl('f'), '30s', { ttlMs: 30_000 }],
    // A TTL of -1 means no expiry, and any other negative one that the key has expired.
    [ttl('f:s'), -1, undefined],
    [ttl('f:ms'), '-1', undefined],
    [ttl('f:s'), '', undefined],
    [ttl('f:s'), 0, expect.stringContaining('"never expires" or "already expired"')],
    [ttl('f:s'), -2, EXPIRED],
    [ttl('f:s'), 1_800_000_000, expect.stringContaining('more than ten years')],
    [ttl('f:s'), '3,600', expect.stringContaining('neither a plain number')],
    [ttl('f:s'), true, expect.stringContaining('neither a plain number')],
    [expires('f:s'), 1_800_000_000.25, { expiresAtMs: 1_800_000_000_250 }],
    [expires('f'), '2027-01-15T08:00Z', { expiresAtMs: 1.8e12 }],
    [expires('f:s'), null, undefined],
    [expires('f:s'), 0, expect.stringContaining('"never expires" or "already expired"')],
    [expires('f:ms'), 1_800_000_000, expect.stringContaining('a time in 1970')],
    [
      expires('f:s'),
      1.8e12,
      expect.stringMatching(/^has a time .* in "f": use --expires-field f:ms/),
    ],
    [expires('f'), 1.8e12, expect.stringContaining('--expires-field f:ms')],
  ])('with the option %j and the value %j is %j', (field, value, expiry: unknown) => {
    expect(readExpiry({ f: value }, field)).toEqual(expiry);
  });

  test('comes from the first option whose field has an expiry, and otherwise from --ttl', () => {
    const plan = { ...WHOLE, ttlMs: 7, expiryFields: [ttl('in.t:s'), expires('at:s')] };
    const records = [{ in: { t: 1 }, at: 2e9 }, { in: { t: -1 }, at: 2e9 }, {}];
    expect(
      records.map((one) => toImportEntry(plan, recordOf(JSON.stringify({ id: 1, ...one })))),
    ).toMatchObject(
      [{ ttlMs: 1_000 }, { expiresAtMs: 2e12 }, { ttlMs: 7 }].map((expiry) => ({ expiry })),
    );
  });

  test.each(['', ':s', 'ttl:', 'ttl:seconds'])('cannot be named as "%s"', (text) => {
    expect(() => ttl(text)).toThrow('FIELD:UNIT');
  });
});

describe('a field that is not used', () => {
  test('causes a warning if it is not stored, even if it is nested beside the stored field', () => {
    const record = { id: 1, a: { b: 1, c: 2 }, d: [], empty: null };
    expect(warnings({ ...WHOLE, valueField: ['a', 'b'] }, record, record)).toEqual([
      'the fields "a.c", "d" are not stored. To store whole records, leave out --value',
    ]);
    expect(warnings(ENTRIES, { key: 'k', value: 'v', version: 3 })).toEqual([
      expect.stringContaining('"version" is not stored'),
    ]);
  });

  test('causes a warning if it is a "base64" that is not a flag, or a "version" of any type', () => {
    const marked = [true, 'false', 0].map((base64) => ({ key: 'k', value: 'aGk=', base64 }));
    expect(warnings(ENTRIES, ...marked)).toEqual([]);
    expect(warnings(ENTRIES, ...marked, { base64: 'aGk=', version: { toString: 1 } })).toEqual([
      expect.stringContaining('"base64", "version" are not stored'),
    ]);
  });

  test('causes no warning if the whole record is stored, or if it is a used column in another letter case', async () => {
    expect(warnings(WHOLE, { id: 1, bottles: 2, title: 'x', expired: false })).toEqual([]);
    const { records } = await readInput('Key,Value\na,b\n');
    const values = records.map((record) => 'value' in record && record.value);
    expect(warnings(ENTRIES, ...values)).toEqual([]);
  });

  test('gets no warning of its own after the first hundred', () => {
    const records = Array.from({ length: 500 }, (_, at) => ({ [`f${at}`]: 1 }));
    expect(warnings(ENTRIES, ...records).slice(100)).toEqual([
      expect.stringMatching(/^additional unused/),
    ]);
  });
});

describe('an option whose field no record has', () => {
  const MISSING = '--ttl-field tll:s: no record has that field';
  const misspelt = { ...WHOLE, expiryFields: [ttl('tll:s')] };

  test('fails the import', () => {
    expect(() => warnings(misspelt, { id: 1 })).toThrow(MISSING);
  });

  test('is a warning if the other option finds its field', () => {
    const both = { ...WHOLE, expiryFields: [ttl('tll:s'), expires('at:s')] };
    expect(warnings(both, { id: 1, at: 2e9 })).toEqual([MISSING]);
  });
});

test('a rejected record is named by its number too if records share a line', () => {
  expect(formatRejections([{ index: 4, line: 5, reason: 'bad' }])).toEqual([
    'rejected: line 5: bad',
  ]);
  expect(formatRejections([{ index: 4, line: 1, reason: 'bad' }])).toEqual([
    'rejected: line 1, record 5: bad',
  ]);
});
