// Checks the laws in laws.ts with many more updates than laws.test.ts does.

import { expect, test } from 'vitest';
import { checkUpdates, scenarios } from './laws.js';
import { inMemory } from './methods.js';

test.each([1, 2, 3])('updates obey the laws (seed %i)', async (seed) => {
  const { changed } = await checkUpdates(inMemory, scenarios(), { seed, numRuns: 5000 });
  expect(changed).toBeGreaterThan(0.2);
});
