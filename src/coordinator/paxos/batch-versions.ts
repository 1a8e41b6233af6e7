import { DEDUP_HOLD_MS, LEAST_DEDUP_MS, MOST_DEDUP_MS } from '../../core/load/tuning.js';
import { MAX_REMEMBERED } from '../../core/paxos/dedup-table.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/**
 * The versions for the writes of one round. A round chooses one record, at its ballot. But each
 * write is answered with a version of its own, so the coordinator takes a stamp for each just before
 * the ballot. The record names the last one used as its last change.
 */
export class BatchVersions {
  readonly #versions: Version[];
  #isAtBallot = false;
  #mayChange = true;

  /**
   * `found` is the version of what the round builds on. Stamps of an earlier millisecond than the
   * ballot are not used: the moment of a snapshot could fall between them, and no replica would have
   * the record of that moment (replica/snapshots/known-changes.ts).
   */
  constructor(stamps: readonly Version[], ballot: Version, found: Version, dedupMs: number) {
    const most = Math.floor(((ballot.wallMs - found.wallMs) * MAX_REMEMBERED) / dedupMs) - 1;
    this.#versions = stamps
      .filter((stamp) => stamp.wallMs === ballot.wallMs && compareVersions(stamp, ballot) < 0)
      .sort(compareVersions)
      .slice(0, Math.max(most, 0));
  }

  /** The version for the next write, if one above `above` is left. Else it gets the ballot. */
  next(above: Version): Version | undefined {
    const version = this.#versions[0];
    return version !== undefined && compareVersions(version, above) > 0 ? version : undefined;
  }

  /**
   * No version is left above the ballot. Additions can share it, since they learn only their sums.
   * Once another request has learned it with a value, the round takes no further change: a
   * compare-and-set that expects this version would overwrite it unseen.
   */
  get mayChange(): boolean {
    return this.#mayChange;
  }

  /** A change has got `version`, or the ballot. Later ones must get higher versions. */
  use(version: Version | undefined): void {
    this.#isAtBallot = version === undefined;
    this.#versions.splice(0, this.#isAtBallot ? Infinity : 1);
  }

  /** A request will be told the present value and its version. */
  reveal(): void {
    if (this.#isAtBallot) this.#mayChange = false;
  }
}

/**
 * For how long each key should remember requests. A key remembers {@link MAX_REMEMBERED} of them, and
 * refuses ids below those. So near clients that write at full speed would shut out a far one, or
 * hedges, whose ids are older when they arrive. Rounds of such a key take fewer writes for a while.
 */
export class DedupWindows {
  /** By the hash of the key, in the order of `untilMs`. */
  readonly #longer = new Map<number, { readonly windowMs: number; readonly untilMs: number }>();

  of(keyHash: number, nowMs: number): number {
    const longer = this.#longer.get(keyHash);
    return longer !== undefined && nowMs < longer.untilMs ? longer.windowMs : LEAST_DEDUP_MS;
  }

  /** Requests of the key arrive at this age. Infinity: another coordinator has them, so it is unknown. */
  cover(keyHash: number, ageMs: number, nowMs: number): void {
    const windowMs = Math.min(2 * ageMs, MOST_DEDUP_MS);
    if (windowMs < this.of(keyHash, nowMs)) return;
    this.#longer.delete(keyHash);
    this.#longer.set(keyHash, { windowMs, untilMs: nowMs + DEDUP_HOLD_MS });
    for (const [other, { untilMs }] of this.#longer) {
      if (nowMs < untilMs) break;
      this.#longer.delete(other);
    }
  }
}
