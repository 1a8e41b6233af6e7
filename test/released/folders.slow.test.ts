// Runs the tests of folder-suite.ts: today's nodes must work on the data folders of earlier
// releases.

import { describe } from 'vitest';
import { testFoldersOf } from './folder-suite.js';
import { RELEASES } from './releases.js';

// folders.test.ts covers the oldest and the latest release, and this file all the others.
describe.each(RELEASES.slice(1, -1))(
  'the data folders recorded from three nodes of release %s',
  testFoldersOf,
);
