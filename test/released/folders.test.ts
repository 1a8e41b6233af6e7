import { describe } from 'vitest';
import { testFoldersOf } from './folder-suite.js';
import { RELEASES } from './releases.js';

// The oldest and the latest release. The CI gate has no time for those in folders.slow.test.ts.
describe.each(RELEASES.toSpliced(1, RELEASES.length - 2))(
  'the data folders that three nodes of %s left',
  testFoldersOf,
);
