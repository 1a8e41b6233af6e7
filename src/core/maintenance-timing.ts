import { MAX_RETRY_AGE_MS, MAX_TIMEOUT_MS } from './limits.js';

/**
 * The intervals and delays of a node's background tasks. Tests and simulations use shorter times.
 */
export interface MaintenanceTiming {
  /** The interval between gossip rounds. Each round pings a bounded number of peers. */
  readonly gossipMs: number;
  /** The interval between anti-entropy comparisons, each with one peer. */
  readonly antiEntropyMs: number;
  /** The interval between attempts to garbage collect tombstones. */
  readonly horizonEveryMs: number;
  /**
   * How far a horizon stays behind the clock. It must be longer than any write is retried, or a
   * late retry could undo a delete.
   */
  readonly horizonLagMs: number;
  /**
   * The interval between partitions in the scrub, which reads all records to find corrupt ones. A
   * pass over all partitions takes 256 times as long.
   */
  readonly scrubMs: number;
  /**
   * The maximum time that a request can be in flight. A replica that has lost writes waits this
   * long, because coordinators may still count its earlier responses.
   */
  readonly maxRequestMs: number;
}

export const DEFAULT_TIMING: MaintenanceTiming = {
  gossipMs: 1_000,
  antiEntropyMs: 1_000,
  horizonEveryMs: 60_000,
  horizonLagMs: 2 * MAX_RETRY_AGE_MS,
  scrubMs: 5 * 60_000,
  maxRequestMs: MAX_TIMEOUT_MS,
};

/**
 * How long a node waits for peers that may be restarting, if only they can tell whether a disk has
 * lost writes.
 */
export const RESTART_WAIT_MS = 30_000;

/**
 * The number of members that gossip probes per round. With at most this many peers, all are probed
 * every round.
 */
export const PROBES_PER_ROUND = 8;
/**
 * How many of a round's probes go to suspected members. This clears them or declares them dead
 * quickly, without starving the other members.
 */
export const SUSPECT_PROBES_PER_ROUND = 2;

/**
 * How many rounds can pass between two pings to a healthy member. A large cluster is probed in
 * passes that each cover all peers in a new random order. A member can come first in one pass and
 * last in the next, so the gap is up to two passes.
 */
export function maxRoundsBetweenPings(peers: number): number {
  return peers <= PROBES_PER_ROUND
    ? 1
    : Math.ceil((2 * peers) / (PROBES_PER_ROUND - SUSPECT_PROBES_PER_ROUND));
}
