// Counts the replicas' acknowledgements of a write against its consistency level, for the
// coordinator. A `slot` is a replica's index in the key's preference list, and `Slots` is a bit set
// of them.

import type { Outcome } from '../errors.js';
import { countSlots, slotBit, type Slots } from './slots.js';

/**
 * Whether the consistency level is `met`, can no longer be met (`missed`), or is still `pending`.
 * The first two are final. (The `quorum` package of etcd's raft calls these states pending, won and
 * lost.)
 */
export type Verdict = 'pending' | 'met' | 'missed';

/**
 * Tracks the responses to one write, and decides what the client is told. It does no I/O. Responses
 * may arrive in any order, at most one from each slot.
 */
export class WriteTally {
  #pending: Slots = 0;
  #stored: Slots = 0;
  /** The replicas that may have stored the record, but did not confirm it. */
  #failed: Slots = 0;

  constructor(
    readonly needed: number,
    /** The slots that count for the level: all replicas, or those of one zone. */
    readonly counted: Slots,
  ) {}

  /** Notes that the record was sent to the replica. */
  recordSent(slot: number): void {
    this.#pending |= slotBit(slot);
  }

  /** Notes that the replica has the record, or a newer one, on disk. */
  recordStored(slot: number): void {
    this.#pending &= ~slotBit(slot);
    this.#stored |= slotBit(slot);
  }

  /**
   * Notes that the replica has not stored the record and never will: it refused, or was not sent
   * it.
   */
  recordRefused(slot: number): void {
    this.#pending &= ~slotBit(slot);
  }

  /** Notes that the call failed. The replica may have stored the record, or may still store it. */
  recordFailed(slot: number): void {
    this.#pending &= ~slotBit(slot);
    this.#failed |= slotBit(slot);
  }

  /** Discards the acknowledgement of a replica that has since lost writes. */
  discard(slot: number): void {
    if ((this.#stored & slotBit(slot)) !== 0) this.recordFailed(slot);
    this.#stored &= ~slotBit(slot);
  }

  /** How many replicas that count for the level have the record on disk. */
  get responseCount(): number {
    return countSlots(this.#stored & this.counted);
  }

  /**
   * `met` as soon as enough replicas have the record, and `missed` as soon as the pending responses
   * can no longer make up the difference.
   */
  get verdict(): Verdict {
    if (this.responseCount >= this.needed) return 'met';
    return countSlots((this.#stored | this.#pending) & this.counted) < this.needed
      ? 'missed'
      : 'pending';
  }

  /**
   * What to tell the client if the write fails now. `none` only if no replica has stored the
   * record and none still can. That includes replicas that do not count for the level: if one of
   * them has the record, the write may still take effect.
   */
  get outcome(): Outcome {
    return (this.#pending | this.#stored | this.#failed) === 0 ? 'none' : 'unknown';
  }

  /** Whether no response is pending. */
  get isComplete(): boolean {
    return this.#pending === 0;
  }
}
