// Checks the safety of Paxos with a model (rounds-model.ts) in which coordinators append items to a
// list under one key, while messages are lost, duplicated and reordered, and replicas crash.

import * as fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { letDefectPassAssertions } from '../../support/assertions.js';
import { RoundsModel, type Defect } from './rounds-model.js';

const SEED = 20_240_519;

/**
 * `begin` starts an append, after the clock has advanced by `aheadMs`. `deliver` delivers a message
 * `times` times, and `lost` loses its response. `copy` repairs one replica from another. `which`
 * picks a pending message, or the replica to crash.
 */
type Step =
  | { readonly kind: 'begin'; readonly coordinator: number; readonly aheadMs: number }
  | {
      readonly kind: 'deliver';
      readonly which: number;
      readonly times: number;
      readonly lost: boolean;
    }
  | { readonly kind: 'lose'; readonly which: number }
  | { readonly kind: 'copy'; readonly from: number; readonly to: number }
  | { readonly kind: 'crash'; readonly which: number };

const steps: fc.Arbitrary<Step[]> = fc.array(
  fc.oneof(
    {
      weight: 3,
      arbitrary: fc.record({
        kind: fc.constant('begin' as const),
        coordinator: fc.integer({ min: 1, max: 3 }),
        aheadMs: fc.constantFrom(0, 1, 5, 200),
      }),
    },
    {
      weight: 14,
      arbitrary: fc.record({
        kind: fc.constant('deliver' as const),
        which: fc.nat({ max: 20 }),
        times: fc.constantFrom(1, 1, 1, 2),
        lost: fc.constantFrom(false, false, false, true),
      }),
    },
    {
      weight: 1,
      arbitrary: fc.record({ kind: fc.constant('lose' as const), which: fc.nat({ max: 20 }) }),
    },
    {
      weight: 1,
      arbitrary: fc.record({
        kind: fc.constant('copy' as const),
        from: fc.nat({ max: 4 }),
        to: fc.nat({ max: 4 }),
      }),
    },
    {
      weight: 1,
      arbitrary: fc.record({ kind: fc.constant('crash' as const), which: fc.nat({ max: 4 }) }),
    },
  ),
  { minLength: 40, maxLength: 120 },
);

/** Runs the steps, and returns a description of a violation, if any. */
function play(model: RoundsModel, history: readonly Step[]): string | undefined {
  for (const step of history) {
    switch (step.kind) {
      case 'begin':
        model.begin(step.coordinator, step.aheadMs);
        break;
      case 'deliver':
        model.deliver(step.which, step.times, step.lost);
        break;
      case 'lose':
        model.lose(step.which);
        break;
      case 'copy':
        model.copy(step.from, step.to);
        break;
      case 'crash':
        model.crash(step.which);
        break;
    }
  }
  model.finish();
  return model.findViolation();
}

describe('rounds of one key', () => {
  test.each([3, 5])('with %i replicas choose one list, and lose no item', (acceptors) => {
    let chosen = 0;
    fc.assert(
      fc.property(steps, (history) => {
        const model = new RoundsModel(acceptors);
        expect(play(model, history)).toBeUndefined();
        chosen += model.appends.filter(({ endedAt }) => endedAt !== undefined).length;
      }),
      { seed: SEED, numRuns: 200 },
    );
    // Make sure that the runs were not empty: many appends have completed.
    expect(chosen).toBeGreaterThan(500);
  });

  test.each<Defect>(['a crash loses promises', 'accepts ignore promises', 'promises count twice'])(
    'fail the check with the planted defect that %s',
    (defect) => {
      // Disable the product's own assertions, so that the model must find the defect.
      letDefectPassAssertions();
      const found = fc.check(
        fc.property(steps, (history) => {
          expect(play(new RoundsModel(3, defect), history)).toBeUndefined();
        }),
        { seed: SEED, numRuns: 3_000, endOnFailure: true },
      );
      expect(found.failed).toBe(true);
    },
  );
});
