// Vote counting for the two phases of a CASPaxos round, which a coordinator runs for a LINEARIZABLE
// request. `Slots` is a bit set of slots.

import { invariant } from '../invariant.js';
import { WriteTally } from '../quorums/write-tally.js';
import { compareHorizons, horizonVersion, isAtOrBelow, NO_HORIZON } from '../records/horizon.js';
import { changedVersionOf, compareRecords } from '../records/record.js';
import { countSlots, hasSlot, slotBit, type Slots } from '../quorums/slots.js';
import {
  compareBytesAt,
  compareVersions,
  readVersion,
  VERSION_BYTES,
  type Version,
} from '../records/version.js';

// A CASPaxos round (Rystsov, arXiv 1802.07000) runs on the replicas of one key at one ballot. Only
// one coordinator uses that ballot, and only for one record.
//
// 1. Prepare. A majority promises to accept nothing below the ballot, and reports what it holds.
// 2. Change. The coordinator derives a new record from the newest one in these responses
//    (core/paxos/linear-decision.ts). The version of the new record is the ballot.
// 3. Accept. Once a majority has stored the new record, it is *chosen*, and the result is returned.
//
// A chosen record is never lost: a majority accepted it, and a majority promises each later ballot,
// so at least one replica did both. It accepted the record before it promised the later ballot, so
// its promise reports that record or a newer one. By induction, each round builds on the record
// that was chosen last.
//
// A plain write is an accept at its own version. It may skip the prepare, because it does not
// depend on the old value. If a majority accepted it, every later prepare finds it. If only a
// minority did, a round may miss it, and its replicas then defend it (missed-write.ts).
//
// A replica can lose its promises with its disk. It could then accept a lower ballot that it had
// promised to reject. So a rebuild copies promises along with records. Suppose that n1 and n2
// promised a ballot, and n1 lost its disk. n1 copies from enough replicas to include n2, and so
// gets the promise back (core/cluster/replica-groups.ts shows how many are enough).
//
// The rebuild may also copy a record whose version is below that promise. n1 never accepted that
// record in a round, so n1 does not count as holding it (replica/paxos/promised-ballots.ts).

/** Counts the responses to a prepare. It does no I/O. Each slot responds at most once. */
export class PrepareTally {
  #inFlight: Slots = 0;
  #promised: Slots = 0;
  /** The records of the slots that have promised. */
  readonly #records: (Uint8Array | undefined)[] = [];
  readonly #horizons: Uint8Array[] = [];
  /** For a decision's key: the version of each slot's stage. Sparse, and allocated on first use. */
  #stages: Uint8Array[] | undefined;
  #restarted: Slots = 0;
  #outsideRecord: Uint8Array | undefined;
  /** The highest version that caused a replica to reject the ballot, if any. */
  preemptedBy: Uint8Array | undefined;

  constructor(readonly needed: number) {}

  recordSent(slot: number): void {
    this.#inFlight |= slotBit(slot);
  }

  /**
   * The last two arguments apply only to a decision's key. `staged` is the version of the replica's
   * stage. `hasRestarted` means that the replica has no stage, but may have lost one in a restart.
   */
  recordPromise(
    slot: number,
    record: Uint8Array | undefined,
    horizon: Uint8Array = NO_HORIZON,
    staged?: Uint8Array,
    hasRestarted = false,
  ): void {
    invariant(hasSlot(this.#inFlight, slot), 'a replica promised twice, or without being asked');
    this.#inFlight &= ~slotBit(slot);
    this.#promised |= slotBit(slot);
    this.#records[slot] = record;
    this.#horizons[slot] = horizon;
    if (staged !== undefined) (this.#stages ??= [])[slot] = staged;
    if (hasRestarted) this.#restarted |= slotBit(slot);
  }

  /** Treats a plain write as if a promise had reported it. It must be below the ballot. */
  addOutsideRecord(record: Uint8Array): void {
    if (!isAtOrBelow(record, this.horizon)) this.#outsideRecord = record;
  }

  /**
   * Records that the replica rejected the ballot, because it has promised or stored
   * `higherVersion`. The next ballot must be above that version.
   */
  recordPreempted(slot: number, higherVersion: Uint8Array): void {
    this.recordFailed(slot);
    this.preemptedBy = maxBallot(this.preemptedBy, higherVersion);
  }

  /**
   * Records that the replica failed to promise for another reason, or that its promise no longer
   * counts.
   */
  recordFailed(slot: number): void {
    this.#inFlight &= ~slotBit(slot);
    this.#promised &= ~slotBit(slot);
  }

  /**
   * `promised`: a majority has promised. `missed`: even if all pending replicas promise, there is
   * no majority.
   */
  get verdict(): 'pending' | 'promised' | 'missed' {
    if (this.responseCount >= this.needed) return 'promised';
    return countSlots(this.#promised | this.#inFlight) < this.needed ? 'missed' : 'pending';
  }

  get promised(): Slots {
    return this.#promised;
  }

  /** The number of promises. Rejections and failures are not counted. */
  get responseCount(): number {
    return countSlots(this.#promised);
  }

  /** The number of replicas that were sent the prepare and have not responded. */
  get pending(): number {
    return countSlots(this.#inFlight);
  }

  /**
   * The highest tombstone GC horizon among the replicas that have promised. An absent key counts as
   * deleted at this version.
   */
  get horizon(): Uint8Array {
    let highest: Uint8Array = NO_HORIZON;
    this.#forEachPromised((slot) => {
      const horizon = this.#horizons[slot] as Uint8Array;
      if (compareHorizons(horizon, highest) > 0) highest = horizon;
    });
    return highest;
  }

  /**
   * The newest record among the replicas that have promised, ignoring garbage.
   *
   * Suppose that n1 has dropped a key's tombstone, while n2 is behind in garbage collection and
   * still holds an old record of the key. n2's record must be ignored. Such a record is at or below
   * the highest horizon, and comes from a replica with a lower horizon.
   */
  get record(): Uint8Array | undefined {
    const { horizon } = this;
    let newest = this.#outsideRecord;
    this.#forEachPromised((slot) => {
      const record = this.#records[slot];
      if (record === undefined) return;
      const slotHorizon = this.#horizons[slot] as Uint8Array;
      if (isAtOrBelow(record, horizon) && compareHorizons(slotHorizon, horizon) < 0) return;
      if (newest === undefined || compareRecords(record, newest) > 0) newest = record;
    });
    return newest;
  }

  /**
   * The oldest last change among the replicas that have promised, or undefined if none has. An
   * absent key counts as changed at the horizon.
   */
  get oldestChange(): Version | undefined {
    let oldest: Version | undefined;
    this.#forEachPromised((slot) => {
      const record = this.#records[slot];
      const changed = record ? changedVersionOf(record) : horizonVersion(this.horizon);
      if (oldest === undefined || compareVersions(changed, oldest) < 0) oldest = changed;
    });
    return oldest;
  }

  /** The version of the stage that a majority has reported, if any. */
  get staged(): Version | undefined {
    if (this.#stages === undefined) return undefined;
    const { stage, holders } = this.#findCommonestStage();
    return stage !== undefined && holders >= this.needed ? readVersion(stage, 0) : undefined;
  }

  /**
   * Whether a stage was reported by less than a majority, but could reach a majority if the
   * remaining replicas have it too. `replicas` is the number of all replicas.
   */
  mayYetFindStage(replicas: number): boolean {
    if (this.#stages === undefined) return false;
    const { holders } = this.#findCommonestStage();
    return holders < this.needed && holders + replicas - this.responseCount >= this.needed;
  }

  /** The replicas that have promised without a stage, but may have lost one in a restart. */
  get restarted(): Slots {
    return this.#restarted & this.#promised;
  }

  /**
   * Attempts of one transaction have different stages. Returns the stage that most replicas hold.
   */
  #findCommonestStage(): { readonly stage?: Uint8Array; readonly holders: number } {
    const reported = this.#stages?.filter((_, slot) => hasSlot(this.#promised, slot)) ?? [];
    return reported
      .map((stage) => ({
        stage,
        holders: reported.filter((other) => Buffer.compare(stage, other) === 0).length,
      }))
      .reduce<{ holders: number }>((a, b) => (b.holders > a.holders ? b : a), { holders: 0 });
  }

  /** All records that were reported. */
  get records(): readonly (Uint8Array | undefined)[] {
    return this.#outsideRecord ? [...this.#records, this.#outsideRecord] : this.#records;
  }

  #forEachPromised(visit: (slot: number) => void): void {
    for (let slot = 0; slot < this.#records.length; slot++) {
      if (hasSlot(this.#promised, slot)) visit(slot);
    }
  }
}

/**
 * Counts the responses to an accept, like those to a plain write. The inherited `verdict` is `met`
 * once a majority has stored the record, which is then chosen. It is `missed` once this round
 * cannot get a majority, although a later round may still find the record and choose it.
 */
export class AcceptTally extends WriteTally {
  preemptedBy: Uint8Array | undefined;

  /**
   * Records that the replica will never store the record, because it has promised or stored
   * `higherVersion`.
   */
  recordPreempted(slot: number, higherVersion: Uint8Array): void {
    this.recordRefused(slot);
    this.preemptedBy = maxBallot(this.preemptedBy, higherVersion);
  }
}

function maxBallot(a: Uint8Array | undefined, b: Uint8Array): Uint8Array {
  return a === undefined || compareBytesAt(b, 0, a, 0, VERSION_BYTES) > 0 ? b : a;
}
