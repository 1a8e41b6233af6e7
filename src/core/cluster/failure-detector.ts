// Computes the timeout for gossip's probes of one peer, from the round-trip times of earlier
// probes.

/** The number of recent round trips that are kept. */
const MAX_SAMPLES = 32;
/**
 * The timeout is this many standard deviations above the mean round trip. Only one response in 10^8
 * would take longer (phi = 8: see {@link FailureDetector}).
 */
const TIMEOUT_DEVIATIONS = 5.225;

export interface DetectorBounds {
  /** The timeout of a probe before any round trip was measured. */
  readonly initialTimeoutMs: number;
  /**
   * The minimum standard deviation to assume, because processes and disks stall even on a steady
   * link.
   */
  readonly minDeviationMs: number;
  /** The maximum timeout of a probe, however slow the link has been. */
  readonly maxTimeoutMs: number;
}

/**
 * A phi accrual failure detector (Hayashibara et al. 2004) for one link. It learns how long a
 * response takes from the round trips of successful probes.
 *
 * phi = n means that if the link is unchanged, the probability that a response still arrives is
 * 10^-n. Only the time at which phi reaches 8 is needed. It follows from Akka's logistic
 * approximation of the normal distribution.
 */
export class FailureDetector {
  readonly #roundTripsMs: number[] = [];
  #sampleCount = 0;
  #meanMs = 0;
  #deviationMs: number;

  constructor(private readonly bounds: DetectorBounds) {
    // With a mean of 0, this makes `timeoutMs` start at `initialTimeoutMs`.
    this.#deviationMs = bounds.initialTimeoutMs / TIMEOUT_DEVIATIONS;
  }

  observe(roundTripMs: number): void {
    this.#roundTripsMs[this.#sampleCount++ % MAX_SAMPLES] = roundTripMs;
    const count = this.#roundTripsMs.length;
    let sum = 0;
    for (const ms of this.#roundTripsMs) sum += ms;
    const meanMs = sum / count;
    let squares = 0;
    for (const ms of this.#roundTripsMs) squares += (ms - meanMs) ** 2;
    this.#meanMs = meanMs;
    this.#deviationMs = Math.max(Math.sqrt(squares / count), this.bounds.minDeviationMs);
  }

  /** How long to wait for a response before asking other nodes whether they can reach the peer. */
  get timeoutMs(): number {
    return Math.min(
      this.#meanMs + TIMEOUT_DEVIATIONS * this.#deviationMs,
      this.bounds.maxTimeoutMs,
    );
  }
}
