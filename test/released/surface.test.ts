import { expect, test } from 'vitest';
import { ROOT } from '../support/paths.js';
import { readReleased, RELEASES } from './releases.js';
import { surfaceOf } from './surface.js';

// A release's surface.txt has one line for each thing about kvctl that a script can rely on.
test.each(RELEASES)(
  'kvctl keeps the commands, options, settings, defaults and exit codes of release %s',
  async (release) => {
    const today = new Set(await surfaceOf(ROOT));
    const missing = readReleased(release, 'surface.txt')
      .trimEnd()
      .split('\n')
      .filter((fact) => !today.has(fact));
    expect(missing).toEqual([]);
  },
);
