import { acceptsCoordinatorStamp, type HybridClock } from '../../core/clocks/hlc.js';
import { REPLICA_DRIFT_FACTOR } from '../../core/limits.js';
import { readVersion, readWallMs } from '../../core/records/version.js';
import type { ReplicaFailure } from '../../io/messages/peer.js';
import type { Clock } from '../../io/ports/clock.js';
import { refused } from '../failure.js';

export interface DriftCheckOptions {
  readonly nodeId: string;
  /** The node's hybrid logical clock, which must stay ahead of every version that it accepts. */
  readonly hlc: HybridClock;
  readonly clock: Clock;
  readonly maxDriftMs: number;
}

/**
 * Rejects versions and ballots that are too far ahead of the replica's clock, because they would
 * hide later writes. Each check returns a rejection, or undefined if the version is accepted. An
 * accepted version advances the node's hybrid logical clock.
 */
export class DriftCheck {
  /** How many calls were refused because their version was too far ahead. */
  refusals = 0;

  constructor(private readonly options: DriftCheckOptions) {}

  /**
   * Checks a Paxos ballot. Every ballot must exceed the key's version. If a clock that was an hour
   * fast had issued that version, the drift check would reject all ballots for an hour. A ballot is
   * therefore exempt if it is at most one millisecond above `highestKnownMs`, the key's highest
   * wall time on any replica that the coordinator knows of.
   */
  readonly checkBallot = (ballot: Uint8Array, highestKnownMs: number): ReplicaFailure | undefined =>
    this.observeVersion(
      ballot,
      /* offset */ 0,
      /* shouldCheckDrift */ readWallMs(ballot, 0) > highestKnownMs + 1,
    );

  /**
   * Checks the version that is encoded at `offset`. If `shouldCheckDrift` is false, any version is
   * accepted.
   */
  observeVersion(
    bytes: Uint8Array,
    offset: number,
    shouldCheckDrift: boolean,
  ): ReplicaFailure | undefined {
    const version = readVersion(bytes, offset);
    const { clock, maxDriftMs, nodeId, hlc } = this.options;
    if (shouldCheckDrift) {
      const nowMs = clock.wallMs();
      if (!acceptsCoordinatorStamp(version, nowMs, maxDriftMs)) {
        this.refusals += 1;
        return refused(
          'CLOCK_DRIFT',
          `the timestamp is ${version.wallMs - nowMs} ms ahead of the clock of ${nodeId}, which allows at most ${REPLICA_DRIFT_FACTOR * maxDriftMs} ms`,
        );
      }
    }
    hlc.observe(version);
    return undefined;
  }
}
