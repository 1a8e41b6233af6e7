/**
 * A set of replicas of one key. Bit n stands for the replica at index n of the preference list.
 * Every request needs several such sets, and a small integer costs no allocation. At most 31
 * slots.
 */
export type Slots = number;

export const MAX_SLOTS = 31;
export const NO_SLOTS: Slots = 0;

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
