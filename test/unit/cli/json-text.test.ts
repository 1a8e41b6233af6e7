import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  compactJson,
  findFieldText,
  splitJsonMembers,
  formatKeyNumber,
} from '../../../cli/input/json-text.js';

test('the members of an object, and fields that are found by a path, keep their original text', () => {
  fc.assert(
    fc.property(fc.dictionary(fc.string(), fc.jsonValue()), (record) => {
      const found = splitJsonMembers(compactJson(JSON.stringify(record, null, 1)));
      expect([...found]).toEqual(
        Object.entries(record).map(([name, value]) => [name, JSON.stringify(value)]),
      );
    }),
    { seed: 5, numRuns: 300 },
  );
  expect(findFieldText('{"a":{"b":[1.10,{"c":1}]},"a.d":1e400}', ['a', 'b'])).toBe(
    '[1.10,{"c":1}]',
  );
  // A member whose name is the whole dotted path wins over a nested one.
  expect(findFieldText('{"a":{"d":2},"a.d":1e400}', ['a', 'd'])).toBe('1e400');
  expect(findFieldText('{"a":1}', ['a', 'b'])).toBeUndefined();
});

test.each([
  // A key gets JavaScript's form of the number, unless that form would lose digits.
  ['1.10', '1.1'],
  ['1.0', '1'],
  ['10e-1', '1'],
  ['-0', '0'],
  ['9007199254740992', '9007199254740992'],
  ['9007199254740993', '9007199254740993'],
  ['12345678901234567890', '12345678901234567890'],
  ['0.12345678901234567890', '0.12345678901234567890'],
  ['0.10000000000000000001', '0.10000000000000000001'],
  ['1e400', '1e400'],
  ['1e21', '1e+21'],
])('the number %s becomes %s in a key', (written, text) => {
  expect(formatKeyNumber(JSON.parse(written) as number, written)).toBe(text);
});
