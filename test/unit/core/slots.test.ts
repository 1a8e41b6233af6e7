// A set of slots is a number with one bit for each slot.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import {
  countSlots,
  firstSlots,
  hasSlot,
  MAX_SLOTS,
  slotBit,
} from '../../../src/core/quorums/slots.js';

const slotSets = fc.uniqueArray(fc.integer({ min: 0, max: MAX_SLOTS - 1 }));

test('a set of slots contains the slots that were added, and counts them', () => {
  fc.assert(
    fc.property(slotSets, (members) => {
      const slots = members.reduce((set, slot) => set | slotBit(slot), 0);
      expect(countSlots(slots)).toBe(members.length);
      for (let slot = 0; slot < MAX_SLOTS; slot++) {
        expect(hasSlot(slots, slot)).toBe(members.includes(slot));
      }
    }),
    { seed: 1 },
  );
});

test('firstSlots(n) has n slots and lacks slot n, for every n up to the maximum', () => {
  for (let count = 0; count <= MAX_SLOTS; count++) {
    expect(countSlots(firstSlots(count))).toBe(count);
    expect(hasSlot(firstSlots(count), count)).toBe(false);
  }
});
