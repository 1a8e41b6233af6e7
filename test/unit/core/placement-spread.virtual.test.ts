import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { createPlacement, PARTITIONS } from '../../../src/core/cluster/placement.js';
import { allowSlowTests } from './slow-tests.js';

allowSlowTests();

const REPLICAS = 3;
const CLUSTERS = 100;

/** The partitions of the fullest node, divided by the mean. Each cluster has names of its own. */
function fullestOf(size: number, cluster: number): number {
  const members = Array.from({ length: size }, (_, at) => ({
    id: `c${cluster}-n${at + 1}`,
    address: '',
    zone: `z${at % REPLICAS}`,
  }));
  const held = createPlacement(members, REPLICAS).preference.flat();
  const counts = members.map((_, at) => held.filter((index) => index === at).length);
  return (Math.max(...counts) * size) / (PARTITIONS * REPLICAS);
}

test.each([9, 30, 100])('the manual states how much the fullest of %i nodes holds', (size) => {
  const ratios = Array.from({ length: CLUSTERS }, (_, cluster) => fullestOf(size, cluster));
  ratios.sort((a, b) => a - b);
  // A row of the manual's table: the cluster's size, the median ratio, and the worst ratio.
  const cells = [size, ratios[CLUSTERS / 2]?.toFixed(1), ratios.at(-1)?.toFixed(1)];
  const page = readFileSync('cluster/docs/growing.md', 'utf8').replaceAll(/ +/g, ' ');
  expect(page).toContain(`| ${cells.join(' | ')} |`);
});
