// Tests how `kvctl import` splits its input into records. `readInput` parses text as the import
// does, in pieces of `chunkBytes`. `readRecordLines` gives "LINE: JSON" or "LINE: PROBLEM" for each
// record.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { ArraySplitter } from '../../../cli/input/array-splitter.js';
import { JsonLines } from '../../../cli/input/json-lines.js';
import { LineSplitter } from '../../../cli/input/line-splitter.js';
import { RecordAssembler } from '../../../cli/input/record-assembler.js';
import { detectFormat } from '../../../cli/input/record-reader.js';
import { readInput, readRecordLines } from './read-input.js';

/** JSON with white space between its tokens. */
const looseJson = fc
  .tuple(fc.jsonValue(), fc.constantFrom('', '\n', ' \t\r\n'))
  .map(([value, space]) => space + JSON.stringify(value, null, space) + space);

/**
 * Passes the bytes to `push` in chunks of these lengths, and then the rest. Collects the results.
 */
function cutInto<T>(push: (chunk: Uint8Array) => T[], bytes: Buffer, cuts: readonly number[]) {
  const found: T[] = [];
  let at = 0;
  for (const length of cuts) {
    found.push(...push(bytes.subarray(at, at + length)));
    at = Math.min(at + length, bytes.length);
  }
  return [...found, ...push(bytes.subarray(at))];
}

describe('lines', () => {
  test('end with CR, LF or both, however the input is split into chunks', () => {
    const line = fc.tuple(fc.string({ maxLength: 5 }), fc.constantFrom('\r', '\n', '\r\n'));
    fc.assert(
      fc.property(fc.array(line), fc.string(), fc.array(fc.nat(9)), (lines, last, cuts) => {
        const text = [...lines.map((parts) => parts.join('')), last].join('');
        const splitter = new LineSplitter();
        const found = cutInto((chunk) => splitter.push(chunk), Buffer.from(text), cuts);
        found.push(...splitter.end());
        expect(found.map((one) => one.text + one.lineBreak).join('')).toBe(text);
        expect(found.map((one) => one.text)).toEqual(
          text.split(/\r\n|\r|\n/).slice(0, found.length),
        );
        expect(found.map(({ number }) => number)).toEqual(found.map((_, at) => at + 1));
        expect(found.at(-1)?.endByte ?? 0).toBe(Buffer.byteLength(text));
      }),
      { seed: 3, numRuns: 300 },
    );
  });

  test('that are too long are rejected without being kept', () => {
    const splitter = new LineSplitter(/* longest line */ 8);
    const lines = [...splitter.push(Buffer.from('123456789\n12345678\n')), ...splitter.end()];
    expect(lines.map(({ problem, text }) => problem ?? text)).toEqual([
      'is 9 bytes long, the limit is 8',
      '12345678',
    ]);
  });
});

describe('JSON lines', () => {
  const format = 'jsonl';

  test('are one record each, without blank lines, line ends and a byte order mark', async () => {
    expect(await readRecordLines('\ufeff{"a":1}\r\n\n  {"a": 2}\n[3]', { format })).toEqual([
      '1: {"a":1}',
      '3: {"a":2}',
      '4: [3]',
    ]);
  });

  test('that are not JSON or not UTF-8 are rejected with their number, and the others are read', async () => {
    const input = Buffer.concat([
      Buffer.from('{"a":\n'),
      Buffer.from([0x22, 0xff, 0x22, 0x0a]),
      Buffer.from('3\n'),
    ]);
    const records = await readRecordLines(input, { format });
    expect(records[0]).toMatch(/^1: is not JSON: /);
    expect(records[1]).toMatch(/^2: is not UTF-8; .*--encoding windows-1252$/);
    expect(records.slice(2)).toEqual(['3: 3']);
  });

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
          expect(records.map((record) => 'json' in record && record.json)).toEqual(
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
      expect(records.map((record) => 'json' in record && record.json)).toEqual([
        ...objects,
        ...objects,
      ]);
    }
    const cut = readInput(`${objects.join('')}{"id":`, { chunkBytes: 40_000 });
    await expect(cut).rejects.toThrow('the input ends in the middle of its last record');
  });

  test('that are cut off do not affect other lines', async () => {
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
      const records = await readRecordLines(`{"id":0}\n${line}\n{"id":2}\n{"id":3}\n`, { format });
      expect(records, line).toEqual([
        '1: {"id":0}',
        expect.stringMatching(/^2: is not JSON/),
        '3: {"id":2}',
        '4: {"id":3}',
      ]);
    }
  });

  test('after a value that never ends are still read, in bounded memory', () => {
    const records = new RecordAssembler(new JsonLines(), /* longest record */ 30);
    const splitter = new LineSplitter();
    const lines = splitter.push(Buffer.from(`[\n${'1,\n'.repeat(20)}{"id":2}\n`));
    const found = [...records.push(lines), ...records.end()];
    // The unfinished array of lines 1 to 21 is one rejected record.
    expect(found).toHaveLength(2);
    expect(found.at(-1)).toMatchObject({ line: 22, json: '{"id":2}' });
  });
});

describe('a JSON array', () => {
  const format = 'json';

  test('is split into its elements, each with the line on which it begins', async () => {
    expect(
      await readRecordLines('[\n{"a":[1,{"b":"]}"}]},\n "x,\\"]" , 3\n]\n', { format }),
    ).toEqual(['2: {"a":[1,{"b":"]}"}]}', '3: "x,\\"]"', '3: 3']);
    expect(await readRecordLines(' [ ] ', { format })).toEqual([]);
  });

  test('gives all its records, however the input is split into chunks', () => {
    fc.assert(
      fc.property(fc.array(looseJson), fc.array(fc.nat(40)), (elements, cuts) => {
        const bytes = Buffer.from(`[${elements.join(',')}]`);
        const splitter = new ArraySplitter({ isDecoded: false });
        const records = cutInto((chunk) => splitter.push(chunk), bytes, cuts);
        splitter.end();
        expect(records.map(({ text }) => JSON.parse(text) as unknown)).toEqual(
          elements.map((text) => JSON.parse(text) as unknown),
        );
        for (const { endByte, text } of records) {
          expect(bytes.subarray(0, endByte).toString().trimEnd().endsWith(text)).toBe(true);
        }
      }),
      { seed: 2, numRuns: 200 },
    );
  });

  test.each([
    ['', 0, 'the input is empty'],
    ['{"a":1}', 0, 'must begin with ['],
    ['[1,2', 1, 'ends in the middle of its array'],
    ['[1,]', 1, 'a record was expected before ]'],
    ['[1,,2]', 1, 'a record was expected before ,'],
    ['[,1]', 0, 'a record was expected before ,'],
    ['[1}', 0, 'unmatched }'],
    ['[1][2]', 1, 'unexpected data after'],
  ])(
    'that is malformed, such as %j, gives %i records and then an error with the position',
    (text, count, problem) => {
      const splitter = new ArraySplitter({ isDecoded: false });
      const records: unknown[] = [];
      const read = () => {
        records.push(...splitter.push(Buffer.from(text)));
        splitter.end();
      };
      expect(read).toThrow(problem);
      expect(read).toThrow(/^line 1 \(byte \d+\)/);
      expect(records).toHaveLength(count);
    },
  );

  test('with an invalid element loses only that element', async () => {
    const records = await readRecordLines('[1,{a:1},3]', { format });
    expect(records[0]).toBe('1: 1');
    expect(records[1]).toMatch(/^1: is not JSON/);
    expect(records[2]).toBe('1: 3');
  });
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
    expect(detectFormat(name, Buffer.from(start))).toBe(format);
  });

  test.each([
    ['gzip', Buffer.from([0x1f, 0x8b, 8, 0]), 'compressed with gzip'],
    ['a spreadsheet', Buffer.from('PK\u0003\u0004\u0000'), 'is binary'],
    [
      'a picture',
      Buffer.from('\u00ff\u00d8\u00ff\u00e0\u0000\u0010JFIF\u0000', 'latin1'),
      'binary',
    ],
  ])('of a binary file, such as %s, is refused', async (_, start, problem) => {
    await expect(readInput(start)).rejects.toThrow(problem);
  });
});
