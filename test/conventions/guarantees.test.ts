// Each row of test/guarantees.md states a guarantee, and cites the laws and tests that check it. A
// test is cited as `folder/file` "part of its name". These tests keep the citations valid.

import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { LAWS } from '../sim/check/laws.js';
import { guaranteeViolations, rowsOf } from './guarantees.js';
import { listFiles, parseSource } from './source-tree.js';

const read = (path: string) => parseSource(path, readFileSync(path, 'utf8'));

test('every guarantee cites laws and tests that exist', () => {
  const page = readFileSync('test/guarantees.md', 'utf8');
  const files = listFiles('test');
  expect(rowsOf(page).length).toBeGreaterThan(50);
  expect(guaranteeViolations(page, { laws: Object.keys(LAWS), files, read })).toEqual([]);
});

/**
 * Checks a page whose only row cites `cell`. Only the law `a-law` and the two `files` exist, and
 * each file contains `text`. A test file is cited without its suffix, and needs a quoted name.
 */
function violationsOf(cell: string): string[] {
  const text = `// A comment.
    test('it reads', () => expect(x).toBe('a value'));
    test.each([1])('it writes %i', () => {});
    test.skip('it rests', () => {});`;
  const page = `| Promise | Test |\n| - | - |\n| It works | ${cell} |\n`;
  const files = ['test/a/bc.slow.test.ts', 'test/a/d.txt'];
  return guaranteeViolations(page, {
    laws: ['a-law'],
    files,
    read: (path) => parseSource(path, text),
  });
}

test('a row may cite laws, files and parts of test names', () => {
  expect(violationsOf('`a-law`, `a/bc` "reads" "it writes", `a/d.txt`')).toEqual([]);
});

test.each([
  '',
  'a-law',
  '`no-law`',
  '`a-law`, `no-law`',
  '`a-law` and more',
  '`a/bc`',
  '`a/e.txt`',
  '`a/b` "reads"',
  '`c` "reads"',
  '`a/bc` "reads" "sleeps"',
  '`a/bc` "A comment"',
  '`a/bc` "a value"',
  '`a/bc` "rests"',
])('a row is rejected if its citation is malformed or matches nothing: %s', (cell) => {
  expect(violationsOf(cell)).not.toEqual([]);
});
