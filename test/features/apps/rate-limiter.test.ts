// A rate limiter adds to a counter with a TTL, so the count restarts in each time window.

import { expect, test } from 'vitest';
import { withSimCluster, type SimCluster } from '../../sim/world/sim-cluster.js';

const CONNECTIONS = 6;
const WINDOW_MS = 50;
const WINDOWS = 4;

/** Adds 1 from several connections for a few windows, and returns the sums that `add` returned. */
async function addUnderLoad(sim: SimCluster): Promise<number[]> {
  const kvs = await Promise.all(Array.from({ length: CONNECTIONS }, () => sim.connect()));
  // End in the middle of the last window, so that no further one begins.
  const untilMs = sim.wallMs + (WINDOWS - 0.5) * WINDOW_MS;
  const sums: number[] = [];
  await Promise.all(
    kvs.map(async (kv) => {
      while (sim.wallMs < untilMs) sums.push(await kv.counter('rate').add(1, { ttlMs: WINDOW_MS }));
    }),
  );
  return sums;
}

/** Checks that each window has counted from 1 without a gap, and returns the number of windows. */
function countWindows(sums: readonly number[]): number {
  // A window that has returned a sum must also have returned the sum before it.
  const countOf = (sum: number) => sums.filter((told) => told === sum).length;
  expect(sums.filter((sum) => sum > 1 && countOf(sum) > countOf(sum - 1))).toEqual([]);
  return countOf(1);
}

test('a busy counter restarts once per window, and its additions need no reads', () =>
  withSimCluster(3, {}, async (sim) => {
    expect(countWindows(await addUnderLoad(sim))).toBe(WINDOWS);
    const reads = sim.world.nodes.map(({ node }) => node?.coordinator.counters.reads);
    expect(reads).toEqual([0, 0, 0]);
  }));
