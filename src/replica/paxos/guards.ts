import { partitionsIn, type PartitionSet } from '../../core/cluster/partition-set.js';
import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { isProposalUnchanged, type AcceptGuard } from '../../core/paxos/guard.js';
import { hash32 } from '../../core/records/hash.js';
import { compareRecords, haveSameHeader } from '../../core/records/record.js';
import type { ApplyCall, KeyCall, ReplicaFailure } from '../../io/messages/peer.js';
import type { HorizonTable } from '../tombstones/horizon-table.js';
import { copyOfVersion, preempted, type PromisedBallots } from './promised-ballots.js';

/** Returns the decision, or its header, that a key has once the current batch is on disk. */
export type FindDecision = (key: Uint8Array, keyHash: number) => Uint8Array | undefined;

export interface GuardParts {
  readonly horizons: HorizonTable;
  readonly promises: PromisedBallots;
  /** Why the replica would refuse a write of the key: it does not hold it by that member list. */
  readonly checkHeld: (
    call: Pick<KeyCall, 'keyHash' | 'placementVersion'>,
  ) => ReplicaFailure | undefined;
}

/** Checks the guards of accepts that this replica receives. core/paxos/guard.ts explains them. */
export class Guards {
  /** Whether a guard has held for a record that is not known to be on disk yet. */
  isAnyUnsynced = false;
  /** By partition: a guard that names a lower commit counter has expired. */
  readonly #validFrom: Float64Array;

  /** `commitCounter` is the counter at the start, which is above all that the folder has had. */
  constructor(
    private readonly parts: GuardParts,
    commitCounter: number,
  ) {
    this.#validFrom = new Float64Array(PARTITIONS).fill(commitCounter);
  }

  /** Refuses from now on all guards for these partitions that coordinators may have sent so far. */
  expire(partitions: PartitionSet, commitCounter: number): void {
    for (const partition of partitionsIn(partitions))
      this.#validFrom[partition] = commitCounter + 1;
  }

  /**
   * Refuses the call unless its guard holds. The refusal names the ballot of a competing round, or
   * the call's own ballot if there is none. The caller must still check promises and horizons.
   */
  check(
    call: ApplyCall,
    guard: AcceptGuard,
    holds: Uint8Array | undefined,
    findDecision: FindDecision,
  ): ReplicaFailure | undefined {
    const isMet =
      guard.decisionKey === undefined
        ? this.#completesPromises(call, guard, holds)
        : this.#completesDecision(call, guard, guard.decisionKey, findDecision);
    this.isAnyUnsynced ||= isMet;
    if (isMet) return undefined;
    const { record } = call;
    const newest = holds !== undefined && compareRecords(holds, record) > 0 ? holds : record;
    return this.parts.promises.checkWrite(call, holds) ?? preempted(copyOfVersion(newest));
  }

  #completesPromises(call: ApplyCall, guard: AcceptGuard, holds: Uint8Array | undefined): boolean {
    const { committed } = this.parts.horizons.of(partitionOf(call.keyHash));
    return this.#isValid(guard, call.keyHash) && isProposalUnchanged(guard, holds, committed);
  }

  /** This replica counts for the decision under the same rules as if it answered a call about it. */
  #completesDecision(
    { placementVersion }: ApplyCall,
    guard: AcceptGuard,
    key: Uint8Array,
    findDecision: FindDecision,
  ): boolean {
    const { promises, checkHeld } = this.parts;
    const decision = { key, keyHash: hash32(key), placementVersion };
    const holds = findDecision(key, decision.keyHash);
    if (holds === undefined || !haveSameHeader(holds, guard.base)) return false;
    const refusal = checkHeld(decision) ?? promises.checkNotInDoubt(decision);
    return refusal === undefined && this.#isValid(guard, decision.keyHash);
  }

  #isValid({ seenCommit }: AcceptGuard, keyHash: number): boolean {
    return seenCommit >= (this.#validFrom[partitionOf(keyHash)] as number);
  }
}
