import { describe, test } from 'vitest';
import { checkPlacement } from './check-placement.js';
import { testFoldersOf } from './folder-suite.js';
import { PLACEMENT_FLAGS } from './placements.js';
import { RELEASES } from './releases.js';

// The oldest and the latest release. The CI gate has no time for those in folders.slow.test.ts.
describe.each(RELEASES.toSpliced(1, RELEASES.length - 2))(
  'the data folders that three nodes of %s left',
  testFoldersOf,
);

describe.each(RELEASES.slice(RELEASES.indexOf('0.10.0')))('six nodes of %s', (release) => {
  test.each(PLACEMENT_FLAGS)('with --%s left folders that open whole, and take writes', (flag) =>
    checkPlacement(release, flag),
  );
});
