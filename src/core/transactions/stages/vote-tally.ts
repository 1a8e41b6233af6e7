import { invariant } from '../../invariant.js';
import { countSlots, hasSlot, NO_SLOTS, slotBit, type Slots } from '../../quorums/slots.js';

/**
 * The result of the replicas' vote on a stage:
 *
 * - `unanimous`: all replicas have voted, so the transaction has committed.
 * - `majority`: the transaction may commit, but a Paxos round must write that decision.
 * - `refused`: so many replicas have refused that no majority can vote. The stage cannot commit.
 * - `undecided`: no majority is known to have voted, but unknown, overdue or withdrawn votes may
 *   still form one.
 */
export type StageVerdict = 'unanimous' | 'majority' | 'refused' | 'undecided';

/** `unknown` means that the call failed, so the replica may or may not have stored the stage. */
export type VoteAnswer = 'voted' | 'refused' | 'unknown';

/**
 * Counts the votes on a stage. It does no I/O. A replica that is not asked counts as refusing.
 *
 * A replica is identified by its slot, which is its position among the stage's replicas. `Slots` is
 * a set of slots, with one bit for each.
 */
export class VoteTally {
  /** The replicas that were asked, and whose calls have not ended. */
  #pending: Slots = NO_SLOTS;
  /** The replicas that have stored the stage, and have not withdrawn that vote. */
  #voted: Slots = NO_SLOTS;
  /** The replicas that have voted or refused, even if they have withdrawn since. */
  #answered: Slots = NO_SLOTS;
  /** The replicas that do not have the stage, and never will. */
  #refused: Slots;

  constructor(
    /** All replicas of the stage's keys. */
    private readonly all: Slots,
    /** The size of a majority. */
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
  get unanswered(): Slots {
    return this.all & ~this.#answered;
  }

  get hasMajority(): boolean {
    return countSlots(this.#voted) >= this.needed;
  }

  /** Whether a majority has voted or refused, so that a Paxos round on the decision can succeed. */
  get canDecide(): boolean {
    return countSlots(this.#answered) >= this.needed;
  }

  /** Undefined while the verdict depends on pending votes. */
  get verdict(): StageVerdict | undefined {
    if (this.#voted === this.all) return 'unanimous';
    // With a majority, wait for the pending replicas only if they can make the vote unanimous.
    if (this.hasMajority)
      return (this.#voted | this.#pending) === this.all ? undefined : 'majority';
    if (countSlots(this.all & ~this.#refused) < this.needed) return 'refused';
    return this.#pending === NO_SLOTS ? 'undecided' : undefined;
  }

  recordSent(slot: number): void {
    this.#refused &= ~slotBit(slot);
    this.#pending |= slotBit(slot);
  }

  recordAnswer(slot: number, answer: VoteAnswer): void {
    invariant(hasSlot(this.#pending, slot), 'a replica answered a stage twice, or unasked');
    this.#pending &= ~slotBit(slot);
    if (answer !== 'unknown') this.#answered |= slotBit(slot);
    if (answer === 'voted') this.#voted |= slotBit(slot);
    else if (answer === 'refused') this.#refused |= slotBit(slot);
  }

  /**
   * Stops counting a vote. The coordinator withdraws the vote of its own replica if no majority
   * forms. A withdrawal is not a refusal, because the stage may still be on disk, where it would
   * count again after a restart.
   */
  recordWithdrawal(slot: number): void {
    this.#voted &= ~slotBit(slot);
  }
}
