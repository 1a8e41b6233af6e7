// Reads CSV as `kvctl import` does. The options `key` and `value` are its `--key` and `--value`,
// and `chunkBytes` is the size of the pieces in which the input arrives. `readStoredEntries` gives
// "KEY = VALUE" for each row, and `readRecordLines` gives "LINE: JSON" or "LINE: PROBLEM".

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { readInput, readStoredEntries, readRecordLines, readUntilFault } from './read-input.js';

const key = 'u/{id}';

/** What must be stored for Ada and Bob, however untidy the file is. */
const CLEAN = ['u/1 = {"id":"1","name":"Ada"}', 'u/2 = {"id":"2","name":"Bob"}'];

/** Returns 1,000 valid rows, with ids from `id` on. */
function rowsFrom(id: number): string {
  return Array.from({ length: 1_000 }, (_, at) => `${id + at},x\n`).join('');
}

describe('a CSV file', () => {
  test.each([
    ['commas', 'id,name\n1,Ada\n2,Bob\n'],
    ['semicolons', 'id;name\n1;Ada\n2;Bob\n'],
    ['tabs', 'id\tname\n1\tAda\n2\tBob\n'],
    ['bars', 'id|name\n1|Ada\n2|Bob\n'],
    ['a line that tells Excel the separator', 'sep=;\r\nid;name\r\n1;Ada\r\n2;Bob\r\n'],
    ['a byte order mark', '\ufeffid,name\n1,Ada\n2,Bob\n'],
    ['Windows line ends', 'id,name\r\n1,Ada\r\n2,Bob'],
    ['old Mac line ends', 'id,name\r1,Ada\r2,Bob\r'],
    ['line ends of two systems', 'id,name\n1,Ada\r\n2,Bob\r'],
    ['everything in quotes', '"id","name"\n"1","Ada"\n"2","Bob"\n'],
    ['blanks after separators', 'id, name\n1, Ada\n2, "Bob"\n'],
    ['blanks after closing quotes', 'id,name\n"1" ,"Ada" \n2,Bob\n'],
    ['semicolons between quotes', '"id";"name"\n"1";"Ada"\n"2";"Bob"\n'],
    ['blanks around columns', ' id | name \n 1  | Ada  \n 2  | Bob  \n'],
    ['separators at the end of lines', 'id,name,,\n1,Ada,,\n2,Bob,,\n'],
    ['separators at the end of rows alone', 'id,name\n1,Ada,\n2,Bob,,\n'],
    ['lines of blanks and of separators', '\nid,name\n   \n1,Ada\n,\n2,Bob\n,\n , \n\n'],
  ])('with %s is read like a tidy file', async (_, text) => {
    for (const chunkBytes of [1, 7, 1_000]) {
      expect(await readStoredEntries(text, { key, chunkBytes })).toEqual(CLEAN);
    }
  });

  test('causes a note for the blanks that are ignored', async () => {
    const { notes } = await readInput('\nid, name\n1, Ada\n', { key });
    expect(notes).toEqual([
      'Spaces around cells are trimmed, because the header has spaces around its names.',
    ]);
    expect((await readInput('sep=;\n\nid;name\n1;Ada\n', { key })).notes).toEqual([]);
  });

  test('keeps blanks around cells if the header has none', async () => {
    expect(await readStoredEntries('id,name\n1, Ada \n', { key, value: 'name' })).toEqual([
      'u/1 =  Ada ',
    ]);
  });

  test('keeps quotes, separators and line breaks inside quotes', async () => {
    expect(await readRecordLines('id,name\n1,"a, ""b""\r\nc"\n2,d\n', { key })).toEqual([
      '2: {"id":"1","name":"a, \\"b\\"\\r\\nc"}',
      '4: {"id":"2","name":"d"}',
    ]);
  });

  test('may have quotes inside cells', async () => {
    const text = 'id,name\n1,5" pipe\n2,a "quoted" word\n3,6"\n';
    expect(await readStoredEntries(text, { key, value: 'name' })).toEqual([
      'u/1 = 5" pipe',
      'u/2 = a "quoted" word',
      'u/3 = 6"',
    ]);
  });

  test.each([
    ['the end of the file', ''],
    ['a quote that opens a later cell', '8,"a b"\n9,c\n'],
    ['an empty quoted cell', '8,""\n'],
  ])('stops at a quote that is still open at %s, and names its line', async (_, last) => {
    const text = `id,name\n0,"a\r\nb"\n\n${rowsFrom(1)}7,"open\n${rowsFrom(2_000)}${last}`;
    const { before, message } = await readUntilFault(text, { key, chunkBytes: 5_000 });
    expect(before).toHaveLength(1_001);
    expect(message).toMatch(/^line 1005: a quoted cell of this row has no closing quote/);
  });

  test('gives back any cells that were written with quotes, with their lines and offsets', async () => {
    const cell = fc.string({
      unit: fc.constantFrom(...'",; \t\r\n\0aü大'.split('')),
      maxLength: 6,
    });
    const rows = fc.array(fc.tuple(cell, cell), { minLength: 1 });
    const lineBreak = fc.constantFrom('\n', '\r\n', '\r');
    await fc.assert(
      fc.asyncProperty(
        rows,
        lineBreak,
        fc.integer({ min: 1, max: 30 }),
        async (all, end, chunkBytes) => {
          let text = `id,name${end}`;
          const expected = all.map(([id, name]) => {
            const line = text.split(/\r\n|\r|\n/).length;
            text += [id, name].map((one) => `"${one.replaceAll('"', '""')}"`).join() + end;
            return { line, endByte: Buffer.byteLength(text), value: { id, name } };
          });
          expect((await readInput(text, { key, chunkBytes })).records).toMatchObject(expected);
        },
      ),
      { seed: 1, numRuns: 200 },
    );
  });

  test('rejects a row with too few or too many cells, and names its line', async () => {
    const records = await readRecordLines('a,b\n1,2\n3\n4,5\n6,7,8\n9,10\n', { key: '{a}' });
    expect(records).toEqual([
      '2: {"a":"1","b":"2"}',
      '3: is not CSV: 1 cell, where the header has 2; if rows omit their empty last cells, give --pad-rows',
      '4: {"a":"4","b":"5"}',
      '5: is not CSV: 3 cells, where the header has 2',
      '6: {"a":"9","b":"10"}',
    ]);
  });
});

describe('the CSV columns that --key names', () => {
  test('match in another letter case, if only one column does', async () => {
    expect(await readStoredEntries('ID,Name\n1,Ada\n', { key, value: 'name' })).toEqual([
      'u/1 = Ada',
    ]);
    expect(await readStoredEntries('ID,Name\n1,Ada\n', { key })).toEqual([
      'u/1 = {"ID":"1","Name":"Ada"}',
    ]);
    expect(await readStoredEntries('ID,id\n1,2\n', { key, value: 'ID' })).toEqual(['u/2 = 1']);
    await expect(readInput('ID,Id\n1,2\n', { key })).rejects.toThrow(
      'line 1: more than one column matches "id"; the columns are: ID, Id',
    );
  });

  test('must exist, and the error for a missing one lists the existing columns', async () => {
    await expect(readInput('Users\nNr;Name\n1;Ada\n', { key, skipLines: 1 })).rejects.toThrow(
      'line 2: no column "id"; the columns are: Nr, Name',
    );
    await expect(readInput('id,name\n1,Ada\n', { key, value: 'nmae' })).rejects.toThrow(
      'line 1: no column "nmae"; the columns are: id, name',
    );
    await expect(readInput('id,name\n1,Ada\n')).rejects.toThrow('no column "key"');
  });

  test.each([
    ['in another letter case', '1,Ada,NY\n2,Bo,TX\n3,Cy,ID\n4,Di,CA\n'],
    ['in the first row', '3,Cy,id\n4,Di,CA\n'],
    ['below blank lines and short rows', '\n1,,\n\n2\n3,Cy,ID\n4,Di,CA\n'],
    ['beside an empty cell', '1,Ada,NY\n3,,ID\n4,Di,CA\n'],
  ])('are not found in a row of data that has the name %s', async (_, rows) => {
    for (const chunkBytes of [1, 1_000])
      await expect(readInput(`nr,name,state\n${rows}`, { key, chunkBytes })).rejects.toThrow(
        'line 1: no column "id"; the columns are: nr, name, state',
      );
  });

  test.each([
    ['below a header with an unnamed column', ',name,state\n0,Ada,\n1,Cy,ID\n2,Di,CA\n'],
    ['that has another separator', 'nr,tags\n1,a\n2,b\n3,x|id|y\n'],
    ['inside a quoted cell', 'nr,text\n1,a\n2,"see\nid,name,x\n7,b,c"\n'],
    ['that begins a second table', 'nr,name\n1,Ada\n\nid,name,state\n3,Cy,NY\n'],
  ])('are not found in a later line %s', async (_, text) => {
    await expect(readInput(text, { key })).rejects.toThrow('line 1: no column "id"');
  });

  test.each([
    ['a title and notes', 3, 'Users 2026\n\n# from "HR"\nid,name\n1,Ada\n2,Bob\n'],
    ['titles from a spreadsheet', 3, 'Users,\n,2026\n"Berlin, HR",\nid,name\n1,Ada\n2,Bob\n'],
    ['a title that has another separator', 1, 'Users, 2026\nid;name\n1;Ada\n2;Bob\n'],
    ['a title as wide as the header', 1, 'Users, 2026\nid,name\n1,Ada\n2,Bob\n'],
    ["Excel's separator and a title", 2, 'sep=;\r\nUsers\r\nid;name\r\n1;Ada\r\n2;Bob\r\n'],
  ])('are found below %s with the --skip-lines that is advised', async (_, skipLines, text) => {
    for (const chunkBytes of [1, 7, 1_000]) {
      await expect(readInput(text, { key, chunkBytes })).rejects.toMatchObject({
        advice: expect.stringContaining(`give --skip-lines ${skipLines}.`),
      });
      expect(await readStoredEntries(text, { key, chunkBytes, skipLines })).toEqual(CLEAN);
    }
  });

  test('may have any name', async () => {
    const text = '__proto__,toString\n1,Ada\n';
    expect(await readStoredEntries(text, { key: '{__proto__}' })).toEqual([
      '1 = {"__proto__":"1","toString":"Ada"}',
    ]);
    await expect(readInput('id\n1\n', { key: '{toString}' })).rejects.toThrow('no column');
  });

  test('must not occur twice', async () => {
    await expect(readInput('id,id\n1,2\n', { key })).rejects.toThrow('"id" twice');
  });

  test('are not required in an empty file', async () => {
    expect(await readRecordLines('', { key })).toEqual([]);
    expect(await readRecordLines('\n \n', { key })).toEqual([]);
    expect(await readRecordLines('id,name\n', { key })).toEqual([]);
  });

  test('are separated by --separator', async () => {
    const text = 'id:name\n1:Ada\n2:Bob\n';
    expect(await readStoredEntries(text, { key, separator: ':' })).toEqual(CLEAN);
  });
});
