import { driftMs, HybridClock } from '../../core/clocks/hlc.js';
import {
  compareVersions,
  readU32,
  ZERO_VERSION,
  type Version,
} from '../../core/records/version.js';
import type { Random } from '../../io/ports/random.js';

export interface StampsOptions {
  /** The wall clock of the servers. It may be corrected at any time, also backwards. */
  readonly wallMs: () => number;
  readonly random: Random;
  /** How far the version of a healthy node may be ahead of the wall clock. */
  readonly maxDriftMs: number;
}

/**
 * Issues the versions of one connection. Each is above all earlier ones and above all versions that
 * the connection has read, except those too far ahead for a healthy node to accept.
 *
 * A hybrid logical clock never goes back. If it once followed a wrong wall clock, every node would
 * refuse its versions until the others have caught up. So {@link Stamps.correct} replaces such a
 * clock by a new one.
 */
export class Stamps {
  #clock: HybridClock;
  /** The highest version read or acknowledged, but not refused. A new clock starts above it. */
  #shown = ZERO_VERSION;

  constructor(private readonly options: StampsOptions) {
    this.#clock = this.#startAfter(ZERO_VERSION);
  }

  next(): Version | undefined {
    return this.#clock.stamp();
  }

  /** Makes later versions higher than `version`, unless no healthy node would accept it. */
  observe(version: Version): void {
    if (this.#clock.observe(version) && compareVersions(version, this.#shown) > 0) {
      this.#shown = version;
    }
  }

  /**
   * Called when the servers' clock was measured again. Replaces the clock if it is too far ahead
   * for a healthy node to accept its versions.
   */
  correct(): void {
    if (!this.#isTooFarAhead(this.#clock.latest)) return;
    if (this.#isTooFarAhead(this.#shown)) this.#shown = ZERO_VERSION;
    this.#clock = this.#startAfter(this.#shown);
  }

  /** Gives later versions another writer id. They stay above all earlier ones. */
  changeWriter(): void {
    this.#clock = this.#startAfter(this.#clock.latest);
  }

  #isTooFarAhead(version: Version): boolean {
    return driftMs(version, this.options.wallMs()) > this.options.maxDriftMs;
  }

  /**
   * Starts a clock with a new writer id. It may reach times for which the old clock has already
   * issued versions, and the writer id keeps those apart.
   */
  #startAfter(after: Version): HybridClock {
    const { wallMs, maxDriftMs, random } = this.options;
    // Drawn at random and never stored, so that copies of a process do not share it.
    const bytes = random.bytes(8);
    const writer = { hi: readU32(bytes, 0), lo: readU32(bytes, 4) };
    return new HybridClock({ wallMs, writer, maxDriftMs, after });
  }
}
