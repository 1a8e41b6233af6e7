import { acceptsCoordinatorStamp, type HybridClock } from '../core/clocks/hlc.js';
import { REPLICA_DRIFT_FACTOR } from '../core/limits.js';
import { isIntact, VERSION_OFFSET } from '../core/records/record.js';
import { readVersion, readWallMs } from '../core/records/version.js';
import type { Clock } from '../io/ports/clock.js';
import type {
  ApplyCall,
  PrepareCall,
  ReadCall,
  ReplicaFailure,
  ReplicaScan,
} from '../io/messages/peer.js';
import type { CorruptKeys } from './store/corrupt-keys.js';
import { refused } from './failure.js';
import type { PlacementGate, PartitionUse } from './membership/placement-gate.js';

const DAMAGED = refused('INVALID_ARGUMENT', 'record: fails its checksum');

export interface ReplicaValidatorOptions {
  readonly nodeId: string;
  readonly hlc: HybridClock;
  readonly clock: Clock;
  readonly maxDriftMs: number;
  readonly gate: PlacementGate;
  readonly corrupt: CorruptKeys;
}

/**
 * Validates the calls to a replica before any work is done for them (see replica-calls.ts). It
 * checks that the record passes its checksum, its version is not too far ahead of the clock, the
 * coordinator has used the current member list, and the key's stored record is not known to be
 * corrupt. Each check returns a rejection, or undefined if the call may proceed.
 */
export class ReplicaValidator {
  /** How many calls were refused because their version was too far ahead. */
  driftRefusals = 0;

  constructor(private readonly options: ReplicaValidatorOptions) {}

  /**
   * Checks a write before it is queued, so that this work overlaps with the sync of earlier writes.
   */
  checkWrite(call: ApplyCall, use: PartitionUse): ReplicaFailure | undefined {
    const refusal = this.checkCall(call, use);
    if (refusal !== undefined) return refusal;
    if (!isIntact(call.keyHash, call.record)) return DAMAGED;
    // A Paxos accept's version is its ballot, which was checked for drift when it was promised. The
    // exception is a guarded accept that also serves as the promise (core/paxos/accept-guard.ts).
    const { source, guard } = call;
    const isPromise = guard !== undefined && guard.decisionKey === undefined;
    return this.#checkVersion(call.record, VERSION_OFFSET, source === 'write' || isPromise);
  }

  /**
   * Checks that a Paxos ballot is not too far ahead of the clock.
   *
   * If a key has a version from a wrong clock, correct ballots would be too low for it, and the key
   * would be blocked until all clocks caught up. A ballot may therefore always be up to one
   * millisecond above `highestKnownMs`, the key's highest wall time on any replica that the
   * coordinator knows of.
   */
  readonly checkBallot = (ballot: Uint8Array, highestKnownMs: number): ReplicaFailure | undefined =>
    this.#checkVersion(ballot, 0, readWallMs(ballot, 0) > highestKnownMs + 1);

  /**
   * Advances the node's hybrid logical clock past the version, unless the drift check rejects it.
   */
  #checkVersion(
    bytes: Uint8Array,
    offset: number,
    checksDrift: boolean,
  ): ReplicaFailure | undefined {
    const version = readVersion(bytes, offset);
    const { clock, maxDriftMs, nodeId, hlc } = this.options;
    if (checksDrift) {
      const nowMs = clock.wallMs();
      if (!acceptsCoordinatorStamp(version, nowMs, maxDriftMs)) {
        this.driftRefusals += 1;
        return refused(
          'CLOCK_DRIFT',
          `the stamp is ${version.wallMs - nowMs} ms ahead of the clock of ${nodeId}, which takes ${REPLICA_DRIFT_FACTOR * maxDriftMs}`,
        );
      }
    }
    hlc.observe(version);
    return undefined;
  }

  /** Runs the checks that apply to every single-key call. */
  checkCall(
    call: ApplyCall | PrepareCall | ReadCall,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    const { corrupt, gate } = this.options;
    corrupt.recordDeadline(call.deadlineMs);
    return gate.checkCall(call, use) ?? corrupt.check(call.key);
  }

  checkRange(
    request: ReplicaScan,
    deadlineMs: number,
    use: PartitionUse,
  ): ReplicaFailure | undefined {
    this.options.corrupt.recordDeadline(deadlineMs);
    return this.options.gate.checkSet(request.partitions, request.placementVersion, use);
  }
}
