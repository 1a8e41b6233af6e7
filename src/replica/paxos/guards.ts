// The acceptor's side of *guarded accepts*, which save a Paxos round trip. The coordinator collects
// one vote less than a majority, and then sends its record with a *guard* that describes the
// missing vote. This replica stores the record only if it can cast that vote itself. The vote is
// either:
//
// - a promise for the record's ballot, or
// - if the guard has a `decisionKey`, the accept of the record that commits a transaction (its
//   *decision*).
//
// A guard also has `seenCommit`: this replica's commit counter (the number of its last disk batch)
// as the coordinator last saw it. That dates the guard, so that old guards can be rejected.

import { listPartitions, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { isProposalUnchanged, type AcceptGuard } from '../../core/paxos/accept-guard.js';
import { hash32 } from '../../core/records/hash.js';
import { compareRecords, haveSameHeader } from '../../core/records/record.js';
import type { ApplyCall, KeyCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import { copyOfVersion, preempted, type PromisedBallots } from './promised-ballots.js';

/**
 * Returns the transaction decision that the key will have after the current batch, or just its
 * header (checksum, version and flags).
 */
export type FindDecision = (key: Uint8Array, keyHash: number) => Uint8Array | undefined;

export interface GuardDeps {
  /** For each partition, the version up to which tombstones are garbage-collected. */
  readonly horizons: HorizonTable;
  readonly promises: PromisedBallots;
  /**
   * Returns a rejection unless the replica serves the key under that version of the member list.
   */
  readonly checkPlacement: (
    call: Pick<KeyCall, 'keyHash' | 'placementVersion'>,
  ) => ReplicaFailure | undefined;
}

/** Checks the guard of each accept while the batch of writes that contains it is being prepared. */
export class Guards {
  /** Whether a guard has passed for a record that is not yet known to be on disk. */
  isAnyUnsynced = false;
  /** For each partition, the lowest `seenCommit` that a guard may have. Lower ones have expired. */
  readonly #minSeenCommit: Float64Array;

  /**
   * `commitCounter` is the counter at startup, which is above any that the data folder had before.
   */
  constructor(
    private readonly deps: GuardDeps,
    commitCounter: number,
  ) {
    this.#minSeenCommit = new Float64Array(PARTITIONS).fill(commitCounter);
  }

  /**
   * Invalidates all guards for these partitions that coordinators may have sent so far. This is
   * needed when another replica has lost data, because a guard may count one of its lost votes.
   */
  expire(partitions: PartitionSet, commitCounter: number): void {
    for (const partition of listPartitions(partitions))
      this.#minSeenCommit[partition] = commitCounter + 1;
  }

  /**
   * Returns a rejection unless the guard is met. `current` is the key's current record or header.
   * The rejection carries the ballot of a competing round, or the call's own ballot if there is
   * none. The caller must still check promises and tombstone GC horizons.
   */
  check(
    call: ApplyCall,
    guard: AcceptGuard,
    current: Uint8Array | undefined,
    findDecision: FindDecision,
  ): ReplicaFailure | undefined {
    const isMet =
      guard.decisionKey === undefined
        ? this.#canCastPromise(call, guard, current)
        : this.#hasAcceptedDecision(call, guard, guard.decisionKey, findDecision);
    this.isAnyUnsynced ||= isMet;
    if (isMet) return undefined;
    const { record } = call;
    const newest = current !== undefined && compareRecords(current, record) > 0 ? current : record;
    return this.deps.promises.checkWrite(call, current) ?? preempted(copyOfVersion(newest));
  }

  /**
   * Returns whether this replica's promise would have left the coordinator's proposal unchanged,
   * had the coordinator waited for it and seen this replica's record.
   */
  #canCastPromise(call: ApplyCall, guard: AcceptGuard, current: Uint8Array | undefined): boolean {
    const { committed } = this.deps.horizons.of(partitionOf(call.keyHash));
    return this.#isUnexpired(guard, call.keyHash) && isProposalUnchanged(guard, current, committed);
  }

  /**
   * Returns whether this replica has accepted the decision whose header is `guard.base`. As for a
   * read of the decision's key, the replica must serve that key, and the record must not be *in
   * doubt* (stored by a repair rather than by Paxos).
   */
  #hasAcceptedDecision(
    { placementVersion }: ApplyCall,
    guard: AcceptGuard,
    key: Uint8Array,
    findDecision: FindDecision,
  ): boolean {
    const { promises, checkPlacement } = this.deps;
    const decision = { key, keyHash: hash32(key), placementVersion };
    const current = findDecision(key, decision.keyHash);
    if (current === undefined || !haveSameHeader(current, guard.base)) return false;
    const refusal = checkPlacement(decision) ?? promises.checkNotInDoubt(decision);
    return refusal === undefined && this.#isUnexpired(guard, decision.keyHash);
  }

  #isUnexpired({ seenCommit }: AcceptGuard, keyHash: number): boolean {
    return seenCommit >= (this.#minSeenCommit[partitionOf(keyHash)] as number);
  }
}
