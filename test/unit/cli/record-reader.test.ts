// Tests how `kvctl import` splits its input into records. `readInput` parses text as the import
// does, in pieces of `chunkBytes`. `readRecordLines` gives "LINE: JSON" or "LINE: PROBLEM" for each
// record.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { detectFormat } from '../../../cli/input/record-source.js';
import { readInput, readRecordLines, readUntilFault } from './read-input.js';

/** Strings with each kind of escape and character, which differ in their numbers of bytes. */
const stringJson = fc
  .array(
    fc.constantFrom(
      ...String.raw`a ü 大 😀 ] \" \\ \/ \n \u00e9 \u0041 \ud83d \ude00`.split(' '),
      '\ufeff',
    ),
  )
  .map((parts) => `"${parts.join('')}"`);
const compactJson = fc.oneof(
  fc.jsonValue().map((value) => JSON.stringify(value)),
  fc.constantFrom('12345678901234567890', '-1.10E+2'),
  stringJson,
  stringJson.map((text) => `{${text}:[${text},1.0]}`),
);
const chunkSize = fc.integer({ min: 1, max: 40 });

describe('JSON lines', () => {
  const format = 'jsonl';

  test('are one record each, without blank lines, line ends and a byte order mark', async () => {
    expect(await readRecordLines('\ufeff{"a":1}\r\n\n  {"a": 2}\n[3]', { format })).toEqual([
      '1: {"a":1}',
      '3: {"a":2}',
      '4: [3]',
    ]);
  });

  test('end with CR, LF or both, however the input is split into chunks', async () => {
    const lines = fc.array(fc.tuple(compactJson, fc.constantFrom('\r', '\n', '\r\n')));
    await fc.assert(
      fc.asyncProperty(lines, chunkSize, async (all, chunkBytes) => {
        let text = '';
        const expected = all.map(([json, end], at) => {
          text += json + end;
          return { line: at + 1, endByte: Buffer.byteLength(text), text: json };
        });
        expect((await readInput(text, { format, chunkBytes })).records).toMatchObject(expected);
      }),
      { seed: 3, numRuns: 100 },
    );
  });

  test.each(['{a:1}', '{"a":1,}', '{"a":1},', 'oops'])(
    'such as %s, which leave nothing open, are rejected, and the others are read',
    async (line) => {
      expect(await readRecordLines(`{"id":0}\n${line}\n3\n`, { format })).toEqual([
        '1: {"id":0}',
        expect.stringMatching(/^2: is not JSON: /),
        '3: 3',
      ]);
    },
  );

  test('keep all digits and escapes of the input', async () => {
    const line = '{"id":12345678901234567890,"f":1.10,"s":"\\u00e9 \\" \\\\"}';
    expect(await readRecordLines(`  ${line.replaceAll(',', ' , ')}`, { format })).toEqual([
      `1: ${line}`,
    ]);
  });

  test('may have a value on several lines, or several values on a line', async () => {
    const objects = fc.array(fc.dictionary(fc.string(), fc.jsonValue()), { minLength: 1 });
    const space = fc.constantFrom(undefined, 1, '\t');
    await fc.assert(
      fc.asyncProperty(
        objects,
        space,
        fc.constantFrom('', '\n', ' '),
        async (all, gap, between) => {
          const text = all.map((value) => JSON.stringify(value, null, gap)).join(between);
          const { records } = await readInput(text, { format });
          expect(records.map((record) => 'value' in record && record.toJson())).toEqual(
            all.map((value) => JSON.stringify(value)),
          );
        },
      ),
      { seed: 4, numRuns: 200 },
    );
  });

  test('may be one line of any length', async () => {
    const objects = Array.from({ length: 5_000 }, (_, id) => `{"id":${id},"in":[{"a":"}{"}]}`);
    for (const between of ['', ' ', '\n']) {
      const text = objects.join('') + between + objects.join(between);
      const { records } = await readInput(text, { chunkBytes: 40_000 });
      expect(records.map((record) => 'value' in record && record.toJson())).toEqual([
        ...objects,
        ...objects,
      ]);
    }
    const cut = readInput(`${objects.join('')}{"id":`, { chunkBytes: 40_000 });
    await expect(cut).rejects.toThrow('the input ends in the middle of a JSON value');
  });

  test('stop at one that is cut off, and name it', async () => {
    const cut = [
      '{"id":1',
      '{"id":1,',
      '{"id":',
      '{"id',
      '{"id":"x',
      '{',
      '{"a":[1,',
      '[',
      '{"a":{}',
    ];
    for (const line of cut) {
      const text = `{"id":0}\n${line}\n{"id":2}\n{"id":3}\n`;
      expect(await readUntilFault(text, { format }), line).toEqual({
        before: ['{"id":0}'],
        message: expect.stringMatching(/^line 2: /),
      });
    }
  });

  test('give no piece of a value that spans lines, wherever it is cut off', async () => {
    const value = '{\n "id": 1,\n "orders": [\n  {"id": 7},\n  {"id": 8}\n ]\n}';
    for (let length = 1; length < value.length; length++)
      for (const after of ['', '\n{"id":2}\n'])
        expect(await readUntilFault(`{"id":0}\n${value.slice(0, length)}${after}`)).toEqual({
          before: ['{"id":0}'],
          message: expect.stringMatching(/^line 2: /),
        });
  });

  test.each([
    ['"', 'x', 17e6, 'does not end within'],
    ['', '[', 4e6, 'too many parts'],
  ])(
    'stop at a value that never ends, before it takes much memory (%#)',
    async (start, unit, count, problem) => {
      const text = `{"id":0}\n{"a":${start}${unit.repeat(count)}`;
      const { message } = await readUntilFault(text, { chunkBytes: 1e6 });
      expect(message).toMatch(new RegExp(`^line 2: .*${problem}`));
    },
  );
});

describe('a JSON array', () => {
  const format = 'json';

  test('is split into its elements, each with the line on which it begins', async () => {
    expect(
      await readRecordLines('[\n{"a":[1,{"b":"]}"}]},\n "x,\\"]" , 3\n]\n', { format }),
    ).toEqual(['2: {"a":[1,{"b":"]}"}]}', '3: "x,\\"]"', '3: 3']);
    expect(await readRecordLines(' [ ] ', { format })).toEqual([]);
  });

  test('gives the exact text of its records, however the input is split into chunks', async () => {
    const space = fc.constantFrom('', '\n', ' \t\r\n');
    await fc.assert(
      fc.asyncProperty(fc.array(compactJson), space, chunkSize, async (all, gap, chunkBytes) => {
        const text = `[${all.map((json) => gap + json + gap).join()}]`;
        const { records } = await readInput(text, { format, chunkBytes });
        expect(records.map((record) => 'value' in record && record.toJson())).toEqual(all);
        expect(records.at(-1)?.endByte ?? 1).toBe(Buffer.byteLength(text) - 1);
      }),
      { seed: 2, numRuns: 300 },
    );
  });

  test.each([
    ['', 0, 'line 1: the input is empty'],
    ['{"a":1}', 0, 'line 1: the input has no array'],
    ['[1,\n2', 1, 'line 2: the input ends in the middle'],
    ['[1,\n]', 1, 'line 2: the JSON is invalid'],
    ['[1,,2]', 1, 'is invalid'],
    ['[,1]', 0, 'is invalid'],
    ['[1 2]', 0, 'a comma or a bracket is missing'],
    ['[1}', 1, 'is invalid'],
    ['[1]\n\nx', 1, 'line 3: the JSON is invalid: Unexpected "x"'],
    ['[1,\n{\na:1},3]', 1, 'line 2: the JSON value that begins here'],
    ['[1,\n{"a":},3]', 1, 'line 2: the value is not JSON'],
  ])(
    'that is malformed, such as %j, gives %i records and then an error',
    async (text, count, problem) => {
      const { before, message } = await readUntilFault(text, { format, chunkBytes: 100 });
      expect([before.length, message]).toEqual([count, expect.stringContaining(problem)]);
    },
  );
});

describe('the format', () => {
  test.each([
    ['x.csv', '{', 'csv'],
    ['x.tsv', 'id\tname', 'csv'],
    ['x.jsonl', '[', 'jsonl'],
    ['x.jsonl', '[\n{"id":1}\n]', 'json'],
    ['x.ndjson', '', 'jsonl'],
    ['x.json', ' \n[1]', 'json'],
    ['x.json', '{"a":1}\n{"a":2}', 'jsonl'],
    ['-', '\ufeff[', 'json'],
    ['-', '{', 'jsonl'],
    ['-', 'id,name', 'csv'],
    ['-', '"id","name"', 'csv'],
  ] as const)('of %s beginning with %j is %s', (name, start, format) => {
    expect(detectFormat(name, start)).toBe(format);
  });

  test.each([
    ['gzip', Buffer.from([0x1f, 0x8b, 8, 0])],
    ['a spreadsheet', Buffer.from('PK\u0003\u0004\u0000')],
    ['a picture', Buffer.from('\u00ff\u00d8\u00ff\u00e0\u0000\u0010JFIF\u0000', 'latin1')],
  ])('of a binary file, such as %s, is refused', async (_, start) => {
    await expect(readInput(start)).rejects.toMatchObject({
      advice: expect.stringMatching(/Unpack.*spreadsheet/),
    });
  });
});
