// The state machine of a quorum read, including read repair. The coordinator (read-operation.ts)
// drives it, and calls `next` after each event to learn what to do.
//
// 1. `start` picks the replicas. One is asked for the full record, and the others only for its
//    header (digest, flags and version).
// 2. `onFound`, `onAbsent`, `onFailed` and `onOverdue` report what each replica did.
// 3. Once enough replicas have responded, `next` asks for the newest record if only its header has
//    arrived. That record becomes the result.
// 4. `next` asks for repairs of the replicas that lack the result, and `onRepairStored` reports
//    each one. Once enough replicas have the result, `next` says to respond.
//
// A `slot` is a replica's index in the key's preference list, and `Slots` is a bit set of them.

import { invariant } from '../invariant.js';
import { compareHorizons, isAtOrBelow, NO_HORIZON } from '../records/horizon.js';
import { compareRecords, isTombstone, VERSION_OFFSET } from '../records/record.js';
import { countSlots, hasSlot, slotBit, type Slots } from './slots.js';
import { compareBytesAt, VERSION_BYTES } from '../records/version.js';

/** What the coordinator must do next. */
export type ReadStep =
  /** Do nothing until another response arrives. */
  | { readonly kind: 'wait' }
  /** Ask this replica for its record or its header, then call `next` again. */
  | { readonly kind: 'ask'; readonly slot: number; readonly part: 'record' | 'header' }
  /** Send `tally.record` to this replica, which lacks it, then call `next` again. */
  | { readonly kind: 'repair'; readonly slot: number }
  /** Respond with `tally.record`. Undefined means that the key is absent. */
  | { readonly kind: 'respond' }
  /** Fail, because too few replicas responded, or too few could store what was read. */
  | { readonly kind: 'missed' }
  /** Fail, because every replica that responded holds something older than `minVersion`. */
  | { readonly kind: 'stale' }
  /** The replicas differ, and this read may not repair them. */
  | { readonly kind: 'differ' };

const WAIT: ReadStep = { kind: 'wait' };
const RESPOND: ReadStep = { kind: 'respond' };
const MISSED: ReadStep = { kind: 'missed' };
const STALE: ReadStep = { kind: 'stale' };
const DIFFER: ReadStep = { kind: 'differ' };

/**
 * Decides a read: which replicas to query, when enough have responded, which to repair, and what to
 * return. It does no I/O. The caller reports each response, and carries out the steps that
 * {@link next} returns until it is told to wait or finish.
 *
 * Two rules make QUORUM reads safe:
 *
 * - The result is the newest record among those of `needed` replicas. So it is no older than any
 *   write that a majority has acknowledged.
 * - The result is returned only when `needed` replicas have it, or something newer, on disk.
 *   Otherwise a later read could query a majority without it, and clients would see the value
 *   revert.
 *
 * A third rule handles tombstone GC horizons, the versions up to which tombstones are dropped
 * (core/records/horizon.ts). Replicas commit a horizon one after another. One that has committed it
 * has dropped the tombstones below it, while another may still hold those tombstones and expired
 * records. So at or below the highest horizon among the responses, only replicas that have
 * committed that horizon count. An absent key has that horizon as its version.
 *
 * For example, replica A has horizon 10 and no record, and B has horizon 5 and a tombstone at 8.
 * The key is absent, and B's tombstone is not copied back to A, so what was dropped cannot return.
 *
 * Methods that return a slot return -1 if there is none.
 */
export class ReadTally {
  /** The record or header that each slot holds; undefined for absence. */
  readonly #headers: (Uint8Array | undefined)[] = [];
  /**
   * The committed horizon of each slot that responded. Allocated when the first horizon arrives.
   */
  #horizons: (Uint8Array | undefined)[] | undefined;
  /** The highest horizon among the slots that responded. */
  #horizon: Uint8Array = NO_HORIZON;
  // Until the result is chosen, a slot goes from queried to responded or failed.
  #queried: Slots = 0;
  #queriedForRecord: Slots = 0;
  #responded: Slots = 0;
  #failed: Slots = 0;
  /** The slots whose responses are overdue. They still count if they arrive. */
  #overdue: Slots = 0;
  /** The slot that was queried again for the full newest record, or -1 if there is none. */
  #fetching = -1;
  /** True once the result is chosen. After that, the read only stores it on enough replicas. */
  #isChosen = false;
  /** The slots that have the chosen result, or something newer, on disk. */
  #upToDate: Slots = 0;
  /** The slots with a repair in flight. A slot that stores it joins `#repaired` and `#upToDate`. */
  #repairing: Slots = 0;
  #repaired: Slots = 0;
  /**
   * The slots that refused a repair, as with a full disk, and have not responded to the read. They
   * may already have the result, so as a last resort they are asked for their header.
   */
  #unwritable: Slots = 0;
  /**
   * The slots from `#unwritable` that were then asked for their header, and have yet to respond.
   */
  #confirming: Slots = 0;
  #record: Uint8Array | undefined;
  #recordHorizon: Uint8Array = NO_HORIZON;

  constructor(
    readonly needed: number,
    /** The reachable slots that count for the level, best first. There are at least `needed`. */
    readonly order: readonly number[],
    /** The oldest acceptable version, encoded as 16 bytes, or empty if there is no minimum. */
    readonly minVersion: Uint8Array,
    /**
     * True for a LINEARIZABLE read, which repairs nothing. It may respond only if `needed` replicas
     * hold the same record: that record was chosen by Paxos, and nothing newer had been chosen when
     * the read began. If they differ, a CASPaxos round must decide.
     */
    readonly needsAgreement = false,
  ) {}

  /** The newest full record received so far. It is the read's result, and what repairs send. */
  get record(): Uint8Array | undefined {
    return this.#record;
  }

  /** The committed horizon of a replica that holds `record`, or empty. Repairs send it along. */
  get recordHorizon(): Uint8Array {
    return this.#recordHorizon;
  }

  /** The newest record or header among the responses, or undefined if no replica holds anything. */
  get newest(): Uint8Array | undefined {
    const slot = this.#newestSlot();
    return slot === -1 ? undefined : this.#headers[slot];
  }

  /** The slots that hold the result because this read repaired them. */
  get repaired(): Slots {
    return this.#repaired;
  }

  /**
   * The number of replicas that have responded or, once the result is chosen, that have it on disk.
   */
  get responseCount(): number {
    return countSlots(this.#isChosen ? this.#upToDate : this.#responded);
  }

  /** The slots that have a read or repair in flight that is not overdue. */
  get expected(): Slots {
    if (this.#isChosen) return (this.#repairing | this.#confirming) & ~this.#overdue;
    const fetching = this.#fetching === -1 ? 0 : slotBit(this.#fetching);
    return (this.#inFlight | fetching) & ~this.#overdue;
  }

  /** Whether the result is chosen, so that the read is waiting only for repairs. */
  get isRepairing(): boolean {
    return this.#isChosen;
  }

  /** Whether enough replicas have responded, but none has reached `minVersion`. */
  get lacksMinVersion(): boolean {
    return !this.#isChosen && this.responseCount >= this.needed && this.#isStale(this.newest);
  }

  /** The replica that would store the repair in place of an overdue one, or -1 if none is left. */
  get nextRepairSlot(): number {
    return this.#findPreferred(this.#repairable);
  }

  get #repairable(): Slots {
    return ~(this.#upToDate | this.#repairing | this.#failed);
  }

  get #inFlight(): Slots {
    return this.#queried & ~this.#responded & ~this.#failed;
  }

  /**
   * Marks the best `needed` slots as queried: the first for its record, and the others for headers.
   * The caller sends those requests.
   */
  start(): void {
    invariant(this.order.length >= this.needed, 'a read began with too few replicas');
    for (let i = 0; i < this.needed; i++) this.#queried |= slotBit(this.order[i] as number);
    this.#queriedForRecord = slotBit(this.order[0] as number);
  }

  /**
   * Notes that the replica holds a record. `record` is undefined if only the header was requested.
   */
  onFound(
    slot: number,
    header: Uint8Array,
    record: Uint8Array | undefined,
    horizon: Uint8Array | undefined,
  ): void {
    if (this.#isChosen) return this.#confirm(slot, header);
    this.#saveResponse(slot, record ?? header, horizon);
    if (record === undefined) return;
    const comparison = this.#record === undefined ? 1 : compareRecords(record, this.#record);
    // If a higher horizon has ruled out `#record` since it arrived, even an older record replaces
    // it.
    const isRuledOut =
      comparison < 0 && !this.#isEligible(this.#record as Uint8Array, this.#recordHorizon);
    if (comparison > 0 || isRuledOut) {
      this.#record = record;
      this.#recordHorizon = horizon ?? NO_HORIZON;
    } else if (
      comparison === 0 &&
      horizon !== undefined &&
      compareHorizons(horizon, this.#recordHorizon) > 0
    ) {
      // Another replica holds the same record under a higher horizon.
      this.#recordHorizon = horizon;
    }
  }

  /** Notes that the replica holds nothing for the key, and has committed this horizon. */
  onAbsent(slot: number, horizon: Uint8Array | undefined): void {
    if (this.#isChosen) return this.#confirm(slot, undefined);
    this.#saveResponse(slot, undefined, horizon);
  }

  /**
   * Notes that the replica has failed. Its earlier response no longer counts, because its record
   * cannot be fetched.
   */
  onFailed(slot: number): void {
    this.#failed |= slotBit(slot);
    this.#unwritable &= ~slotBit(slot);
    if (this.#isChosen) return this.#confirm(slot, undefined);
    if (slot === this.#fetching) this.#fetching = -1;
    this.#responded &= ~slotBit(slot);
    this.#updateHorizon();
  }

  /** Notes that the replica has stored a repair, or holds something newer. */
  onRepairStored(slot: number): void {
    this.#repairing &= ~slotBit(slot);
    this.#repaired |= slotBit(slot);
    this.#upToDate |= slotBit(slot);
  }

  /**
   * Notes that the replica could not store a repair. If `mayStillRead`, the replica may later be
   * asked whether it already has the result.
   */
  onRepairRefused(slot: number, mayStillRead = false): void {
    this.#repairing &= ~slotBit(slot);
    if (mayStillRead) this.#unwritable |= slotBit(slot) & ~(this.#responded | this.#failed);
    this.#failed |= slotBit(slot);
  }

  /**
   * Discards the responses and repairs of a replica that has since lost writes. It is not queried
   * again.
   */
  discard(slot: number): void {
    this.onFailed(slot);
    this.#upToDate &= ~slotBit(slot);
    this.#repairing &= ~slotBit(slot);
    this.#repaired &= ~slotBit(slot);
  }

  /**
   * Notes that the replica may never respond. The next steps avoid depending on it where possible.
   */
  onOverdue(slot: number): void {
    this.#overdue |= slotBit(slot);
    if (this.#isChosen || slot !== this.#fetching) return;
    // The newest record is overdue. Forget this replica's header, so that other replicas can decide
    // the read. The replica counts again if its record arrives.
    this.#fetching = -1;
    this.#responded &= ~slotBit(slot);
    this.#updateHorizon();
  }

  /**
   * Returns the next step. Call it after every response, and again after every `ask` and `repair`
   * step.
   */
  next(): ReadStep {
    if (this.#isChosen) return this.#nextRepair();
    const responseCount = countSlots(this.#responded);
    const inFlight = this.#inFlight;
    const expected = inFlight & ~this.#overdue;
    // If no full record has arrived or is awaited, the next replica must be asked for one.
    const needsRecord = this.#record === undefined && (expected & this.#queriedForRecord) === 0;
    // Too few responses so far: wait, or replace a replica that has failed or is overdue.
    if (responseCount < this.needed) {
      if (responseCount + countSlots(expected) >= this.needed) return WAIT;
      const canReachQuorum = responseCount + countSlots(inFlight) >= this.needed;
      return this.#queryAnother(needsRecord) ?? (canReachQuorum ? WAIT : MISSED);
    }
    // Enough replicas have responded. Check the newest version, and fetch its record if necessary.
    const holder = this.#newestSlot();
    const newest = holder === -1 ? undefined : this.#headers[holder];
    if (this.#isStale(newest)) {
      // Another replica may have reached `minVersion`. Fail only when all have been tried.
      return this.#queryAnother(needsRecord) ?? (inFlight === 0 ? STALE : WAIT);
    }
    if (newest === undefined) {
      // The key is absent. Any record that has arrived no longer counts.
      this.#record = undefined;
    } else if (!this.#hasFullRecord(newest)) {
      if (this.#fetching !== -1) return WAIT;
      this.#fetching = holder;
      return { kind: 'ask', slot: holder, part: 'record' };
    }
    // A LINEARIZABLE read tries further replicas until `needed` of them hold the same record.
    if (this.needsAgreement && !this.#isAgreed()) {
      return this.#queryAnother(needsRecord) ?? (expected === 0 ? DIFFER : WAIT);
    }
    if (this.#record === undefined) return RESPOND;
    this.#choose(this.#record);
    return this.needsAgreement ? RESPOND : this.#nextRepair();
  }

  /** Whether enough replicas hold exactly the record that would be returned. */
  #isAgreed(): boolean {
    let holders = 0;
    for (const slot of this.order) {
      if (hasSlot(this.#responded, slot) && matchesResult(this.#headers[slot], this.#record))
        holders++;
    }
    return holders >= this.needed;
  }

  #saveResponse(
    slot: number,
    header: Uint8Array | undefined,
    horizon: Uint8Array | undefined,
  ): void {
    if (slot === this.#fetching) this.#fetching = -1;
    this.#responded |= slotBit(slot);
    this.#overdue &= ~slotBit(slot);
    this.#headers[slot] = header;
    if (horizon !== undefined) this.#horizons ??= [];
    if (this.#horizons !== undefined) this.#horizons[slot] = horizon;
    this.#updateHorizon();
  }

  /**
   * Recomputes the highest horizon from the responses that still count. A discarded response must
   * not contribute its horizon, which would rule out other replicas' records with nothing to
   * replace them.
   */
  #updateHorizon(): void {
    if (this.#horizons === undefined) return;
    this.#horizon = NO_HORIZON;
    for (const slot of this.order) {
      if (!hasSlot(this.#responded, slot)) continue;
      const horizon = this.#horizons[slot];
      if (horizon !== undefined && compareHorizons(horizon, this.#horizon) > 0)
        this.#horizon = horizon;
    }
  }

  /**
   * Whether a record may be the newest. It must be above the highest horizon, or come from a
   * replica that has committed that horizon. Any other record is *ruled out*. `horizon` is the
   * committed horizon of the record's replica.
   */
  #isEligible(header: Uint8Array, horizon: Uint8Array): boolean {
    return !isAtOrBelow(header, this.#horizon) || compareHorizons(horizon, this.#horizon) >= 0;
  }

  /**
   * Whether the full newest record has arrived. The replica may have sent a newer record than its
   * header announced.
   */
  #hasFullRecord(newest: Uint8Array): boolean {
    if (this.#record === undefined || !this.#isEligible(this.#record, this.#recordHorizon))
      return false;
    return compareRecords(this.#record, newest) >= 0;
  }

  /**
   * Whether `newest` is older than `minVersion`. An absent key has the highest horizon as its
   * version. Without a horizon, it is older than every version except zero.
   */
  #isStale(newest: Uint8Array | undefined): boolean {
    const { minVersion } = this;
    if (minVersion.length === 0) return false;
    if (newest !== undefined) {
      return compareBytesAt(newest, VERSION_OFFSET, minVersion, 0, VERSION_BYTES) < 0;
    }
    return minVersion.some((byte) => byte !== 0) && compareHorizons(this.#horizon, minVersion) < 0;
  }

  /** Fixes `record` as the result, and notes which replicas hold it already. */
  #choose(record: Uint8Array): void {
    invariant(!this.#isStale(record), 'a read would return a record below its minVersion');
    this.#isChosen = true;
    for (const slot of this.order) {
      if (!hasSlot(this.#responded, slot)) continue;
      const header = this.#headers[slot];
      if (header !== undefined && compareRecords(header, record) === 0) {
        this.#upToDate |= slotBit(slot);
      }
    }
  }

  /**
   * Repairs each replica that responded without the chosen record, and one more for each failure.
   */
  #nextRepair(): ReadStep {
    const staleSlot = this.#findPreferred(this.#responded & this.#repairable);
    if (staleSlot !== -1) return this.#repair(staleSlot);
    const upToDateCount = countSlots(this.#upToDate);
    if (upToDateCount >= this.needed) return RESPOND;
    if (upToDateCount + countSlots(this.expected) >= this.needed) return WAIT;
    // Repairs have failed or are overdue. Try a replica that has not responded to the read.
    const another = this.nextRepairSlot;
    if (another !== -1) return this.#repair(another);
    // A replica whose disk refuses writes counts if it has the result already.
    const slot = this.#findPreferred(this.#unwritable);
    if (slot !== -1) {
      this.#unwritable &= ~slotBit(slot);
      this.#confirming |= slotBit(slot);
      return { kind: 'ask', slot, part: 'header' };
    }
    const pending = this.#repairing | this.#confirming;
    return upToDateCount + countSlots(pending) >= this.needed ? WAIT : MISSED;
  }

  /** Counts a replica that refused a repair, if its header shows that it already has the result. */
  #confirm(slot: number, header: Uint8Array | undefined): void {
    if (!hasSlot(this.#confirming, slot)) return;
    this.#confirming &= ~slotBit(slot);
    if (matchesResult(header, this.#record)) this.#upToDate |= slotBit(slot);
  }

  #repair(slot: number): ReadStep {
    this.#repairing |= slotBit(slot);
    return { kind: 'repair', slot };
  }

  /** Asks the best replica that was not queried yet. Returns undefined if all have been. */
  #queryAnother(needsRecord: boolean): ReadStep | undefined {
    const slot = this.#findPreferred(~this.#queried);
    if (slot === -1) return undefined;
    this.#queried |= slotBit(slot);
    if (needsRecord) this.#queriedForRecord |= slotBit(slot);
    return { kind: 'ask', slot, part: needsRecord ? 'record' : 'header' };
  }

  /** Returns the most preferred of the given slots, or -1 if there is none. */
  #findPreferred(slots: Slots): number {
    for (const slot of this.order) {
      if (hasSlot(slots, slot)) return slot;
    }
    return -1;
  }

  #newestSlot(): number {
    let newest = -1;
    for (const slot of this.order) {
      if (!hasSlot(this.#responded, slot)) continue;
      const header = this.#headers[slot];
      if (header === undefined || !this.#isEligible(header, this.#horizons?.[slot] ?? NO_HORIZON))
        continue;
      const best = newest === -1 ? undefined : this.#headers[newest];
      if (best === undefined || compareRecords(header, best) > 0) newest = slot;
    }
    return newest;
  }
}

/**
 * Whether a replica's header matches the record that would be returned.
 *
 * If the result is "absent", a replica can only hold a record that the horizon has ruled out. A
 * tombstone then matches. An expired record does not match, because a coordinator with a slow clock
 * may still read it as live.
 */
function matchesResult(header: Uint8Array | undefined, record: Uint8Array | undefined): boolean {
  if (record === undefined) return header === undefined || isTombstone(header);
  return header !== undefined && compareRecords(header, record) === 0;
}
