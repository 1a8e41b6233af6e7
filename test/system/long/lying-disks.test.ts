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
  expect(stdout).toMatch(/no-lost-writes|linearizable \(|ha(s|ve) also lost data/);
  expect(status).toBe(1);
});
