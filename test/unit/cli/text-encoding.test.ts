// Tests the encodings of files that kvctl imports. `readRecordLines` returns `LINE: JSON` or
// `LINE: PROBLEM` for each record, and `readStoredEntries` returns `KEY = VALUE`. In their options,
// `key` is the template for keys, `name` the file name (`-` for standard input), `value` the field
// to store, and `chunkBytes` the size of the pieces in which the input arrives.

import { describe, expect, test } from 'vitest';
import { decodeFile, normalizeEncodingName } from '../../../cli/input/text-encoding.js';
import { readInput, readStoredEntries, readRecordLines } from './read-input.js';

const key = 'u/{id}';
const CSV = 'id,name\n1,Zürich\n2,Ōsaka 大阪\n';
const JSONL = '{"id":1,"name":"Zürich"}\n{"id":2,"name":"Ōsaka 大阪"}\n';

function utf16(text: string, order: 'LE' | 'BE', mark: string): Buffer {
  const bytes = Buffer.from(mark + text, 'utf16le');
  return order === 'LE' ? bytes : bytes.swap16();
}

describe('a file in UTF-16', () => {
  test.each([
    ['LE', '\ufeff'],
    ['LE', ''],
    ['BE', '\ufeff'],
    ['BE', ''],
  ] as const)(
    'with the byte order %s and the byte order mark %j is read like one in UTF-8',
    async (order, mark) => {
      for (const [text, name] of [
        [CSV, 'x.csv'],
        [JSONL, '-'],
        [`[${JSONL.replace('}\n{', '},\n{')}]`, '-'],
      ] as const) {
        const clean = await readRecordLines(text, { key, name });
        expect(clean).toHaveLength(2);
        for (const chunkBytes of [3, 1_000]) {
          expect(
            await readRecordLines(utf16(text, order, mark), { key, name, chunkBytes }),
          ).toEqual(clean);
        }
      }
    },
  );

  test('that ends inside a character is refused', async () => {
    const cut = utf16(CSV, 'LE', '\ufeff').subarray(0, -1);
    await expect(readInput(cut, { key })).rejects.toThrow('not utf-16le, starting near line 3');
  });
});

describe('a file in Windows-1252', () => {
  // In Windows-1252, 0x80 is the euro sign, 0x96 a dash, and 0x93 and 0x94 are quotation marks.
  const bytes = Buffer.from('id,name\n1,Z\u00fcrich\n2,5 \u0080 \u0096 \u0093x\u0094\n', 'latin1');

  test('is refused, and the error names the line and the option', async () => {
    await expect(readInput(bytes, { key })).rejects.toThrow(
      /^line 2 is not UTF-8; if it is Windows-1252, give --encoding windows-1252$/,
    );
  });

  test('is read with --encoding, including the euro sign and quotation marks', async () => {
    const encoding = normalizeEncodingName('CP1252');
    expect(encoding).toBe('windows-1252');
    expect(await readStoredEntries(bytes, { key, value: 'name', encoding })).toEqual([
      'u/1 = Zürich',
      'u/2 = 5 € – “x”',
    ]);
  });

  test('loses only the lines that are not UTF-8, with --encoding utf-8', async () => {
    const records = await readRecordLines(Buffer.concat([bytes, Buffer.from('3,ü\n')]), {
      key,
      encoding: 'utf-8',
    });
    expect(records.map((record) => record.slice(0, 15))).toEqual([
      '2: is not UTF-8',
      '3: is not UTF-8',
      '4: {"id":"3","n',
    ]);
  });
});

test('other encodings of TextDecoder, such as Shift JIS, can be read too', async () => {
  const bytes = Buffer.concat([Buffer.from('id,name\n1,'), Buffer.from([0x93, 0x8c, 0x8b, 0x9e])]);
  const options = {
    key,
    value: 'name',
    encoding: normalizeEncodingName('shift_jis'),
    // Splits the first character between two chunks.
    chunkBytes: 11,
  };
  expect(await readStoredEntries(bytes, options)).toEqual(['u/1 = 東京']);
  expect(normalizeEncodingName('nope')).toBeUndefined();
});

test('decodeFile reads UTF-8 and UTF-16, and otherwise names the wrong line', () => {
  for (const bytes of [
    Buffer.from(CSV),
    Buffer.from(`\ufeff${CSV}`),
    utf16(CSV, 'LE', '\ufeff'),
    utf16(CSV, 'BE', ''),
  ]) {
    expect(decodeFile(bytes)).toBe(CSV);
  }
  expect(() => decodeFile(Buffer.from('a\nb\xfc\n', 'latin1'))).toThrow(/^line 2 is not utf-8$/);
});
