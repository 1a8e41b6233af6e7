import { expect, test } from 'vitest';
import { lacksInodes } from '../../../src/io/level/inodes.js';

test.each([
  ['has space and no inodes', { files: 1_000, ffree: 0, bavail: 1e6 }, true],
  ['has both', { files: 1_000, ffree: 100, bavail: 1e6 }, false],
  ['does not count inodes', { files: 0, ffree: 0, bavail: 1e6 }, false],
  ['has no space to make inodes from', { files: 1_000, ffree: 0, bavail: 5 }, false],
])('whether inodes are the problem of a disk that %s', (_, disk, expected) => {
  expect(lacksInodes({ ...disk, bsize: 4_096 })).toBe(expected);
});
