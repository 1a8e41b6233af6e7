// Today's nodes must work on the data folders of earlier releases. The tests themselves are in
// folder-suite.ts and check-placement.ts.

import { describe, test } from 'vitest';
import { checkPlacement } from './check-placement.js';
import { testFoldersOf } from './folder-suite.js';
import { PLACEMENT_FLAGS } from './placements.js';
import { RELEASES } from './releases.js';

// The oldest and the latest release. The CI gate has no time for those in folders.slow.test.ts.
describe.each(RELEASES.toSpliced(1, RELEASES.length - 2))(
  'the data folders recorded from three nodes of release %s',
  testFoldersOf,
);

// The flags that change placement exist since 0.10.0.
describe.each(RELEASES.slice(RELEASES.indexOf('0.10.0')))(
  'the data folders recorded from six nodes of release %s',
  (release) => {
    test.each(PLACEMENT_FLAGS)('with --%s open without a rebuild, and accept writes', (flag) =>
      checkPlacement(release, flag),
    );
  },
);
