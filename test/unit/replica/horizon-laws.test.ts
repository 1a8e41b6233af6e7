// Runs the randomized model of tombstone garbage collection (horizon-model.ts). The planted defects
// show that the model can find a violation.
//
// A horizon is advanced in three steps. All replicas *promise* to refuse writes below it. Once a
// comparison has found them equal, they *seal* it, and so refuse repair copies below it too. Then
// they *commit* it, and drop its tombstones.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { HorizonModel, type Defects } from './horizon-model.js';

const STEPS = 300;
/** How many seeds may be tried to expose a planted defect. */
const MAX_SEEDS = 60;

/**
 * Runs random steps with faults, then lets the replicas converge (`heal`), and returns what went
 * wrong.
 */
async function findViolations(
  seed: number,
  replicas: number,
  defects: Defects = {},
): Promise<readonly string[]> {
  const model = new HorizonModel(seed, replicas, defects);
  await model.run(STEPS);
  if (model.violations.length === 0) await model.heal();
  return model.violations;
}

test.each([3, 5])(
  'with %i replicas, no deleted value returns, no other is lost, and all replicas become equal',
  async (replicas) => {
    await fc.assert(
      fc.asyncProperty(fc.nat(), async (seed) => {
        expect(await findViolations(seed, replicas)).toEqual([]);
      }),
      { seed: 9, numRuns: 60 },
    );
  },
);

describe('with the planted defect that', () => {
  /** `firstSeed`: a seed shortly before the first one that shows the defect. */
  const plantedDefects: readonly (readonly [
    string,
    Defects,
    replicas: number,
    firstSeed: number,
  ])[] = [
    ['tombstones are dropped when a horizon is promised', { dropsPromised: true }, 3, 126],
    ['a horizon is committed without a comparison', { skipsComparison: true }, 3, 34],
    [
      'copies that arrive during the comparison are ignored',
      { ignoresChangeCounts: true },
      5,
      8_075,
    ],
    ['a horizon is committed though not all replicas have sealed it', { sealsAlone: true }, 5, 36],
    ['horizons are lost in a crash', { forgetsHorizons: true }, 3, 160],
    [
      'copies are accepted whatever horizon their sender has committed',
      { takesAnyCopy: true },
      3,
      95,
    ],
    ['writes below the promised horizon are accepted', { takesLateWrites: true }, 3, 5],
  ];
  test.each(plantedDefects)(
    '%s, the model finds a violation',
    async (_, defects, replicas, firstSeed) => {
      // Disable the product's own assertions, so that the model must find the defect.
      letDefectPassAssertions();
      let seed = firstSeed;
      while (
        seed < firstSeed + MAX_SEEDS &&
        (await findViolations(seed, replicas, defects)).length === 0
      )
        seed++;
      expect(seed).toBeLessThan(firstSeed + MAX_SEEDS);
    },
  );
});
