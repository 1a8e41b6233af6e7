// The detector computes the timeout of a gossip probe from the last 32 round trips: their mean plus
// about 5.2 standard deviations. With the minimum deviation here, that is the mean plus 131 ms.

import fc from 'fast-check';
import { expect, test } from 'vitest';
import { FailureDetector } from '../../../src/core/cluster/failure-detector.js';

const BOUNDS = { initialTimeoutMs: 300, minDeviationMs: 25, maxTimeoutMs: 5_000 };

function detectorOf(roundTripsMs: readonly number[]): FailureDetector {
  const detector = new FailureDetector(BOUNDS);
  for (const ms of roundTripsMs) detector.observe(ms);
  return detector;
}

const meanOf = (all: readonly number[]) => all.reduce((a, b) => a + b) / all.length;
const roundTrips = fc.array(fc.double({ min: 0.1, max: 800, noNaN: true }), {
  minLength: 1,
  maxLength: 32,
});

test('phi, the suspicion level of an accrual failure detector, is 8 at the timeout', () => {
  fc.assert(
    fc.property(roundTrips, (measured) => {
      const detector = detectorOf(measured);
      fc.pre(detector.timeoutMs < BOUNDS.maxTimeoutMs);
      const meanMs = meanOf(measured);
      const deviationMs = Math.sqrt(meanOf(measured.map((ms) => (ms - meanMs) ** 2)));
      const y = (detector.timeoutMs - meanMs) / Math.max(deviationMs, BOUNDS.minDeviationMs);
      // Akka's formula for phi, at `y` standard deviations above the mean. Phi = 8 means that one
      // response in 10^8 takes longer.
      expect(Math.log10(1 + Math.exp(y * (1.5976 + 0.070566 * y * y)))).toBeCloseTo(8, 1);
    }),
    { seed: 1 },
  );
});

test('the timeout follows the round trips of a link, and is longer if they vary', () => {
  const steady = detectorOf(Array.from({ length: 40 }, () => 2));
  const slow = detectorOf(Array.from({ length: 40 }, () => 300));
  const unsteady = detectorOf(Array.from({ length: 40 }, (_, i) => (i % 2 === 0 ? 2 : 300)));
  expect(new FailureDetector(BOUNDS).timeoutMs).toBeCloseTo(BOUNDS.initialTimeoutMs, 6);
  expect(steady.timeoutMs).toBeLessThan(150);
  expect(slow.timeoutMs).toBeGreaterThan(400);
  expect(unsteady.timeoutMs).toBeGreaterThan(slow.timeoutMs);
});

test('old round trips are forgotten', () => {
  const detector = detectorOf([
    ...Array.from({ length: 40 }, () => 700),
    ...Array.from({ length: 32 }, () => 1),
  ]);
  expect(detector.timeoutMs).toBeLessThan(150);
});

test('the timeout is bounded, however slow the link is', () => {
  expect(detectorOf([60_000, 10]).timeoutMs).toBe(BOUNDS.maxTimeoutMs);
});
