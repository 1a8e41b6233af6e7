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
  const inZone = states.filter((_, slot) => hasSlot(counted, slot));
  const has = inZone.filter((one) => one === 'stored').length;
  const may = inZone.filter((one) => one === 'pending').length;
  return has >= needed ? 'met' : has + may >= needed ? 'pending' : 'missed';
}

const histories = fc.integer({ min: 1, max: 7 }).chain((replicas) =>
  fc.record({
    needed: fc.integer({ min: 1, max: replicas }),
    counted: fc.integer({ min: 1, max: firstSlots(replicas) }),
    fates: fc.array(fc.constantFrom<State>('unsent', 'pending', 'stored', 'refused', 'failed'), {
      minLength: replicas,
      maxLength: replicas,
    }),
    order: fc.shuffledSubarray([...Array(replicas).keys()], { minLength: replicas }),
  }),
);

test('a tally agrees with a simple reference after every answer, in any order', () => {
  fc.assert(
    fc.property(histories, ({ needed, counted, fates, order }) => {
      const tally = new WriteTally(needed, counted);
      const states: State[] = fates.map((fate) => (fate === 'unsent' ? 'unsent' : 'pending'));
      for (const [slot, one] of states.entries()) if (one === 'pending') tally.recordSent(slot);

      for (const slot of order) {
        const before = tally.verdict;
        const fate = fates[slot] as State;
        if (fate === 'stored') tally.recordStored(slot);
        else if (fate === 'refused') tally.recordRefused(slot);
        else if (fate === 'failed') tally.recordFailed(slot);
        states[slot] = fate;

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
