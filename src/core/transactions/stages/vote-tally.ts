import { invariant } from '../../invariant.js';
import { countSlots, hasSlot, NO_SLOTS, slotBit, type Slots } from '../../quorums/slots.js';

/**
 * - `unanimous`: the transaction has committed.
 * - `majority`: it may commit, but needs a decision.
 * - `refused`: a majority will never vote, so it cannot commit.
 * - `undecided`: that depends on replicas whose votes are unknown, overdue or withdrawn.
 */
export type StageVerdict = 'unanimous' | 'majority' | 'refused' | 'undecided';

/** Counts the votes on a stage. It does no I/O. A replica that is not asked counts as refusing. */
export class VoteTally {
  #pending: Slots = NO_SLOTS;
  #voted: Slots = NO_SLOTS;
  /** The replicas that have voted or refused, even if they have withdrawn since. */
  #answered: Slots = NO_SLOTS;
  /** The replicas that do not have the stage, and never will. */
  #refused: Slots;

  constructor(
    private readonly all: Slots,
    private readonly needed: number,
  ) {
    this.#refused = all;
  }

  get pending(): Slots {
    return this.#pending;
  }

  get voted(): Slots {
    return this.#voted;
  }

  /** The replicas that were not asked, have not answered, or have failed. */
  get silent(): Slots {
    return this.all & ~this.#answered;
  }

  get hasMajority(): boolean {
    return countSlots(this.#voted) >= this.needed;
  }

  /** Whether enough replicas respond for a round on the decision to succeed. */
  get canDecide(): boolean {
    return countSlots(this.#answered) >= this.needed;
  }

  /** Undefined while it depends on pending votes. */
  get verdict(): StageVerdict | undefined {
    if (this.#voted === this.all) return 'unanimous';
    if (this.hasMajority)
      return (this.#voted | this.#pending) === this.all ? undefined : 'majority';
    if (countSlots(this.all & ~this.#refused) < this.needed) return 'refused';
    return this.#pending === NO_SLOTS ? 'undecided' : undefined;
  }

  recordSent(slot: number): void {
    this.#refused &= ~slotBit(slot);
    this.#pending |= slotBit(slot);
  }

  /** After `unknown`, the replica may or may not have the stage. */
  recordAnswer(slot: number, answer: 'voted' | 'refused' | 'unknown'): void {
    invariant(hasSlot(this.#pending, slot), 'a replica answered a stage twice, or unasked');
    this.#pending &= ~slotBit(slot);
    if (answer !== 'unknown') this.#answered |= slotBit(slot);
    if (answer === 'voted') this.#voted |= slotBit(slot);
    else if (answer === 'refused') this.#refused |= slotBit(slot);
  }

  /** This is no refusal: the stage may still be on disk, and counts again after a restart. */
  recordWithdrawal(slot: number): void {
    this.#voted &= ~slotBit(slot);
  }
}
