import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { missingFacts } from './breaks.js';
import { surfaceOf } from './surface.js';

// surface.txt has one line for each thing about kvctl that a script can rely on.
test('kvctl keeps the commands, options, settings, defaults and exit codes of the latest release', async () => {
  expect(missingFacts('surface.txt', await surfaceOf(ROOT))).toEqual([]);
});
