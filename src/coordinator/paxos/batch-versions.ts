import { partitionOf, PARTITIONS } from '../../core/cluster/placement.js';
import { MAX_REMEMBERED } from '../../core/paxos/dedup-table.js';
import { compareVersions, type Version } from '../../core/records/version.js';

/** A key remembers its requests for at least this long, however many writes wait. */
const LEAST_MEMORY_MS = 45;
/** At this memory a round takes about one write anyway. */
const MOST_MEMORY_MS = 1_000;
/** For so long a request that came too late lengthens the memory. */
const HOLD_MS = 10_000;
/** For so long after a preempted round, the keys of its partition have the longest memory. */
const RIVAL_MS = 2_000;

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
  constructor(stamps: readonly Version[], ballot: Version, found: Version, memoryMs: number) {
    const most = Math.floor(((ballot.wallMs - found.wallMs) * MAX_REMEMBERED) / memoryMs) - 1;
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
 * For how long keys should remember requests. A key remembers {@link MAX_REMEMBERED} of them, and
 * refuses ids below those. So near clients that write at full speed would shut out a far one, whose
 * ids are always older when they arrive. Rounds therefore take fewer writes once a request came too
 * late, and its next attempt finds the key slow enough.
 */
export class RequestMemory {
  #memoryMs = LEAST_MEMORY_MS;
  #untilMs = -Infinity;
  readonly #rivalUntilMs = new Float64Array(PARTITIONS).fill(-Infinity);

  at(keyHash: number, nowMs: number): number {
    const hasRival = nowMs < (this.#rivalUntilMs[partitionOf(keyHash)] as number);
    return hasRival ? MOST_MEMORY_MS : this.#usualAt(nowMs);
  }

  /** Another coordinator writes the key too. This one cannot see how late its requests come. */
  preempted(keyHash: number, nowMs: number): void {
    this.#rivalUntilMs[partitionOf(keyHash)] = nowMs + RIVAL_MS;
  }

  cameTooLate(ageMs: number, nowMs: number): void {
    this.#memoryMs = Math.min(Math.max(this.#usualAt(nowMs), 2 * ageMs), MOST_MEMORY_MS);
    this.#untilMs = nowMs + HOLD_MS;
  }

  #usualAt(nowMs: number): number {
    return nowMs < this.#untilMs ? this.#memoryMs : LEAST_MEMORY_MS;
  }
}
