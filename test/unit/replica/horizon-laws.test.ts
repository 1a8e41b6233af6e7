import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { HorizonWorld, type Wrong } from './horizon-model.js';

const STEPS = 300;

async function complaintsOf(
  seed: number,
  replicas: number,
  wrong: Wrong = {},
): Promise<readonly string[]> {
  const world = new HorizonWorld(seed, replicas, wrong);
  await world.run(STEPS);
  if (world.complaints.length === 0) await world.heal();
  return world.complaints;
}

test.each([3, 5])(
  'with %i replicas, no deleted value returns, no other is lost, and all replicas become equal',
  async (replicas) => {
    await fc.assert(
      fc.asyncProperty(fc.nat(), async (seed) => {
        expect(await complaintsOf(seed, replicas)).toEqual([]);
      }),
      { seed: 9, numRuns: 60 },
    );
  },
);

describe('the same check finds a defect', () => {
  /** `from`: a seed shortly before the first one that shows the defect. */
  const defects: readonly (readonly [string, Wrong, replicas: number, from: number])[] = [
    ['tombstones are dropped when a horizon is promised', { dropsPromised: true }, 3, 126],
    ['a horizon is committed without a comparison', { skipsComparison: true }, 3, 34],
    ['copies that arrive during the comparison are ignored', { ignoresMarks: true }, 5, 8_075],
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
  test.each(defects)('%s', async (_, wrong, replicas, from) => {
    letDefectPassAssertions();
    let seed = from;
    while (seed < from + 60 && (await complaintsOf(seed, replicas, wrong)).length === 0) seed++;
    expect(seed).toBeLessThan(from + 60);
  });
});
