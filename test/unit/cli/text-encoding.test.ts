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
    ['LE', '\ufeff', undefined],
    ['LE', '', 'utf-16le'],
    ['BE', '\ufeff', undefined],
    ['BE', '', 'utf-16be'],
  ] as const)(
    'with the byte order %s, the byte order mark %j and --encoding %s is read like one in UTF-8',
    async (order, mark, encoding) => {
      for (const [text, name] of [
        [CSV, 'x.csv'],
        [JSONL, '-'],
        [`[${JSONL.replace('}\n{', '},\n{')}]`, '-'],
      ] as const) {
        const clean = await readRecordLines(text, { key, name });
        expect(clean).toHaveLength(2);
        for (const chunkBytes of [3, 1_000]) {
          expect(
            await readRecordLines(utf16(text, order, mark), { key, name, chunkBytes, encoding }),
          ).toEqual(clean);
        }
      }
    },
  );

  test('that ends inside a character is refused', async () => {
    const cut = utf16(CSV, 'LE', '\ufeff').subarray(0, -1);
    await expect(readInput(cut, { key })).rejects.toThrow('line 3 is not utf-16le');
  });

  test('without a byte order mark is refused, and the error names the option', async () => {
    await expect(readInput(utf16('id\n1\n', 'LE', ''), { key })).rejects.toMatchObject({
      advice: expect.stringContaining('--encoding utf-16le'),
    });
  });
});

describe('a file in Windows-1252', () => {
  // In Windows-1252, 0x80 is the euro sign, 0x96 a dash, and 0x93 and 0x94 are quotation marks.
  const bytes = Buffer.from('id,name\n1,Z\u00fcrich\n2,5 \u0080 \u0096 \u0093x\u0094\n', 'latin1');

  test('is refused, and the error names the line and the option', async () => {
    for (const chunkBytes of [1, 7, 1_000])
      await expect(readInput(bytes, { key, chunkBytes })).rejects.toMatchObject({
        message: 'line 2 is not utf-8 text',
        advice: expect.stringContaining('--encoding windows-1252'),
      });
  });

  test('is read with --encoding, including the euro sign and quotation marks', async () => {
    const encoding = normalizeEncodingName('CP1252');
    expect(encoding).toBe('windows-1252');
    expect(await readStoredEntries(bytes, { key, value: 'name', encoding })).toEqual([
      'u/1 = Zürich',
      'u/2 = 5 € – “x”',
    ]);
  });
});

test.each([
  ['utf-8', 'windows-1252', Buffer.from(`\ufeff${CSV}`)],
  ['utf-16le', 'utf-8', utf16(CSV, 'LE', '\ufeff')],
  ['utf-16be', 'utf-16le', utf16(CSV, 'BE', '\ufeff')],
])('a byte order mark of %s is refused with --encoding %s', async (marked, encoding, bytes) => {
  for (const chunkBytes of [1, 1_000]) {
    await expect(readInput(bytes, { key, encoding, chunkBytes })).rejects.toMatchObject({
      message: `the input begins with the byte order mark of ${marked}, so it is not ${encoding}`,
      advice: 'Leave out --encoding.',
    });
    for (const agreeing of [marked, undefined])
      expect(await readRecordLines(bytes, { key, encoding: agreeing, chunkBytes })).toHaveLength(2);
  }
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
    utf16(CSV, 'BE', '\ufeff'),
  ]) {
    expect(decodeFile(bytes)).toBe(CSV);
  }
  expect(() => decodeFile(Buffer.from('a\nb\xfc\n', 'latin1'))).toThrow(/^line 2 is not utf-8$/);
});
