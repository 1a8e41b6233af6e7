// The demo of the local cluster compares the keys on each node with the values that it wrote last
// (`EXPECTED`), and prints the counts.

import { describe, expect, test } from 'vitest';
import { countKeys, formatKeyCounts } from '../../../cluster/demo/demo-steps.js';

const entry = (key: string, value: string) => ({
  key: Buffer.from(key),
  value: Buffer.from(value),
});
const EXPECTED = new Map([
  ['a', 'second'],
  ['b', 'second'],
  ['c', 'first'],
]);

describe('the keys of a node', () => {
  test('are each counted once, as up to date, old or missing', () => {
    const entries = [entry('a', 'first'), entry('c', 'first'), entry('other', 'x')];
    expect(countKeys('n3', entries, EXPECTED)).toEqual({
      node: 'n3',
      upToDate: 1,
      old: 1,
      missing: 1,
    });
  });

  test('are shown in a column for each node, without rows of zeros', () => {
    const equal = { upToDate: 1_300, old: 0, missing: 0 };
    expect(formatKeyCounts([{ node: 'n1', ...equal }])).toBe(
      ['                    n1', '     up to date  1,300', ''].join('\n'),
    );
    const behind = { node: 'n2', upToDate: 1, old: 0, missing: 2 };
    expect(formatKeyCounts([{ node: 'n1', ...equal }, behind])).toBe(
      [
        '                    n1     n2',
        '     up to date  1,300      1',
        '     missing         0      2',
        '',
      ].join('\n'),
    );
  });
});
