// Tests the input forms that need an option of `kvctl import`: short CSV rows (`--pad-rows`), CSV
// without a header (`--columns`), and an array inside an object (`--array`).
//
// `readInput` parses text as the import does, in pieces of `chunkBytes`, and `key` is its `--key`.
// `readRecordLines` gives "LINE: JSON" or "LINE: PROBLEM" for each record.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  buildSourceOptions,
  describeInputOptions,
  type InputOptions,
} from '../../../cli/commands/import/input-options.js';
import { parseColumns } from '../../../cli/input/csv-header.js';
import { suggestLayout as suggest } from '../../../cli/input/json-stream.js';
import type { SourceOptions } from '../../../cli/input/record-source.js';
import {
  readInput,
  readRecordLines,
  readStoredEntries,
  readUntilFault,
  type ReadOptions,
} from './read-input.js';

const key = '{id}';

/** Returns each record as an object, or as a string with the reason if it is rejected. */
async function valuesOf(text: string | Uint8Array, options: ReadOptions): Promise<unknown[]> {
  const { records } = await readInput(text, { key, ...options });
  return records.map((record) =>
    'value' in record ? JSON.parse(record.toJson()) : record.problem,
  );
}

describe('a CSV row that omits its last cells', () => {
  const padRows = true;

  test('gets empty cells with --pad-rows, but a long row is still rejected', async () => {
    expect(
      await readRecordLines('ID,a,b\n1\n2,"x\ny"\r\n3,x,y,z\n4,x,y', { key, padRows }),
    ).toEqual([
      '2: {"ID":"1","a":"","b":""}',
      '3: {"ID":"2","a":"x\\ny","b":""}',
      '5: is not CSV: 4 cells, where the header has 3',
      '6: {"ID":"4","a":"x","b":"y"}',
    ]);
  });

  test('is rejected even with --pad-rows if the file is truncated inside it', async () => {
    const [header, row] = ['id,a,b\n', '12,"one\ntwo,2\nthree",'];
    for (let length = 1; length < row.length; length++) {
      const { before } = await readUntilFault(header + row.slice(0, length), { key, padRows });
      expect(before).toEqual([]);
    }
    expect(await valuesOf(`${header}1,x`, { padRows })).toEqual([
      expect.stringContaining('may be truncated'),
    ]);
  });
});

describe('a CSV file without a header', () => {
  const columns = ['id', 'name'];

  test('is rejected with the advice to use --columns', async () => {
    await expect(readInput('1,Ada\n2,Grace\n', { key })).rejects.toMatchObject({
      advice: expect.stringContaining('--columns'),
    });
  });

  test.each<[string, ReadOptions, string, string]>([
    ['\ufeff1,Ada', {}, '1', 'Ada'],
    ['\n;;\n1;Ada;\r\n', {}, '1', 'Ada'],
    ['1\ta,b,c\n', {}, '1', 'a,b,c'],
    ['"1"|"a,b"\n', {}, '1', 'a,b'],
    ['1,"a\nb"\n', {}, '1', 'a\nb'],
    ['sep=;\n1;3,50\n', {}, '1', '3,50'],
    ['1;3,50\n', { separator: ';' }, '1', '3,50'],
    ['{1},Ada\n', {}, '{1}', 'Ada'],
    ['1\n', { separator: ',', padRows: true }, '1', ''],
  ])('such as %j gets its column names from --columns', async (text, options, id, name) => {
    expect(await valuesOf(text, { columns, ...options })).toEqual([{ id, name }]);
  });

  test('keeps the spaces around its cells, with a warning', async () => {
    expect(await readInput('1, Ada\n', { key, columns })).toMatchObject({
      records: [{ value: { id: '1', name: ' Ada' } }],
      notes: [expect.stringContaining('spaces')],
    });
  });

  test('may have a single column', async () => {
    expect(await valuesOf('a\nb\n', { columns: ['id'] })).toEqual([{ id: 'a' }, { id: 'b' }]);
  });

  test.each<[string, ReadOptions, string]>([
    ['1;3,50\n', {}, '--separator'],
    ['1,Ada,UK\n', {}, '--columns names every column'],
    ['1:Ada\n', { padRows: true }, '--separator'],
    ['1;a,b,c\n', { padRows: true, columns: ['id', 'a', 'b'] }, '--separator'],
    ['Ada; Countess\nGrace,US,x\n', { padRows: true, columns: ['id', 'a', 'b'] }, '--separator'],
    ['Hopper, Grace\nAda\tUK\tx\n', { padRows: true, columns: ['id', 'a', 'b'] }, '--separator'],
    ['ID, Name\n1,Ada\n', {}, 'Leave out --columns'],
  ])(
    'such as %j is refused, because its first row is ambiguous or does not fit --columns',
    async (text, options, advice) => {
      await expect(readInput(text, { key, columns, ...options })).rejects.toMatchObject({
        advice: expect.stringContaining(advice),
      });
    },
  );
});

describe('an array inside a JSON object', () => {
  const array = 'data.users';
  const TEXT = '{"n":2,"data":{"users":[{"id":1},\n{"id":2}],"next":null}}';

  test('is found among any other fields, however the input is split into chunks', async () => {
    const fields = fc.dictionary(fc.string({ unit: 'grapheme' }), fc.jsonValue());
    const cases = fc.record({
      before: fields,
      after: fields,
      users: fc.array(fc.jsonValue()),
      gap: fc.constantFrom(0, 2),
      chunkBytes: fc.integer({ min: 1, max: 50 }),
    });
    await fc.assert(
      fc.asyncProperty(cases, async ({ before, after, users, gap, chunkBytes }) => {
        // The wanted array is at `ü".users`. The other fields named `users` are decoys.
        const whole = { before, users: [0], list: [{ 'ü"': { users } }], 'ü"': { users, after } };
        const text = JSON.stringify(whole, null, gap);
        expect(await valuesOf(text, { array: 'ü".users', chunkBytes })).toEqual(
          JSON.parse(JSON.stringify(users)),
        );
      }),
      { seed: 5, numRuns: 40 },
    );
  });

  test('has the lines and offsets of the file, also if the file has several such objects', async () => {
    const text = `${TEXT}\n${TEXT}\n`;
    const { records } = await readInput(text, { key, array });
    const bytes = Buffer.from(text);
    expect(
      // Each record is 8 bytes long, so it must be the 8 bytes before its `endByte`.
      records.map(({ line, endByte }) => `${line} ${bytes.toString('utf8', endByte - 8, endByte)}`),
    ).toEqual(['1 {"id":1}', '2 {"id":2}', '3 {"id":1}', '4 {"id":2}']);
  });

  test('fails wherever the file is truncated', async () => {
    for (let length = 0; length < TEXT.length; length++)
      await expect(readInput(TEXT.slice(0, length), { key, array })).rejects.toThrow(
        /the input (ends in the middle|is empty)/,
      );
  });

  test.each([
    ['{"b":[{}],"a":{}}', 'has no array "a"'],
    ['{"a":[]}{"error":"timeout"}', 'has no array "a"'],
    ['{"a":[],"a":[]}', 'twice'],
    ['{"a":[{}],{"id":2}]}', 'is invalid'],
    ['{"a":[]},', 'expected { or ['],
    ['[{"a":[]}]', 'has no array "a"'],
    [`{"b":${'['.repeat(1_000)}`, 'nested more than'],
  ])('is refused if the input is malformed (case %#)', async (text, message) => {
    await expect(readInput(text, { key, array: 'a' })).rejects.toThrow(message);
  });

  test('is named in the advice to use --array, if its elements are objects', async () => {
    expect(suggest(TEXT.slice(0, 30))).toMatch(/give --array data\.users$/);
    expect(suggest('{"tags":["a"],"a b":[{}],"c":[{"d":[{}]}]}')).toMatch(
      /give --array 'a b' or --array c$/,
    );
    expect([suggest('{"tags":["a"]}'), suggest('[{"a":[{}]}]')]).toEqual([undefined, undefined]);
    for (const options of [{ array: 'users' }, { format: 'json' } as const])
      await expect(readInput(TEXT, { key, chunkBytes: 99, ...options })).rejects.toMatchObject({
        advice: expect.stringContaining('--array data.users'),
      });
  });

  test('is part of one record without --array', async () => {
    expect(await valuesOf(TEXT, {})).toEqual([JSON.parse(TEXT)]);
  });
});

describe('an object that is keyed by id', () => {
  const USERS = '{"u1": {"n": 1.10},\n"\\u00fc\\"": {"id": 7, "in": {"u1": {}}}, "": 3}';
  const STORED = ['u/u1 = {"n":1.10}', 'u/ü" = {"id":7,"in":{"u1":{}}}', 'u/ = 3'];
  const options = { key: 'u/{id}', keyedBy: 'id' };

  test('gives each member unchanged, under a key with its name', async () => {
    expect(await readStoredEntries(USERS, options)).toEqual(STORED);
    const nested = `{"n":3,"data":{"users":${USERS}}}`;
    expect(await readStoredEntries(nested, { ...options, array: 'data.users' })).toEqual(STORED);
  });

  test('gives both members that have the same name', async () => {
    expect(await readStoredEntries('{"a":1,"a":2}', options)).toEqual(['u/a = 1', 'u/a = 2']);
  });

  test('is named in the advice to use --keyed-by', () => {
    expect(suggest(USERS)).toMatch(/give --keyed-by id$/);
    expect(suggest(`{"users":${USERS}}`)).toMatch(/give --array users --keyed-by id$/);
  });

  test('is not confused with an array', async () => {
    await expect(readInput('[{"id":1}]', options)).rejects.toThrow('has no object');
    await expect(readInput(`{"a":${USERS}}`, { key, array: 'a' })).rejects.toThrow('has no array');
  });
});

describe('the options --columns, --pad-rows, --skip-lines, --array and --keyed-by', () => {
  test.each<InputOptions>([
    { columns: 'name' },
    { columns: 'id', format: 'json' },
    { padRows: true, array: 'a' },
    { padRows: true, from: 'etcd' },
    { skipLines: 1, format: 'jsonl' },
    { array: 'a', format: 'csv' },
    { array: 'a', separator: ';' },
    { array: 'a', from: 'consul' },
    { keyedBy: 'id', format: 'csv' },
  ])('are refused in the combination %j', async (options) => {
    await expect(buildSourceOptions(options, ['id'])).rejects.toThrow(/^--/);
  });

  test('accept only distinct column names, which may be quoted', () => {
    expect(parseColumns('id, "a,b"')).toEqual(['id', 'a,b']);
    for (const text of ['', 'a,,b', 'a,a', '"a']) expect(() => parseColumns(text)).toThrow('names');
  });

  test('must be the same to resume an import', () => {
    const all: Omit<SourceOptions, 'fields'>[] = [
      {},
      { padRows: true },
      { skipLines: 1 },
      { array: 'a' },
      { array: 'b' },
      { keyedBy: 'b' },
      { columns: ['a', 'b'] },
      { columns: ['a,b'] },
    ];
    expect(new Set(all.map(describeInputOptions)).size).toBe(all.length);
    expect(describeInputOptions({})).toBe('');
  });
});
