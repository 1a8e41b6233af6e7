import fc from 'fast-check';
import { expect, test } from 'vitest';
import { parseBatchLine } from '../../../cli/operations/batch-line.js';
import { findJsonLoss } from '../../../cli/operations/json-loss.js';
import { recordOf } from './read-input.js';

test('whatever JavaScript writes is accepted, except for numbers beyond the safe integers', () => {
  fc.assert(
    fc.property(fc.jsonValue({ stringUnit: 'binary' }), (value) => {
      let isLarge = false;
      const json = JSON.stringify(
        value,
        (_, each: unknown) => {
          isLarge ||= typeof each === 'number' && Math.abs(each) > Number.MAX_SAFE_INTEGER;
          return each;
        },
        1,
      );
      expect(findJsonLoss(json) !== undefined).toBe(isLarge);
    }),
    { seed: 1, numRuns: 500 },
  );
});

test.each([
  '[1.0, 1.50, 1E3, 0.0, -0, 0e5, 2.5e-7, 0.10000000000000001]',
  '[{"a":{"a":1},"b":"a"},{"a":"\\",\\"a\\":1e999{"}]',
])('%s loses nothing', (json) => expect(findJsonLoss(json)).toBeUndefined());

test.each([
  ['{"a":{"b":1},"\\u0061" :2}', 'twice'],
  ['[1e999]', 'is beyond'],
  ['1e-999', 'would be rounded to 0'],
  ['1.00000000000000000001', 'would be rounded to 1'],
  ['123456789012345.678', 'would be rounded'],
])('%s loses data', (json, problem) => expect(findJsonLoss(json)).toContain(problem));

test('a line of a batch that names two keys is invalid', () => {
  const json = '{"op":"del","key":"a","key":"b"}';
  expect(parseBatchLine(recordOf(json))).toEqual({
    problem: 'an object has the field "key" twice',
  });
});
