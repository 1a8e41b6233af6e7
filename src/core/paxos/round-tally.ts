import { invariant } from '../invariant.js';
import { WriteTally } from '../quorums/write-tally.js';
import { compareHorizons, isAtOrBelow, NO_HORIZON } from '../records/horizon.js';
import { compareRecords } from '../records/record.js';
import { countSlots, hasSlot, slotBit, type Slots } from '../quorums/slots.js';
import { compareBytesAt, VERSION_BYTES } from '../records/version.js';

/*
 * A CASPaxos round (Rystsov, arXiv 1802.07000) runs on the replicas of one key at one ballot. Only
 * one coordinator uses that ballot, and only for one record.
 *
 * 1. Prepare. A majority promises to accept nothing below the ballot, and says what it holds.
 * 2. Change. The coordinator takes the newest record of these answers and makes a new one of it
 *    (core/paxos/linear-decision.ts). The version of the new record is the ballot.
 * 3. Accept. Once a majority has stored the new record, it is *chosen*, and the result is
 *    answered.
 *
 * Why a chosen record is never lost: a majority accepted it, and a majority promises each later
 * ballot, so at least one replica did both. It accepted the record before it promised the later
 * ballot, so its promise reports that record or a newer one. By induction, each round builds on
 * the record chosen last.
 *
 * A plain write is an accept at its own stamp, without a prepare. It may skip that, because it
 * expects nothing of the old value. If a majority accepted it, every later prepare finds it. If
 * only a minority did, a round may find it, and it takes effect; or a round does not, and a newer
 * record replaces it.
 *
 * A replica can lose its promises with its disk. It could then accept a lower ballot that it had
 * promised to refuse. So a rebuild copies promises along with records. It copies from enough
 * replicas that at least one of them was counted together with the lost promise
 * (core/cluster/replica-groups.ts shows why). If the rebuilt replica holds only a copy of a record
 * below such a promise, it has not accepted that record, and does not vote with it
 * (replica/paxos/promised-ballots.ts).
 */

/** Counts the answers to a prepare. It does no I/O. Each slot answers once. */
export class PrepareTally {
  #awaited: Slots = 0;
  #promised: Slots = 0;
  /** The records of the slots that have promised. */
  readonly #records: (Uint8Array | undefined)[] = [];
  readonly #horizons: Uint8Array[] = [];
  preemptedBy: Uint8Array | undefined;

  constructor(readonly needed: number) {}

  asked(slot: number): void {
    this.#awaited |= slotBit(slot);
  }

  promised(slot: number, record: Uint8Array | undefined, horizon: Uint8Array = NO_HORIZON): void {
    invariant(hasSlot(this.#awaited, slot), 'a replica promised twice, or without being asked');
    this.#awaited &= ~slotBit(slot);
    this.#promised |= slotBit(slot);
    this.#records[slot] = record;
    this.#horizons[slot] = horizon;
  }

  /** The replica has promised, or holds, the version `by`. The next ballot must be above it. */
  preempted(slot: number, by: Uint8Array): void {
    this.lost(slot);
    this.preemptedBy = higher(this.preemptedBy, by);
  }

  /** The replica does not promise for some other reason, or its promise no longer counts. */
  lost(slot: number): void {
    this.#awaited &= ~slotBit(slot);
    this.#promised &= ~slotBit(slot);
  }

  /** `missed`: even if all pending replicas promise, there is no majority. */
  get verdict(): 'pending' | 'promised' | 'missed' {
    if (this.answered >= this.needed) return 'promised';
    return countSlots(this.#promised | this.#awaited) < this.needed ? 'missed' : 'pending';
  }

  get answered(): number {
    return countSlots(this.#promised);
  }

  /** How many replicas have been asked and have not answered. */
  get pending(): number {
    return countSlots(this.#awaited);
  }

  /** The highest horizon that these replicas have committed. It is the version of absence. */
  get horizon(): Uint8Array {
    let highest: Uint8Array = NO_HORIZON;
    this.#eachPromised((slot) => {
      const horizon = this.#horizons[slot] as Uint8Array;
      if (compareHorizons(horizon, highest) > 0) highest = horizon;
    });
    return highest;
  }

  /**
   * The newest record that any of these replicas holds. At or below the highest horizon, only
   * replicas that have committed that horizon count, as for reads (core/quorums/read-tally.ts).
   */
  get record(): Uint8Array | undefined {
    const { horizon } = this;
    let newest: Uint8Array | undefined;
    this.#eachPromised((slot) => {
      const record = this.#records[slot];
      if (record === undefined) return;
      const held = this.#horizons[slot] as Uint8Array;
      if (isAtOrBelow(record, horizon) && compareHorizons(held, horizon) < 0) return;
      if (newest === undefined || compareRecords(record, newest) > 0) newest = record;
    });
    return newest;
  }

  /** All records that were reported, by slot. */
  get records(): readonly (Uint8Array | undefined)[] {
    return this.#records;
  }

  #eachPromised(visit: (slot: number) => void): void {
    for (let slot = 0; slot < this.#records.length; slot++) {
      if (hasSlot(this.#promised, slot)) visit(slot);
    }
  }
}

/**
 * Counts the answers to an accept, like those to a plain write. With the verdict `met` the record
 * is chosen. After `missed`, a later round may still find the record and choose it.
 */
export class AcceptTally extends WriteTally {
  preemptedBy: Uint8Array | undefined;

  /** The replica has promised, or holds, the higher version `by`. It never stores the record. */
  preempted(slot: number, by: Uint8Array): void {
    this.refused(slot);
    this.preemptedBy = higher(this.preemptedBy, by);
  }
}

function higher(a: Uint8Array | undefined, b: Uint8Array): Uint8Array {
  return a === undefined || compareBytesAt(b, 0, a, 0, VERSION_BYTES) > 0 ? b : a;
}
