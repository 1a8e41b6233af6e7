// A write needs `needed` acknowledgments from the slots in the bit set `counted`. Its verdict is
// `met`, `missed`, or still `pending`. A replica that `refused` has not stored the write, but one
// whose call `failed` may have. If the write fails, its outcome is `none` (no effect) or `unknown`.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { countSlots, firstSlots, hasSlot } from '../../../src/core/quorums/slots.js';
import { WriteTally, type Verdict } from '../../../src/core/quorums/write-tally.js';

type State = 'unsent' | 'pending' | 'stored' | 'refused' | 'failed';

/**
 * A simple reference for the tally: tries every possible future, and asks whether it meets the
 * level.
 */
function simpleVerdict(needed: number, counted: number, states: readonly State[]): Verdict {
  const countedStates = states.filter((_, slot) => hasSlot(counted, slot));
  const has = countedStates.filter((one) => one === 'stored').length;
  const may = countedStates.filter((one) => one === 'pending').length;
  return has >= needed ? 'met' : has + may >= needed ? 'pending' : 'missed';
}

const histories = fc.integer({ min: 1, max: 7 }).chain((replicas) =>
  fc.record({
    needed: fc.integer({ min: 1, max: replicas }),
    counted: fc.integer({ min: 1, max: firstSlots(replicas) }),
    finalStates: fc.array(
      fc.constantFrom<State>('unsent', 'pending', 'stored', 'refused', 'failed'),
      {
        minLength: replicas,
        maxLength: replicas,
      },
    ),
    order: fc.shuffledSubarray([...Array(replicas).keys()], { minLength: replicas }),
  }),
);

test('a tally agrees with a simple reference after every answer, in any order', () => {
  fc.assert(
    fc.property(histories, ({ needed, counted, finalStates, order }) => {
      const tally = new WriteTally(needed, counted);
      const states: State[] = finalStates.map((finalState) =>
        finalState === 'unsent' ? 'unsent' : 'pending',
      );
      for (const [slot, one] of states.entries()) if (one === 'pending') tally.recordSent(slot);

      for (const slot of order) {
        const before = tally.verdict;
        const finalState = finalStates[slot] as State;
        if (finalState === 'stored') tally.recordStored(slot);
        else if (finalState === 'refused') tally.recordRefused(slot);
        else if (finalState === 'failed') tally.recordFailed(slot);
        states[slot] = finalState;

        expect(tally.verdict).toBe(simpleVerdict(needed, counted, states));
        if (before !== 'pending') expect(tally.verdict).toBe(before);
        expect(tally.isComplete).toBe(!states.includes('pending'));
        const isStoredNowhere = states.every((one) => one === 'unsent' || one === 'refused');
        expect(tally.outcome).toBe(isStoredNowhere ? 'none' : 'unknown');
        const stored = states.filter((one, i) => one === 'stored' && hasSlot(counted, i));
        expect(tally.responseCount).toBe(stored.length);
        expect(tally.responseCount).toBeLessThanOrEqual(countSlots(counted));
      }
    }),
    { seed: 2, numRuns: 500 },
  );
});
