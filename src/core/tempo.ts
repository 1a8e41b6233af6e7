import { MAX_RETRY_AGE_MS, MAX_TIMEOUT_MS } from './limits.js';

/** How often a node does its background work. Tests and simulations use shorter times. */
export interface Tempo {
  /** Between two rounds of gossip. Each round pings a bounded number of peers. */
  readonly gossipMs: number;
  /** Between two comparisons of hash trees, each with one peer. */
  readonly antiEntropyMs: number;
  /** Between two attempts to drop tombstones. */
  readonly horizonEveryMs: number;
  /** How far a horizon stays behind the clock. It must be longer than any write is retried. */
  readonly horizonLagMs: number;
  /**
   * Between two partitions of the scrub, which reads all records to find damaged ones. A pass over
   * all partitions takes 256 times as long.
   */
  readonly scrubMs: number;
  /**
   * The longest time that a request can be in flight. A replica that has forgotten writes waits
   * this long, because coordinators may still count its earlier answers.
   */
  readonly longestRequestMs: number;
}

export const DEFAULT_TEMPO: Tempo = {
  gossipMs: 1_000,
  antiEntropyMs: 1_000,
  horizonEveryMs: 60_000,
  horizonLagMs: 2 * MAX_RETRY_AGE_MS,
  scrubMs: 5 * 60_000,
  longestRequestMs: MAX_TIMEOUT_MS,
};
