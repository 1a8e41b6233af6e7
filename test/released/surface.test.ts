import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { readReleased, RELEASES } from './releases.js';
import { surfaceOf } from './surface.js';

test.each(RELEASES)('kvctl takes all that scripts could say to release %s', async (release) => {
  const today = new Set(await surfaceOf(ROOT));
  const missing = readReleased(release, 'surface.txt')
    .trimEnd()
    .split('\n')
    .filter((fact) => !today.has(fact));
  expect(missing).toEqual([]);
});
