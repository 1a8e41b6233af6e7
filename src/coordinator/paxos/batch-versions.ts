import { invariant } from '../../core/invariant.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/**
 * The versions for the writes of one round. A round chooses one record, at its ballot. But each
 * write is answered with a version of its own, so the coordinator takes a stamp for each just before
 * the ballot. The record names the last one used as its last change.
 *
 * With the stamps 5 and 6, and the ballot 7:
 *
 *   request  its version  is told
 *   put      5            version 5
 *   put      6            version 6
 *   add      7            only its sum
 *   add      7            only its sum, so the two additions can share a version
 *   get                   the value, at version 7
 *   add                   nothing yet: it waits for the next round
 *
 * Had the last addition joined, two values would have version 7. A compare-and-set that expects
 * what the get saw would then overwrite that addition unseen.
 */
export class BatchVersions {
  readonly #versions: Version[];
  #isAtBallot = false;
  /**
   * False once a request has been told a value at the ballot's version. A later change would reuse
   * that version.
   */
  mayChange = true;

  /**
   * Stamps of an earlier millisecond than the ballot are not used: the moment of a snapshot could
   * fall between them, and no replica would have the record of that moment
   * (replica/snapshots/known-changes.ts).
   */
  constructor(stamps: readonly Version[], ballot: Version) {
    this.#versions = stamps
      .filter((stamp) => stamp.wallMs === ballot.wallMs && compareVersions(stamp, ballot) < 0)
      .sort(compareVersions);
  }

  /** The version for the next write, if one above `above` is left. Else it gets the ballot. */
  next(above: Version): Version | undefined {
    const version = this.#versions[0];
    return version !== undefined && compareVersions(version, above) > 0 ? version : undefined;
  }

  /** A change has got `version`, or the ballot. Later ones must get higher versions. */
  use(version: Version | undefined): void {
    invariant(this.mayChange, 'two values would have the same version');
    this.#isAtBallot = version === undefined;
    this.#versions.splice(0, this.#isAtBallot ? Infinity : 1);
  }

  /** A request will be told the present value and its version. */
  reveal(): void {
    if (this.#isAtBallot) this.mayChange = false;
  }
}
