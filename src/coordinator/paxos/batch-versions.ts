import { invariant } from '../../core/invariant.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/**
 * Assigns versions to the requests on one key that are batched into one CASPaxos round.
 *
 * A round stores a single record, whose version is the ballot. But each write must return a version
 * of its own. Just before it picks the ballot, the coordinator therefore takes one stamp (a version
 * from its clock) per write. Besides the ballot, the record stores the version of the batch's last
 * change.
 *
 * For each request, the round calls {@link peekNext} if it is a write, {@link markUsed} if it
 * changes the value, and {@link markExposed} if its response shows a version. Here is an example
 * with the stamps 5 and 6, and the ballot 7. `add` increments a counter, and takes no stamp.
 *
 *   request  its version  its response
 *   put      5            version 5
 *   put      6            version 6
 *   add      7            only its sum
 *   add      7            only its sum, so the two additions can share a version
 *   get                   the value, at version 7
 *   add                   nothing yet: it waits for the next round
 *
 * If the last addition had joined the round, two values would have version 7. A compare-and-set
 * that expects version 7 would then silently overwrite that addition.
 */
export class BatchVersions {
  /** The unused stamps, in ascending order. */
  readonly #unusedStamps: Version[];
  /** Whether the latest change has the ballot as its version. */
  #isAtBallot = false;
  /**
   * Whether the batch may take another change. It is false once a response has exposed a value at
   * the ballot's version, because a later change would reuse that version.
   */
  mayChange = true;

  /**
   * Drops stamps from an earlier millisecond than the ballot. Suppose that a write got a stamp at
   * 10 ms, and the ballot is at 12 ms. A snapshot at 11 ms must contain that write, but replicas
   * store only the record at 12 ms (replica/snapshots/known-changes.ts).
   */
  constructor(stamps: readonly Version[], ballot: Version) {
    this.#unusedStamps = stamps
      .filter((stamp) => stamp.wallMs === ballot.wallMs && compareVersions(stamp, ballot) < 0)
      .sort(compareVersions);
  }

  /**
   * Drops the stamps below `version`, the key's last change, because later changes must be newer.
   */
  dropBelow(version: Version): void {
    const stamps = this.#unusedStamps;
    while (stamps[0] !== undefined && compareVersions(stamps[0], version) < 0) stamps.shift();
  }

  /**
   * Returns the next unused stamp if it exceeds `lowerBound`, the version that the write must be
   * newer than. Otherwise returns undefined, and the write uses the ballot.
   */
  peekNext(lowerBound: Version): Version | undefined {
    const version = this.#unusedStamps[0];
    return version !== undefined && compareVersions(version, lowerBound) > 0 ? version : undefined;
  }

  /**
   * Records that a change used `version`, or the ballot if it is undefined. Later changes must not
   * get lower versions.
   */
  markUsed(version: Version | undefined): void {
    invariant(this.mayChange, 'two values would have the same version');
    this.#isAtBallot = version === undefined;
    // Drop the stamp that was used. Once the ballot is used, drop them all, because all are lower.
    this.#unusedStamps.splice(0, this.#isAtBallot ? Infinity : 1);
  }

  /** Records that a response will expose the current value and its version to a client. */
  markExposed(): void {
    if (this.#isAtBallot) this.mayChange = false;
  }
}
