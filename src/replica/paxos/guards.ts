// The acceptor's side of *guarded accepts*, which save a Paxos round trip. With three replicas:
//
// 1. The coordinator gets a promise from n1 only, which is one vote less than a majority.
// 2. It sends its record to n2 with a *guard*, which describes the missing vote. `guard.base` is
//    the header of the record on which the proposal builds.
// 3. n2 calls `Guards.check`, and stores the record only if it can cast the missing vote itself.
//
// A guard with a `decisionKey` asks for a different vote. The replica must have accepted a
// transaction's decision. `guard.base` is then the header of that decision.
//
// Guards can expire. `guard.seenCommit` shows a guard's age: it is this replica's commit counter
// (the number of its last disk batch) as the coordinator last saw it.

import { listPartitions, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { isProposalUnchanged, type AcceptGuard } from '../../core/paxos/accept-guard.js';
import { hashKey, type KeyHash } from '../../core/cluster/key-groups.js';
import { compareRecords, haveSameHeader } from '../../core/records/record.js';
import type { ApplyCall, HashedKey, KeyCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { HorizonTable } from '../store/horizon-table.js';
import { copyOfVersion, preempted, type PromisedBallots } from './promised-ballots.js';

/**
 * Returns the transaction decision that the key will have after the current batch, or just its
 * header (checksum, version and flags).
 */
export type FindDecision = (key: Uint8Array, keyHash: KeyHash) => Uint8Array | undefined;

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
  /** Whether the call's key is a transaction's decision, and the replica has that stage. */
  readonly hasStage: (call: HashedKey) => boolean;
}

/** Checks the guard of each accept while the batch of writes that contains it is being prepared. */
export class Guards {
  /**
   * Whether a guard has passed for a record that is not yet known to be on disk. The group commit
   * clears this after each sync. While it is set, the caller of `expire` waits for that sync.
   */
  isAnyUnsynced = false;
  /** For each partition, the lowest `seenCommit` that a guard may have. Lower ones have expired. */
  readonly #minSeenCommit: Float64Array;

  /**
   * `commitCounter` is the counter at startup. It is above all counters of earlier runs, so guards
   * from before the restart count as expired.
   */
  constructor(
    private readonly deps: GuardDeps,
    commitCounter: number,
  ) {
    this.#minSeenCommit = new Float64Array(PARTITIONS).fill(commitCounter);
  }

  /**
   * Invalidates all guards for these partitions that coordinators may have sent so far. None of
   * them can have seen a commit above the current `commitCounter`. This is called when another
   * replica recovers from data loss. If n1 has promised and then lost its disk, a guard that is
   * still on its way to n2 would count a promise that no longer exists.
   */
  expire(partitions: PartitionSet, commitCounter: number): void {
    for (const partition of listPartitions(partitions))
      this.#minSeenCommit[partition] = commitCounter + 1;
  }

  /**
   * Returns a rejection unless the guard is met. `current` is the key's current record or header.
   * The caller must still check promises and tombstone GC horizons.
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
    // A rejection names the ballot that the coordinator must exceed. Prefer the ballot of a
    // competing promise. Otherwise build the rejection (`preempted`) from the version of the
    // current record or the call's own, whichever is newer.
    const { record } = call;
    const newest = current !== undefined && compareRecords(current, record) > 0 ? current : record;
    return this.deps.promises.checkWrite(call, current) ?? preempted(copyOfVersion(newest));
  }

  /**
   * Returns whether this replica can supply the missing promise. A real promise would have shown
   * the coordinator `current`, and any stage. So the guard is met only if the coordinator would
   * still have proposed the same record after seeing them.
   */
  #canCastPromise(call: ApplyCall, guard: AcceptGuard, current: Uint8Array | undefined): boolean {
    const { committed } = this.deps.horizons.of(partitionOf(call.keyHash));
    return (
      this.isUnexpired(guard, call.keyHash) &&
      isProposalUnchanged(guard, current, committed) &&
      !this.deps.hasStage(call)
    );
  }

  /**
   * Returns whether this replica has accepted the decision whose header is `guard.base`. The usual
   * conditions for a read apply to the decision's key: the replica must serve that key, and the
   * record must not be in doubt.
   */
  #hasAcceptedDecision(
    { placementVersion }: ApplyCall,
    guard: AcceptGuard,
    key: Uint8Array,
    findDecision: FindDecision,
  ): boolean {
    const { promises, checkPlacement } = this.deps;
    const decision = { key, keyHash: hashKey(key, promises.keyGroups), placementVersion };
    const current = findDecision(key, decision.keyHash);
    if (current === undefined || !haveSameHeader(current, guard.base)) return false;
    const refusal = checkPlacement(decision) ?? promises.checkNotInDoubt(decision);
    return refusal === undefined && this.isUnexpired(guard, decision.keyHash);
  }

  /** Whether the guard was built after the last {@link expire} of the key's partition. */
  isUnexpired({ seenCommit }: AcceptGuard, keyHash: KeyHash): boolean {
    return seenCommit >= (this.#minSeenCommit[partitionOf(keyHash)] as number);
  }
}
