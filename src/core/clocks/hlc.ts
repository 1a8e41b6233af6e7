// The hybrid logical clock (HLC) with which nodes and SDKs assign versions to writes, and the rules
// for how far a version may be from a node's wall clock. A "stamp" is a version that a clock
// issued.

import { invariant } from '../invariant.js';
import { MAX_RETRY_AGE_MS, REPLICA_DRIFT_FACTOR } from '../limits.js';
import { compareVersions, MAX_LOGICAL, MAX_WALL_MS, type Version } from '../records/version.js';

/**
 * A writer id, which makes a clock's versions unique: eight random bytes, as two unsigned 32-bit
 * numbers. It is generated at every start and never stored, so no two clocks share it.
 */
export interface WriterId {
  readonly hi: number;
  readonly lo: number;
}

/**
 * Returns the version that follows `last` at wall time `wallMs`. If the wall clock is ahead of
 * `last`, the version has that time. Otherwise the logical counter is incremented, and when it
 * overflows, the wall time advances by one millisecond. So the result is always above `last`, even
 * if the wall clock went backwards. Fractions of a millisecond are dropped.
 *
 * This is the send rule of Kulkarni et al. 2014 ("Logical Physical Clocks", figure 5). Their
 * receive rule first takes the greater of the last issued and the received version, and then does
 * the same.
 */
export function nextVersion(last: Version, wallMs: number, writer: WriterId): Version {
  const { hi: writerHi, lo: writerLo } = writer;
  const nowMs = Math.floor(wallMs);
  if (nowMs > last.wallMs) return { wallMs: nowMs, logical: 0, writerHi, writerLo };
  return last.logical < MAX_LOGICAL
    ? { wallMs: last.wallMs, logical: last.logical + 1, writerHi, writerLo }
    : { wallMs: last.wallMs + 1, logical: 0, writerHi, writerLo };
}

/** How far the version is ahead of `nowMs`; negative when it is behind. */
export function driftMs(version: Version, nowMs: number): number {
  return version.wallMs - nowMs;
}

/**
 * Whether a coordinator accepts a version that a client stamped.
 *
 * A stamp far ahead of real time would hide all correct writes until real time reaches it. So it
 * may be at most `maxDriftMs` ahead of the coordinator's clock. It may be behind by as long as a
 * write can be retried, because a retry keeps the stamp of the first attempt. An older stamp comes
 * from a wrong clock, and the write would silently lose to almost any record.
 */
export function acceptsClientStamp(version: Version, nowMs: number, maxDriftMs: number): boolean {
  const drift = driftMs(version, nowMs);
  return drift <= maxDriftMs && drift >= -(maxDriftMs + MAX_RETRY_AGE_MS);
}

/**
 * Returns the highest wall time that a coordinator accepts when its clock shows `nowMs`. A version
 * above it was stamped by a wrong clock, so its write may be older than one that is stamped now.
 */
export function maxAcceptedWallMs(nowMs: number, maxDriftMs: number): number {
  return nowMs + maxDriftMs;
}

/**
 * Whether a replica accepts a new write from a coordinator.
 *
 * A coordinator within `maxDriftMs` of the median clock accepts stamps up to `maxDriftMs` ahead of
 * itself, and this replica may be `maxDriftMs` behind the median. So the bound is
 * {@link REPLICA_DRIFT_FACTOR} times `maxDriftMs`, and every healthy replica accepts what a healthy
 * coordinator does. There is no lower bound, because the coordinator has already checked it, and a
 * stamp only gets older in transit.
 */
export function acceptsCoordinatorStamp(
  version: Version,
  nowMs: number,
  maxDriftMs: number,
): boolean {
  return driftMs(version, nowMs) <= REPLICA_DRIFT_FACTOR * maxDriftMs;
}

export interface HybridClockOptions {
  /**
   * The wall clock. An SDK adds the offset that it has measured. It may jump in either direction.
   */
  readonly wallMs: () => number;
  readonly writer: WriterId;
  /** How far beyond the wall clock an observed version may move this clock. */
  readonly maxDriftMs: number;
  /**
   * All stamps are above this version. A restarted node passes the highest version that its stored
   * limit allowed ({@link maxVersionAt}).
   */
  readonly after: Version;
  /**
   * The persisted upper bound on the wall time of stamps. Default: none, as for the SDK, which
   * stores nothing.
   */
  readonly limitMs?: number;
}

/**
 * A hybrid logical clock: it issues the versions of one node or one SDK. Each stamp is above all
 * that the clock has issued or observed.
 *
 * A node that restarts has forgotten what it issued. If its wall clock went back meanwhile, it
 * could issue the same versions again. So stamps never exceed a limit, and a node syncs a new
 * limit to disk before it raises this one. After a restart it begins above the limit on disk.
 */
export class HybridClock {
  readonly #wallMs: () => number;
  readonly #maxDriftMs: number;
  #writer: WriterId;
  #latest: Version;
  #limitMs: number;

  constructor(options: HybridClockOptions) {
    this.#wallMs = options.wallMs;
    this.#writer = options.writer;
    this.#maxDriftMs = options.maxDriftMs;
    this.#latest = options.after;
    this.#limitMs = options.limitMs ?? MAX_WALL_MS;
  }

  /** The highest version issued or observed. */
  get latest(): Version {
    return this.#latest;
  }

  get writer(): WriterId {
    return this.#writer;
  }

  /** No stamp has a higher wall time. */
  get limitMs(): number {
    return this.#limitMs;
  }

  /**
   * Issues a version above all that were issued or observed. Returns undefined, and changes
   * nothing, if that version would be above the limit.
   */
  stamp(): Version | undefined {
    const version = nextVersion(this.#latest, this.#wallMs(), this.#writer);
    if (version.wallMs > this.#limitMs || version.wallMs > MAX_WALL_MS) return undefined;
    invariant(compareVersions(version, this.#latest) > 0, 'a clock would repeat a version');
    this.#latest = version;
    return version;
  }

  /**
   * Makes every later stamp higher than `version`. Returns false, and changes nothing, if that
   * would move the clock more than `maxDriftMs` beyond the wall clock.
   */
  observe(version: Version): boolean {
    if (compareVersions(version, this.#latest) <= 0) return true;
    if (driftMs(version, this.#wallMs()) > this.#maxDriftMs) return false;
    this.#latest = version;
    return true;
  }

  /**
   * Restarts the clock at `after`, which may be below stamps that were already issued. A node needs
   * this when its wall clock was ahead and has been set back. The new `writer` ensures that no
   * version is issued twice. The clock issues no stamp until its limit is raised again.
   */
  restartAt(after: Version, writer: WriterId): void {
    this.#latest = after;
    this.#writer = writer;
    this.#limitMs = 0;
  }

  /** The wall time that a stamp would have now. */
  nextMs(): number {
    return nextVersion(this.#latest, this.#wallMs(), this.#writer).wallMs;
  }

  /**
   * The next limit to store: `aheadMs` beyond the wall clock, or the next stamp if that is higher.
   *
   * A restarted clock begins at its limit. If the next limit were counted from there, a node that
   * crashes again and again would move ever further ahead of real time. So it is counted from the
   * wall clock.
   */
  nextLimitMs(aheadMs: number): number {
    return Math.max(Math.floor(this.#wallMs()) + aheadMs, this.nextMs());
  }

  /**
   * Whether fewer than `marginMs` are left below the limit, so that a higher one must be stored.
   */
  needsRaise(marginMs: number): boolean {
    return this.nextMs() + marginMs > this.#limitMs;
  }

  /**
   * Allows stamps up to `limitMs`, which must already be synced to disk. Never lowers the limit.
   */
  raiseLimit(limitMs: number): void {
    if (limitMs > this.#limitMs) this.#limitMs = limitMs;
  }
}

/**
 * The highest version with this wall time. It is above all that a clock with the limit `wallMs`
 * can have issued.
 */
export function maxVersionAt(wallMs: number): Version {
  return { wallMs, logical: MAX_LOGICAL, writerHi: 0xffffffff, writerLo: 0xffffffff };
}
