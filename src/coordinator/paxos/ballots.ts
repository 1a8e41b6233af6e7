// Chooses the ballots for a request's CASPaxos rounds, and the backoff between them. A ballot is a
// version: a hybrid logical clock timestamp plus a writer id. A round is preempted when a replica
// has promised a higher ballot.

import { nextVersion, maxAcceptedWallMs } from '../../core/clocks/hlc.js';
import { compareHorizons, horizonVersion } from '../../core/records/horizon.js';
import {
  compareVersions,
  encodeVersion,
  higherVersion,
  readU32,
  type Version,
} from '../../core/records/version.js';
import type { CoordinatorContext } from '../context.js';
import type { Backoff } from '../../core/load/backoff.js';
import { ROUND_BACKOFF, SILENCE_FACTOR } from '../../core/load/tuning.js';

/**
 * The version that the next ballot of a request must exceed. It starts at the request's id, which
 * is a version too, or at `preemptedBy` if that is higher. It never decreases.
 */
export class BallotBound {
  version: Version;

  constructor(
    requestId: Version,
    /**
     * The highest version that has preempted the request, encoded. Empty if none has. Replicas
     * normally reject a ballot that is far ahead of their clocks, but a faulty clock may have put
     * this version there. Each prepare therefore includes this version, and replicas allow a ballot
     * just above it.
     */
    public preemptedBy: Uint8Array,
  ) {
    // `horizonVersion` decodes any version, and `compareHorizons` compares any two. Both treat
    // empty bytes as the lowest version.
    this.version = higherVersion(requestId, horizonVersion(preemptedBy));
  }

  raise(version: Version): void {
    this.version = higherVersion(this.version, version);
    const bytes = encodeVersion(version);
    if (compareHorizons(bytes, this.preemptedBy) > 0) this.preemptedBy = bytes;
  }
}

/**
 * Chooses a ballot higher than `lowerBound`, the highest version that the key is known to have
 * promised or stored.
 *
 * The ballot is usually `stamp`, a new version from the node's clock. The stamp cannot be used in
 * two cases:
 *
 * - A faulty clock has left a higher version on the key.
 * - This node's wall clock went back. Its stamps never go back, so they are now too far ahead for
 *   other nodes.
 *
 * The ballot is then the next version after `lowerBound`. It gets a random writer id, because the
 * node's own stamps will reach this time later and must not repeat the ballot.
 */
export function chooseBallot(
  stamp: Version,
  lowerBound: Version,
  { clock, maxDriftMs, random }: CoordinatorContext,
): Version {
  const nowMs = clock.wallMs();
  const isWithinDrift = stamp.wallMs <= maxAcceptedWallMs(nowMs, maxDriftMs);
  if (isWithinDrift && compareVersions(stamp, lowerBound) > 0) return stamp;
  return createVersionAbove(lowerBound, nowMs, /* writer */ random.bytes(8));
}

/**
 * Chooses the backoff for a preempted request. The pause starts at about the duration of a Paxos
 * round (two round trips), and then grows.
 *
 * New transactions keep arriving from all nodes, and would starve a request whose pauses keep
 * growing. If the request competes with transactions, its pause is therefore capped at a few
 * rounds.
 */
export function chooseBackoff(competesWithTransactions: boolean, roundTripMs: number): Backoff {
  const baseMs = Math.max(ROUND_BACKOFF.baseMs, 2 * roundTripMs);
  const transactionCapMs = competesWithTransactions ? SILENCE_FACTOR * baseMs : Infinity;
  const maxMs = Math.min(transactionCapMs, ROUND_BACKOFF.maxMs);
  // Even on a slow network, the pause must be able to double once.
  return { baseMs, maxMs: Math.max(maxMs, 2 * baseMs) };
}

/** Returns a version higher than `lowerBound`, with the given 8-byte writer id. */
export function createVersionAbove(
  lowerBound: Version,
  nowMs: number,
  writer: Uint8Array,
): Version {
  return nextVersion(lowerBound, nowMs, { hi: readU32(writer, 0), lo: readU32(writer, 4) });
}
