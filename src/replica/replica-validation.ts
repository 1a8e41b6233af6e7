import { isIntact, VERSION_OFFSET } from '../core/records/record.js';
import type {
  ApplyCall,
  PrepareCall,
  ReadCall,
  ReplicaFailure,
  ReplicaScan,
} from '../io/messages/peer.js';
import type { DriftCheck } from './commit/drift-check.js';
import type { CorruptKeys } from './store/corrupt-keys.js';
import { refused } from './failure.js';
import type { PlacementGate, PartitionUse } from './membership/placement-gate.js';

const DAMAGED = refused('INVALID_ARGUMENT', 'record: fails its checksum');

export interface ReplicaValidatorOptions {
  readonly driftCheck: DriftCheck;
  /** Rejects calls that were routed with the wrong member list, or to the wrong replica. */
  readonly gate: PlacementGate;
  readonly corrupt: CorruptKeys;
}

/**
 * Validates the calls to a replica before any work is done for them (see replica-calls.ts). It
 * checks that:
 *
 * - the coordinator has used the current member list;
 * - the key's stored record is not known to be corrupt;
 * - a new record passes its checksum, and its version is not too far ahead of the clock.
 *
 * Each check returns a rejection, or undefined if the call may proceed. Its parameter `use` says
 * what the call does with the partition, such as 'read' or 'write'. An accepted version also
 * advances the node's hybrid logical clock.
 */
export class ReplicaValidator {
  constructor(private readonly options: ReplicaValidatorOptions) {}

  /**
   * Checks a write before it is queued, so that this work overlaps with the sync of earlier writes.
   */
  checkWrite(call: ApplyCall, use: PartitionUse): ReplicaFailure | undefined {
    const refusal = this.checkCall(call, use);
    if (refusal !== undefined) return refusal;
    if (!isIntact(call.keyHash, call.record)) return DAMAGED;
    // Check for clock drift only where a version is new, as in a write. A copy from another
    // replica was checked there, and a Paxos accept is normally checked in its prepare phase.
    const { source, guard } = call;
    // But a guarded accept (one with a `guard`) skips the prepare phase on this replica, so its
    // version is new here. The exception is a guard with a `decisionKey`, which stands for a vote
    // on a transaction's decision instead of a promise.
    const servesAsPrepare = guard !== undefined && guard.decisionKey === undefined;
    const isNewVersion = source === 'write' || servesAsPrepare;
    return this.options.driftCheck.observeVersion(call.record, VERSION_OFFSET, isNewVersion);
  }

  /** Runs the checks that apply to every single-key call. */
  checkCall(
    call: ApplyCall | PrepareCall | ReadCall,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    const { corrupt, gate } = this.options;
    // The coordinator may count this call's response until the deadline. If the record is later
    // found to be corrupt, its repair must therefore wait until then.
    corrupt.recordDeadline(call.deadlineMs);
    return gate.checkCall(call, use) ?? corrupt.check(call.key);
  }

  /** Like {@link checkCall}, for a scan. */
  checkRange(
    request: ReplicaScan,
    deadlineMs: number,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    this.options.corrupt.recordDeadline(deadlineMs);
    return this.options.gate.checkPartitions(request.partitions, request.placementVersion, use);
  }
}
