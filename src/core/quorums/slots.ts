/**
 * A set of one key's replicas, as a bit mask. A *slot* is a replica's index in the key's preference
 * list, and bit n stands for slot n. A coordinator needs several such sets for every request, and a
 * small integer needs no allocation. A set holds at most 31 slots.
 */
export type Slots = number;

export const MAX_SLOTS = 31;
export const NO_SLOTS: Slots = 0;

/** Returns the set of slots 0 to `count - 1`. */
export function firstSlots(count: number): Slots {
  return 2 ** count - 1;
}

export function slotBit(slot: number): Slots {
  return 1 << slot;
}

export function hasSlot(slots: Slots, slot: number): boolean {
  return (slots & (1 << slot)) !== 0;
}

export function countSlots(slots: Slots): number {
  let count = 0;
  for (let rest = slots; rest !== 0; rest &= rest - 1) count++;
  return count;
}
