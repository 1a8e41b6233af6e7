// `toImportEntry` turns an input record into the key and value to store. Its plan has the options
// of `kvctl import`: `key` is `--key`, `valueField` is the path in `--value`, and `ttlMs` is
// `--ttl`.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { formatExportEntry } from '../../../cli/commands/import/export-writer.js';
import { toImportEntry, describeImportPlan } from '../../../cli/commands/import/import-entry.js';
import { parseKeyTemplate } from '../../../cli/commands/import/key-template.js';
import { createExpiryFieldParser } from '../../../cli/commands/import/record-expiry.js';
import { ZERO_VERSION } from '../../../src/core/records/version.js';
import { recordOf } from './read-input.js';

/** Returns "KEY = VALUE", or the reason why the record is rejected. */
function formatEntry(entry: ReturnType<typeof toImportEntry>): string {
  return entry.ok
    ? `${Buffer.from(entry.key).toString()} = ${Buffer.from(entry.value).toString()}`
    : entry.reason;
}

describe('an imported record', () => {
  const key = parseKeyTemplate('u/{id}');
  const record = recordOf('{"id":1.10,"name":"Ada","more":{"a":1}}');

  test('is stored as JSON under the key of the template', () => {
    expect(
      formatEntry(toImportEntry({ key, valueField: undefined, ttlMs: undefined }, record)),
    ).toBe(`u/1.1 = ${record.text}`);
  });

  test('can be stored as one of its fields: text as it is, other values as JSON', () => {
    expect(
      formatEntry(toImportEntry({ key, valueField: ['name'], ttlMs: undefined }, record)),
    ).toBe('u/1.1 = Ada');
    expect(
      formatEntry(toImportEntry({ key, valueField: ['more'], ttlMs: undefined }, record)),
    ).toBe('u/1.1 = {"a":1}');
    expect(
      formatEntry(toImportEntry({ key, valueField: ['more', 'a'], ttlMs: undefined }, record)),
    ).toBe('u/1.1 = 1');
    expect(formatEntry(toImportEntry({ key, valueField: ['x'], ttlMs: undefined }, record))).toBe(
      'has no field "x"',
    );
  });

  test('keeps all digits of a number that is stored as a field', () => {
    const long = recordOf('{"id":1,"n":12345678901234567890,"in":{"f":1.10,"s":"\\u00e9"}}');
    const alone = (...valueField: string[]) =>
      formatEntry(toImportEntry({ key, valueField, ttlMs: undefined }, long));
    expect(alone('n')).toBe('u/1 = 12345678901234567890');
    expect(alone('in')).toBe('u/1 = {"f":1.10,"s":"\\u00e9"}');
    expect(alone('in', 'f')).toBe('u/1 = 1.10');
    expect(alone('in', 's')).toBe('u/1 = é');
  });

  test('without a template must look like an entry of an export', () => {
    const plan = { key: undefined, valueField: undefined, ttlMs: undefined };
    expect(formatEntry(toImportEntry(plan, recordOf('{"key":"a","value":"b"}')))).toBe('a = b');
    expect(formatEntry(toImportEntry(plan, recordOf('{"key":1,"value":"b"}')))).toMatch(
      /^has no "key"/,
    );
    expect(formatEntry(toImportEntry(plan, recordOf('[]')))).toMatch(/^has no "key"/);
    expect(formatEntry(toImportEntry(plan, recordOf('{"key":"a"}')))).toMatch(/^has no "value"/);
  });

  test.each([
    ['{"key":"a","value":"b"}', undefined],
    ['{"key":"a","value":"b","expiresAt":"","ttl":null}', undefined],
    ['{"key":"a","value":"b","expiresAt":"1970-01-01T00:00:01.005Z"}', { expiresAtMs: 1_005 }],
    ['{"key":"a","value":"b","expiresAt":"1970-01-01T01:00+01:00"}', { expiresAtMs: 0 }],
    ['{"key":"a","value":"b","ttl":"30s"}', { ttlMs: 30_000 }],
    ['{"key":"a","value":"b","ttlMs":30}', { ttlMs: 30 }],
    ['{"key":"a","value":"b","expiresAtMs":1800000000000}', { expiresAtMs: 1.8e12 }],
    // -1 means that the key never expires.
    ['{"key":"a","value":"b","ttl":-1}', undefined],
    ['{"key":"a","value":"b","ttl":"30s","ttlMs":30000}', { ttlMs: 30_000 }],
    ['{"key":"a","value":"b","ttlMs":30,"expiresAtMs":1800000000000}', { expiresAtMs: 1.8e12 }],
  ])('such as %s has the expiry %j, and gets --ttl only if it has none', (json, expiry) => {
    const entries = { key: undefined, valueField: undefined };
    expect(toImportEntry({ ...entries, ttlMs: undefined }, recordOf(json))).toMatchObject({
      ok: true,
      expiry,
    });
    // --ttl is only for records without an expiry of their own.
    expect(toImportEntry({ ...entries, ttlMs: 7 }, recordOf(json))).toMatchObject({
      ok: true,
      expiry: expiry ?? { ttlMs: 7 },
    });
  });

  test.each([
    ['{"key":"a","value":"b","expiresAt":1005}', /use --expires-field expiresAt:s if/],
    ['{"key":"a","value":"b","expiresAt":"2026-11-22T18:00:00"}', /with a time zone/],
    ['{"key":"a","value":"b","expiresAt":"2026-99-22T18:00:00Z"}', /^has an "expiresAt"/],
    ['{"key":"a","value":"b","expiresAt":"2030-02-30T00:00:00Z"}', /^has an "expiresAt"/],
    ['{"key":"a","value":"b","expiresAt":"2030-04-31T00:00+02:00"}', /^has an "expiresAt"/],
    ['{"key":"a","value":"b","ttl":30}', /without a unit in "ttl": use --ttl-field ttl:s/],
    [
      '{"key":"a","value":"b","ttl":"soon"}',
      /^has a "ttl" that is not a duration from 1ms to 3650d/,
    ],
    ['{"key":"a","value":"b!","base64":true}', /"value" is not base64/],
    ['{"key":"a","value":"b","ttl":"1s","expiresAt":"1970-01-01T00:00Z"}', /^has both/],
  ])('such as %s is rejected', (json, reason) => {
    const plan = { key: undefined, valueField: undefined, ttlMs: undefined };
    expect(formatEntry(toImportEntry(plan, recordOf(json)))).toMatch(reason);
  });

  test.each([
    // `w7w=` is "ü" in base64. It is decoded only if the field `base64` says true.
    ['"w7w=","base64":true', 'ü'],
    ['"w7\\nw","base64":"TRUE"', 'ü'],
    ['"w7w=","base64":false', 'w7w='],
    ['"w7w=","base64":"aGk="', 'w7w='],
    ['"w7w=","base64":{"toString":1}', 'w7w='],
  ])('with the value %s is stored as %s', (rest, value) => {
    const marked = recordOf(`{"id":1,"key":"u/1","value":${rest}}`);
    for (const plan of [
      { key: undefined, valueField: undefined },
      { key, valueField: ['value'] },
    ])
      expect(formatEntry(toImportEntry({ ...plan, ttlMs: undefined }, marked))).toBe(
        `u/1 = ${value}`,
      );
  });

  test('is decoded only once if it has both "base64":true and a value of the form {"base64": ...}', () => {
    const plan = { key: undefined, valueField: undefined, ttlMs: undefined };
    const marked = recordOf('{"key":"a","value":{"base64":"w7w="},"base64":true}');
    expect(formatEntry(toImportEntry(plan, marked))).toBe('a = ü');
  });

  test('is equal to the exported entry, for any bytes', () => {
    const bytes = fc.uint8Array({ maxLength: 20 });
    fc.assert(
      fc.property(bytes, bytes, (keyBytes, valueBytes) => {
        const version = ZERO_VERSION;
        const line = formatExportEntry({ key: keyBytes, keyText: '', value: valueBytes, version });
        const entry = toImportEntry(
          { key: undefined, valueField: undefined, ttlMs: undefined },
          recordOf(line),
        );
        expect(entry.ok && [...entry.key]).toEqual([...keyBytes]);
        expect(entry.ok && [...entry.value]).toEqual([...valueBytes]);
      }),
      { seed: 6, numRuns: 300 },
    );
  });
});

test('imports that would store different data have different descriptions, so that one cannot resume the other', () => {
  const key = parseKeyTemplate('{a}');
  const plans = [
    { key: undefined, valueField: undefined, ttlMs: undefined },
    { key, valueField: undefined, ttlMs: undefined },
    { key, valueField: ['b'], ttlMs: undefined },
    { key, valueField: ['b'], ttlMs: 30_000 },
    { key: undefined, valueField: undefined, ttlMs: 30_000 },
    ...['t:s', 't:ms'].map((text) => ({
      key,
      valueField: undefined,
      ttlMs: undefined,
      expiryFields: [createExpiryFieldParser('ttl')(text)],
    })),
  ];
  expect(new Set(plans.map(describeImportPlan)).size).toBe(plans.length);
});
