// Reports that both kvctl and the console's page display. This file is also compiled for the
// browser, so it must not use the types of Node.js.

import type { Consistency } from '../../src/core/quorums/consistency.js';

/** A row of the fault-tolerance report, as text. */
export interface ToleranceRow {
  readonly level: string;
  readonly zones: string;
  readonly now: string;
  /** The nodes through which fewer keys than `now` are available. Empty if there are none. */
  readonly exceptThrough: string;
  readonly afterNodeLoss: string;
  readonly afterZoneLoss: string;
}

/**
 * The result of the staleness probe, which measures how often a read misses an acknowledged write.
 * It is also the JSON output of `kvctl bench --staleness`.
 */
export interface StalenessResult {
  readonly pairs: readonly LevelPair[];
  /** Keys that could not be deleted. They expire within a minute. */
  readonly keysLeft: number;
}

/** The measurements for one combination of write level and read level. */
export interface LevelPair {
  readonly write: Consistency;
  readonly read: Consistency;
  /** Whether the replicas of the write and of the read must overlap, so that no read is stale. */
  readonly overlaps: boolean;
  readonly writeLatency: Latency;
  readonly readLatency: Latency;
  /**
   * For each delay in `ms` between write and read: the number of reads, and how many were stale.
   */
  readonly after: readonly { readonly ms: number; reads: number; stale: number }[];
  /** The number of failed trials, by error code. */
  readonly errors: Readonly<Record<string, number>>;
}

export interface Latency {
  readonly count: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
}

export interface CellRow {
  readonly name: string;
  readonly members: readonly string[];
  /**
   * How many members are serving, such as `2 of 3`. The total is the size of a complete cell, even
   * if this cell has fewer members.
   */
  readonly serving: string;
  /** The partitions per member: `134`, or `134 to 256` if the members differ. */
  readonly partitions: string;
}
