// Detects clock skew by comparing a clock with those of the other nodes. Nodes use this during
// gossip to decide whether their own clock is wrong, and the SDK uses it to correct its clock.

/** What a node concludes about its own clock. */
export interface ClockHealth {
  /**
   * The clock's distance from the cluster's median. A positive value means that the clock is
   * behind.
   */
  readonly offsetMs: number;
  /** Whether the clock is more than `maxDriftMs` off. The node then coordinates no writes. */
  readonly quarantined: boolean;
}

/**
 * Compares a node's clock with those of its reachable peers. Each of `offsetsMs` is a peer's clock
 * minus the node's own. The node itself also counts, with an offset of 0.
 *
 * The median is correct as long as fewer than half of the clocks are wrong. With an even number of
 * clocks, any time between the two middle ones counts as correct. So if two nodes disagree, neither
 * is blamed, and a single node is always healthy.
 *
 * The resulting `offsetMs` is the distance from the node's own clock to that interval.
 */
export function computeClockHealth(offsetsMs: readonly number[], maxDriftMs: number): ClockHealth {
  const [low, high] = findMedianInterval([0, ...offsetsMs]);
  // This is `low` if the interval is above 0, `high` if it is below 0, and 0 if it contains 0.
  const offsetMs = Math.max(low, 0) + Math.min(high, 0);
  return { offsetMs, quarantined: Math.abs(offsetMs) > maxDriftMs };
}

/** Returns the smallest offset that a measurement with this error proves. */
export function discountError(offsetMs: number, errorMs: number): number {
  return Math.sign(offsetMs) * Math.max(0, Math.abs(offsetMs) - errorMs);
}

/**
 * Returns the offset that the SDK adds to its own clock: the median offset of the healthy nodes
 * that it knows, or 0 if there are none.
 */
export function medianOffset(healthyOffsetsMs: readonly number[]): number {
  if (healthyOffsetsMs.length === 0) return 0;
  const [low, high] = findMedianInterval(healthyOffsetsMs);
  return low + (high - low) / 2;
}

/**
 * Returns the latest time that at least half of the members' clocks, and at least two clocks, have
 * reached. For example, five clocks at 10, 11, 12, 90 and 99 confirm 12. So neither one wrong clock
 * nor a minority can move the result ahead. It takes half rather than a majority so that, in a
 * cluster with two regions, either can continue alone. Returns -Infinity if too few clocks are
 * known.
 */
export function findConfirmedTime(knownClocksMs: readonly number[], memberCount: number): number {
  const needed = Math.max(Math.ceil(memberCount / 2), 2);
  return knownClocksMs.toSorted((a, b) => b - a)[needed - 1] ?? -Infinity;
}

/** Returns the two middle values, which are the same if the count is odd. */
function findMedianInterval(values: readonly number[]): readonly [low: number, high: number] {
  const sorted = values.toSorted((a, b) => a - b);
  const half = sorted.length >> 1;
  const high = sorted[half] as number;
  return [sorted.length % 2 === 0 ? (sorted[half - 1] as number) : high, high];
}
