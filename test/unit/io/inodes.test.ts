// `lacksInodes` tells whether inodes, rather than space, are what a disk has run out of.

import { expect, test } from 'vitest';
import { lacksInodes } from '../../../src/io/level/inodes.js';

test.each([
  { disk: 'space but no free inodes', files: 1_000, ffree: 0, bavail: 1e6, expected: true },
  { disk: 'space and free inodes', files: 1_000, ffree: 100, bavail: 1e6, expected: false },
  { disk: 'no limit on inodes', files: 0, ffree: 0, bavail: 1e6, expected: false },
  { disk: 'neither space nor free inodes', files: 1_000, ffree: 0, bavail: 5, expected: false },
])('lacksInodes is $expected for a disk with $disk', ({ files, ffree, bavail, expected }) => {
  // As in `statfs`: all inodes, free inodes, free blocks, and the size of a block.
  expect(lacksInodes({ files, ffree, bavail, bsize: 4_096 })).toBe(expected);
});
