import { admitsCoordinatorStamp, type HybridClock } from '../core/clocks/hlc.js';
import { REPLICA_DRIFT_FACTOR } from '../core/limits.js';
import { isIntact, VERSION_AT } from '../core/records/record.js';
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
import type { PlacementGate, Use } from './membership/placement-gate.js';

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
 * Checks calls before anything is done for them: the record is intact, its version is not too far
 * ahead of the clock, the coordinator knows the current placement, and the key is not damaged.
 */
export class ReplicaValidator {
  /** How many calls were refused because their version was too far ahead. */
  driftRefusals = 0;

  constructor(private readonly options: ReplicaValidatorOptions) {}

  /**
   * Why the write is refused; undefined if it may wait for a group commit. The check is done
   * while the disk is busy with earlier writes.
   */
  checkWrite(call: ApplyCall, use: Use): ReplicaFailure | undefined {
    const refusal = this.checkCall(call, use);
    if (refusal !== undefined) return refusal;
    if (!isIntact(call.keyHash, call.record)) return DAMAGED;
    // The version of a round's record is its ballot, which is checked when it is promised.
    const { source, guard } = call;
    const isPromise = guard !== undefined && guard.decisionKey === undefined;
    return this.#checkVersion(call.record, VERSION_AT, source === 'write' || isPromise);
  }

  /**
   * Why the ballot is refused; undefined if it is not.
   *
   * A ballot may not be too far ahead of the clock. But if a key has a version from a clock that
   * was wrong, correct ballots would be too low for it, and the key would be blocked until all
   * clocks have caught up. So a ballot may always be up to one millisecond above `nearMs`, the
   * highest time that the key has on any replica known to the coordinator.
   */
  readonly checkBallot = (ballot: Uint8Array, nearMs: number): ReplicaFailure | undefined =>
    this.#checkVersion(ballot, 0, readWallMs(ballot, 0) > nearMs + 1);

  #checkVersion(bytes: Uint8Array, at: number, isNew: boolean): ReplicaFailure | undefined {
    const version = readVersion(bytes, at);
    const { clock, maxDriftMs, nodeId, hlc } = this.options;
    if (isNew) {
      const nowMs = clock.wallMs();
      if (!admitsCoordinatorStamp(version, nowMs, maxDriftMs)) {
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

  /** The checks for every call about a key. */
  checkCall(call: ApplyCall | PrepareCall | ReadCall, use: Use): ReplicaFailure | undefined {
    const { corrupt, gate } = this.options;
    corrupt.taking(call.deadlineMs);
    return gate.checkCall(call, use) ?? corrupt.check(call.key);
  }

  checkRange(request: ReplicaScan, deadlineMs: number, use: Use): ReplicaFailure | undefined {
    this.options.corrupt.taking(deadlineMs);
    return this.options.gate.checkSet(request.partitions, request.placementVersion, use);
  }
}
