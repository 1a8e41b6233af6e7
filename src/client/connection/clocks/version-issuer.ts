import { driftMs, HybridClock } from '../../../core/clocks/hlc.js';
import {
  compareVersions,
  readU32,
  ZERO_VERSION,
  type Version,
} from '../../../core/records/version.js';
import type { Random } from '../../../io/ports/random.js';

export interface VersionIssuerOptions {
  /** Returns the servers' estimated wall time. A correction can move it in either direction. */
  readonly wallMs: () => number;
  readonly random: Random;
  /** How far the version of a healthy node may be ahead of the wall clock. */
  readonly maxDriftMs: number;
}

/**
 * Issues the versions (hybrid logical clock timestamps plus a writer id) for one SDK connection's
 * writes. Each is higher than all earlier ones, and than all versions that the connection has read,
 * except those too far in the future for a healthy node to accept.
 *
 * A hybrid logical clock never goes backward. If it once followed a wall clock that was too far
 * ahead, every node would reject its versions until real time caught up.
 * {@link VersionIssuer.resetIfTooFarAhead} therefore replaces such a clock.
 */
export class VersionIssuer {
  #clock: HybridClock;
  /**
   * The highest version that was read or acknowledged, excluding those that were too far in the
   * future. A replacement clock starts above it.
   */
  #highestObserved = ZERO_VERSION;

  constructor(private readonly options: VersionIssuerOptions) {
    this.#clock = this.#createClock(ZERO_VERSION);
  }

  /**
   * Returns the version for a new write, or undefined if the clock has reached the maximum time.
   */
  next(): Version | undefined {
    return this.#clock.stamp();
  }

  /** Makes later versions higher than `version`, unless no healthy node would accept it. */
  observe(version: Version): void {
    // The clock returns false if it rejects the version as too far in the future.
    if (this.#clock.observe(version) && compareVersions(version, this.#highestObserved) > 0) {
      this.#highestObserved = version;
    }
  }

  /**
   * Called when the servers' clock was measured again. Replaces the clock if it is too far ahead
   * for a healthy node to accept its versions.
   */
  resetIfTooFarAhead(): void {
    if (!this.#isTooFarAhead(this.#clock.latest)) return;
    if (this.#isTooFarAhead(this.#highestObserved)) this.#highestObserved = ZERO_VERSION;
    this.#clock = this.#createClock(this.#highestObserved);
  }

  /** Gives later versions another writer id. They stay above all earlier ones. */
  changeWriter(): void {
    this.#clock = this.#createClock(this.#clock.latest);
  }

  #isTooFarAhead(version: Version): boolean {
    return driftMs(version, this.options.wallMs()) > this.options.maxDriftMs;
  }

  /**
   * Creates a clock with a new writer id. It may repeat timestamps that the old clock issued, and
   * the writer id keeps those versions distinct.
   */
  #createClock(after: Version): HybridClock {
    const { wallMs, maxDriftMs, random } = this.options;
    // The id is random and never stored, so that copies of a process do not share it.
    const bytes = random.bytes(8);
    const writer = { hi: readU32(bytes, 0), lo: readU32(bytes, 4) };
    return new HybridClock({ wallMs, writer, maxDriftMs, after });
  }
}
