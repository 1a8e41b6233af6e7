/** What a node concludes about its own clock. */
export interface ClockHealth {
  /**
   * How far the clock is from the median of the cluster. Positive: it is behind and should be set
   * forward.
   */
  readonly offsetMs: number;
  /** Whether the clock is more than `maxDriftMs` off. The node then coordinates no writes. */
  readonly quarantined: boolean;
}

/**
 * Compares the clock of a node with those of the peers that it can reach. `offsetsMs` are the
 * clocks of the peers minus its own. The node itself counts too, with offset 0.
 *
 * The median stays right as long as fewer than half of the clocks are wrong. With an even number
 * of clocks it lies somewhere between the two middle ones. A clock anywhere in that interval
 * counts as right. So if two nodes disagree, neither is blamed, and a single node is always
 * healthy.
 *
 * `offsetMs` is the distance from the node's own clock to that interval.
 */
export function checkClockHealth(offsetsMs: readonly number[], maxDriftMs: number): ClockHealth {
  const [low, high] = middle([0, ...offsetsMs]);
  const offsetMs = Math.max(low, 0) + Math.min(high, 0);
  return { offsetMs, quarantined: Math.abs(offsetMs) > maxDriftMs };
}

/**
 * The offset that an SDK adds to its own clock: the median of the healthy nodes that it knows, or
 * 0.
 */
export function medianOffset(healthyOffsetsMs: readonly number[]): number {
  if (healthyOffsetsMs.length === 0) return 0;
  const [low, high] = middle(healthyOffsetsMs);
  return low + (high - low) / 2;
}

/**
 * The latest time that the clocks of half of all members have reached, and of at least two. So
 * neither one wrong clock nor a minority of them can move it ahead. Half is enough, because one of
 * two regions must be able to go on alone. -Infinity if too few clocks are known.
 */
export function findConfirmedTime(knownClocksMs: readonly number[], members: number): number {
  const needed = Math.max(Math.ceil(members / 2), 2);
  return knownClocksMs.toSorted((a, b) => b - a)[needed - 1] ?? -Infinity;
}

/** The two middle values. They are the same if the count is odd. */
function middle(values: readonly number[]): readonly [low: number, high: number] {
  const sorted = values.toSorted((a, b) => a - b);
  const half = sorted.length >> 1;
  const high = sorted[half] as number;
  return [sorted.length % 2 === 0 ? (sorted[half - 1] as number) : high, high];
}
