// The chaos test runs clients against real nodes under faults, and then checks their history.
// `--gap` is the mean time between faults, and `--skew` the largest clock skew, both in
// milliseconds.

import { spawnSync } from 'node:child_process';
import { expect, test } from 'vitest';
import { built } from '../../support/paths.js';

const CHAOS = built('test/system/chaos/main.js');

test('with the planted defect that disks ignore syncs, the chaos test finds lost writes', () => {
  const flags = [
    '--ignore-syncs',
    '--operations',
    '2000',
    '--clients',
    '8',
    '--gap',
    '1000',
    '--skew',
    '400',
    // Once the nodes have lost their data, few operations end.
    '--minutes',
    '2',
  ];
  const { status, stdout } = spawnSync(process.execPath, [CHAOS, ...flags], { encoding: 'utf8' });
  // The loss shows as a failed check of the history, or as nodes that report lost data.
  expect(stdout).toMatch(/no-lost-writes|linearizable \(|ha(s|ve) also lost data/);
  expect(status).toBe(1);
});
