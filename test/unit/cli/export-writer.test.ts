// `write` formats entries as `kvctl export` does, and `readInput` parses text as `kvctl import`
// does. With `valuesOnly`, an export has only the values, each of which must be a JSON record.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { createExportWriter, type ExportPlan } from '../../../cli/commands/import/export-writer.js';
import { toImportEntry } from '../../../cli/commands/import/import-entry.js';
import type { RecordFormat } from '../../../cli/input/record-source.js';
import type { Entry } from '../../../src/index.js';
import { readInput } from './read-input.js';

function entry(
  key: Uint8Array | string,
  value: Uint8Array | string,
  expiresAtMs?: number,
): Entry<Uint8Array> {
  const keyBytes = Buffer.from(key as string);
  return {
    key: keyBytes,
    keyText: keyBytes.toString(),
    value: Buffer.from(value as string),
    version: { wallMs: 1, logical: 2, writerHi: 3, writerLo: 4 },
    ...(expiresAtMs === undefined ? {} : { expiresAtMs }),
  };
}

function write(plan: Partial<ExportPlan>, entries: readonly Entry<Uint8Array>[]): string {
  const writer = createExportWriter({
    format: 'jsonl',
    valuesOnly: false,
    columns: undefined,
    separator: ',',
    ...plan,
  });
  return entries.map((one) => writer.entry(one)).join('') + writer.end();
}

/** Imports the text, and returns "KEY=VALUE EXPIRY" for each entry, with key and value in hex. */
async function readBack(text: string, format: RecordFormat): Promise<string[]> {
  const { records, notes } = await readInput(text, { name: `x.${format}`, chunkBytes: 1_000 });
  expect(notes).toEqual([]);
  const plan = { key: undefined, valueField: undefined, ttlMs: undefined };
  return records.map((record) => {
    const read = toImportEntry(plan, record);
    return read.ok
      ? `${Buffer.from(read.key).toString('hex')}=${Buffer.from(read.value).toString('hex')} ${JSON.stringify(read.expiry)}`
      : read.reason;
  });
}

describe('an export', () => {
  const bytes = fc.uint8Array({ maxLength: 12 });
  const expiry = fc.option(fc.integer({ min: 1, max: 2 ** 47 }), { nil: undefined });
  const someText = fc
    .string({ unit: 'grapheme', maxLength: 12 })
    .map((value) => new Uint8Array(Buffer.from(value)));

  test.each(['jsonl', 'json', 'csv'] as const)(
    'as %s is imported without a change',
    async (format) => {
      const content = format === 'csv' ? someText : bytes;
      await fc.assert(
        fc.asyncProperty(fc.array(fc.tuple(content, content, expiry)), async (all) => {
          const entries = all.map(([key, value, expiresAtMs]) => entry(key, value, expiresAtMs));
          expect(await readBack(write({ format }, entries), format)).toEqual(
            entries.map(
              ({ key, value, expiresAtMs }) =>
                `${Buffer.from(key).toString('hex')}=${Buffer.from(value).toString('hex')} ${JSON.stringify(expiresAtMs && { expiresAtMs })}`,
            ),
          );
        }),
        { seed: 8, numRuns: 60 },
      );
    },
  );

  test.each([
    ['jsonl', ','],
    ['json', ','],
    ['csv', ','],
    ['csv', ';'],
    ['csv', '|'],
    ['csv', '\t'],
  ] as const)(
    'of records of text, as %s with separator %j, is imported without a change',
    async (format, separator) => {
      const cell = fc.oneof(
        fc.string({ unit: 'grapheme', maxLength: 6 }),
        fc.stringMatching(/^[ \t\r\n",;|a\0]{0,6}$/),
      );
      const table = fc
        .uniqueArray(cell, { minLength: 0, maxLength: 4 })
        // A NUL in the first line means that a file is binary.
        .map((names) => ['id', ...names.filter((name) => !/^\s*id\s*$|\0/i.test(name))])
        .chain((names) => {
          const row = fc.tuple(...names.map(() => cell));
          return fc.tuple(fc.constant(names), fc.array(row, { minLength: 1, maxLength: 5 }));
        });
      await fc.assert(
        fc.asyncProperty(table, async ([names, rows]) => {
          const values = rows.map((row) => {
            const fields = names.map((name, at) => [name, row[at]] as const);
            return JSON.stringify(Object.fromEntries(fields));
          });
          const text = write(
            { valuesOnly: true, format, separator },
            values.map((value, at) => entry(`k${at}`, value)),
          );
          const source = { name: `x.${format}`, key: '{id}', chunkBytes: 1_000 };
          const { records, notes } = await readInput(text, source);
          expect(records.map((record) => 'value' in record && record.toJson())).toEqual(values);
          expect(notes).toEqual([]);
        }),
        { seed: 9, numRuns: 300 },
      );
    },
  );

  test.each(['jsonl', 'json'] as const)(
    'of any JSON records, as %s, is imported without a change',
    async (format) => {
      const record = fc.dictionary(fc.string({ unit: 'grapheme' }), fc.jsonValue());
      await fc.assert(
        fc.asyncProperty(fc.array(record), async (records) => {
          const values = records.map((one) => JSON.stringify(one));
          const text = write(
            { valuesOnly: true, format },
            values.map((value, at) => entry(`k${at}`, value)),
          );
          const read = await readInput(text, {
            name: `x.${format}`,
            key: '{id}',
            chunkBytes: 1_000,
          });
          expect(read.records.map((one) => 'value' in one && one.toJson())).toEqual(values);
          expect(read.notes).toEqual([]);
        }),
        { seed: 10, numRuns: 200 },
      );
    },
  );

  test('of values alone has one record per line', () => {
    const entries = [entry('a', '{"x": 1.10,\n"y":"é"}'), entry('b', '[2]')];
    expect(write({ valuesOnly: true }, entries)).toBe('{"x":1.10,"y":"é"}\n[2]\n');
    expect(write({ valuesOnly: true, format: 'json' }, entries)).toBe(
      '[\n{"x":1.10,"y":"é"},\n[2]\n]\n',
    );
  });

  test('of values as CSV has the columns of the first record, or the given ones', () => {
    const entries = [entry('a', '{"x":1,"y":"p,q"}'), entry('b', '{"y":null}')];
    const plan = { valuesOnly: true, format: 'csv' } as const;
    expect(write(plan, entries)).toBe('x,y\n1,"p,q"\n"",""\n');
    expect(write({ ...plan, columns: ['y', 'x', 'z'] }, entries)).toBe(
      'y,x,z\n"p,q",1,\n"","",""\n',
    );
  });

  test('of values as CSV keeps every digit', () => {
    const value = '{"id":12345678901234567890,"f":1.10,"in":{"n":0.12345678901234567891}}';
    expect(write({ valuesOnly: true, format: 'csv' }, [entry('a', value)])).toBe(
      'id,f,in\n12345678901234567890,1.10,"{""n"":0.12345678901234567891}"\n',
    );
  });

  test.each([
    [{ valuesOnly: true }, entry('k', 'text'), 'is not JSON'],
    [{ valuesOnly: true }, entry('k', Uint8Array.of(255)), 'is not JSON'],
    [{ valuesOnly: true, format: 'csv' }, entry('k', '[1]'), 'is not a JSON object'],
    [{ format: 'csv' }, entry('k', Uint8Array.of(255)), 'is not text'],
    [{ valuesOnly: true, format: 'csv', columns: ['a'] }, entry('k', '{"b":1}'), 'has a field "b"'],
  ] as const)(
    'with the options %j fails if the format cannot represent a value',
    (plan, one, problem) => {
      expect(() => write(plan, [one])).toThrow(`the value of k ${problem}`);
    },
  );

  test('without keys is an empty file of its format', () => {
    expect(write({}, [])).toBe('');
    expect(write({ format: 'json' }, [])).toBe('[]\n');
    expect(write({ format: 'csv' }, [])).toBe('key,value,version,expiresAt\n');
  });
});
