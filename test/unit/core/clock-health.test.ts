// `computeClockHealth` takes the offsets of a node's peers: each peer's clock minus the node's own.
// It returns how far the node is from the median of all clocks, and whether that quarantines it.
// `LAW` has the fixed seed and the number of runs of a property.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  computeClockHealth,
  findConfirmedTime,
  medianOffset,
} from '../../../src/core/clocks/clock-health.js';
import { LAW } from './arbitraries.js';

const MAX_DRIFT_MS = 500;
const offsets = fc.array(fc.integer({ min: -100_000, max: 100_000 }), { maxLength: 9 });
const goodClockError = fc.integer({ min: -MAX_DRIFT_MS / 2, max: MAX_DRIFT_MS / 2 });

/** The offsets that node `index` measures when the clocks of the cluster have these errors. */
function seenBy(errorsMs: readonly number[], index: number): number[] {
  const own = errorsMs[index] as number;
  return errorsMs.filter((_, other) => other !== index).map((error) => error - own);
}

describe('a clock', () => {
  test('without peers is healthy', () => {
    expect(computeClockHealth([], MAX_DRIFT_MS)).toEqual({ offsetMs: 0, quarantined: false });
  });

  test('that disagrees with its only peer is not quarantined, because either could be wrong', () => {
    fc.assert(
      fc.property(fc.integer(), (offset) => {
        expect(computeClockHealth([offset], MAX_DRIFT_MS)).toEqual({
          offsetMs: 0,
          quarantined: false,
        });
      }),
      LAW,
    );
  });

  test('a minute behind two others is quarantined, and they are not', () => {
    const errorsMs = [0, 3, -60_000];
    expect(computeClockHealth(seenBy(errorsMs, 0), MAX_DRIFT_MS).quarantined).toBe(false);
    expect(computeClockHealth(seenBy(errorsMs, 1), MAX_DRIFT_MS).quarantined).toBe(false);
    expect(computeClockHealth(seenBy(errorsMs, 2), MAX_DRIFT_MS)).toEqual({
      offsetMs: 60_000,
      quarantined: true,
    });
  });

  test('that is exactly at the bound is healthy, and one beyond is not', () => {
    expect(computeClockHealth([500, 500], MAX_DRIFT_MS)).toEqual({
      offsetMs: 500,
      quarantined: false,
    });
    expect(computeClockHealth([-501, -501], MAX_DRIFT_MS)).toEqual({
      offsetMs: -501,
      quarantined: true,
    });
  });

  test('gets the same verdict whatever the order of its peers', () => {
    fc.assert(
      fc.property(offsets, (heard) => {
        expect(computeClockHealth([...heard].reverse(), MAX_DRIFT_MS)).toEqual(
          computeClockHealth(heard, MAX_DRIFT_MS),
        );
      }),
      LAW,
    );
  });

  test('gets the opposite offset when the errors of all clocks are reversed', () => {
    fc.assert(
      fc.property(offsets, (heard) => {
        const mirrored = computeClockHealth(
          heard.map((offset) => -offset),
          MAX_DRIFT_MS,
        );
        expect(mirrored.offsetMs + computeClockHealth(heard, MAX_DRIFT_MS).offsetMs).toBe(0);
      }),
      LAW,
    );
  });

  test('is healthy once it has been set forward by its offset', () => {
    fc.assert(
      fc.property(offsets, (heard) => {
        const { offsetMs } = computeClockHealth(heard, MAX_DRIFT_MS);
        const afterwards = computeClockHealth(
          heard.map((offset) => offset - offsetMs),
          MAX_DRIFT_MS,
        );
        expect(afterwards).toEqual({ offsetMs: 0, quarantined: false });
      }),
      LAW,
    );
  });

  test('that agrees with a majority is healthy, whatever the other clocks show', () => {
    const clusters = fc.integer({ min: 1, max: 5 }).chain((good) =>
      fc.record({
        good: fc.array(goodClockError, { minLength: good, maxLength: good }),
        bad: fc.array(fc.integer(), { maxLength: good - 1 }),
      }),
    );
    fc.assert(
      fc.property(clusters, ({ good, bad }) => {
        const errorsMs = [...good, ...bad];
        for (const index of good.keys()) {
          expect(computeClockHealth(seenBy(errorsMs, index), MAX_DRIFT_MS).quarantined).toBe(false);
        }
      }),
      LAW,
    );
  });

  test('far from a majority that agrees is quarantined', () => {
    const clusters = fc.record({
      good: fc.array(goodClockError, { minLength: 2, maxLength: 5 }),
      // A good clock is off by at most 250 ms, so each of these is over 500 ms from every good one.
      bad: fc.constantFrom(-60_000, -1_001, 1_001, 60_000),
    });
    fc.assert(
      fc.property(clusters, ({ good, bad }) => {
        expect(
          computeClockHealth(seenBy([...good, bad], good.length), MAX_DRIFT_MS).quarantined,
        ).toBe(true);
      }),
      LAW,
    );
  });
});

describe('the offset of an SDK', () => {
  test('is 0 without nodes, the offset of a single node, and the mean of two', () => {
    expect(medianOffset([])).toBe(0);
    expect(medianOffset([7])).toBe(7);
    expect(medianOffset([10, -4])).toBe(3);
  });

  test('is not moved by a minority of wrong clocks', () => {
    expect(medianOffset([2, 1_000_000, 1])).toBe(2);
    fc.assert(
      fc.property(
        fc.array(goodClockError, { minLength: 3, maxLength: 5 }),
        fc.integer(),
        (good, bad) => {
          expect(Math.abs(medianOffset([...good, bad]))).toBeLessThanOrEqual(MAX_DRIFT_MS / 2);
        },
      ),
      LAW,
    );
  });
});

test.each([2, 3, 4, 5, 6, 7, 8, 9])(
  'among %i members, neither one clock nor a minority confirms a time',
  (members) => {
    // A time is confirmed once half of the members' clocks, and at least two, have reached it.
    // These clocks, at 9,000 ms, are one too few. A further clock confirms only its own time of 100
    // ms.
    const ahead = Array<number>(Math.max(Math.floor((members - 1) / 2), 1)).fill(9_000);
    expect(findConfirmedTime(ahead, members)).toBe(-Infinity);
    expect(findConfirmedTime([100, ...ahead], members)).toBe(100);
  },
);
