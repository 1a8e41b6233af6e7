import type { Evidence, Violation } from './evidence.js';

const HORIZONS = '(j) no tombstone GC horizon passes a replica that is behind';
const TREES = '(k) trees say what is on the disks';

/**
 * Law (j). When a tombstone GC horizon is first committed, no replica of its partition still holds
 * a value at or below the horizon for which another replica has the tombstone.
 *
 * Law (k). The hash trees in memory match the disk, without any repair by the scrub.
 */
export function checkUpkeep({ behindHorizons, wrongTrees }: Evidence): Violation[] {
  return [
    ...behindHorizons.map(({ key, problem }) => ({ law: HORIZONS, key, problem, entries: [] })),
    ...wrongTrees.map((problem) => ({ law: TREES, key: '', problem, entries: [] })),
  ];
}
