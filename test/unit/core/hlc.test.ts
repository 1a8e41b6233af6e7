// A node's clock issues stamps only up to its *limit*, a wall time that the node has stored on
// disk, so that it can start above all earlier stamps after a crash. Beyond the limit, `stamp`
// returns undefined. The option `after` is the version above which a new clock starts.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import {
  acceptsClientStamp,
  acceptsCoordinatorStamp,
  HybridClock,
  maxVersionAt,
  nextVersion,
} from '../../../src/core/clocks/hlc.js';
import { MAX_RETRY_AGE_MS, MAX_TIMEOUT_MS } from '../../../src/core/limits.js';
import {
  compareVersions,
  MAX_LOGICAL,
  MAX_WALL_MS,
  ZERO_VERSION,
  type Version,
} from '../../../src/core/records/version.js';
import { LAW, versions } from './arbitraries.js';

const WRITER = { hi: 0xaaaaaaaa, lo: 1 };
const MAX_DRIFT_MS = 500;
const NOON_MS = 1_700_000_000_000;

function at(wallMs: number, logical = 0): Version {
  return { wallMs, logical, writerHi: WRITER.hi, writerLo: WRITER.lo };
}

/**
 * What happens to a clock: its wall clock moves in either direction, it issues a stamp, or it
 * observes a version.
 */
const happenings = fc.array(
  fc.oneof(
    fc.record({
      kind: fc.constant('wall' as const),
      byMs: fc.oneof(
        fc.integer({ min: -5, max: 5 }),
        fc.integer({ min: -3_600_000, max: 3_600_000 }),
      ),
    }),
    fc.record({ kind: fc.constant('stamp' as const) }),
    fc.record({
      kind: fc.constant('observe' as const),
      aheadMs: fc.oneof(
        fc.integer({ min: -2, max: 2 }),
        fc.integer({ min: -2 * MAX_DRIFT_MS, max: 2 * MAX_DRIFT_MS }),
      ),
      logical: fc.constantFrom(0, 1, MAX_LOGICAL - 1, MAX_LOGICAL),
      writerHi: fc.constantFrom(0, 0xffffffff),
    }),
  ),
  { maxLength: 60 },
);

describe('a hybrid clock', () => {
  test('issues stamps above all that it has issued and observed, whatever the wall clock does', () => {
    fc.assert(
      fc.property(happenings, (steps) => {
        let wallMs = NOON_MS;
        let highest: Version = ZERO_VERSION;
        const clock = new HybridClock({
          wallMs: () => wallMs,
          writer: WRITER,
          maxDriftMs: MAX_DRIFT_MS,
          after: ZERO_VERSION,
        });
        for (const step of steps) {
          if (step.kind === 'wall') {
            wallMs += step.byMs;
          } else if (step.kind === 'stamp') {
            const stamp = clock.stamp() as Version;
            expect(compareVersions(stamp, highest)).toBeGreaterThan(0);
            expect(stamp).toMatchObject({ writerHi: WRITER.hi, writerLo: WRITER.lo });
            expect(stamp.wallMs).toBeGreaterThanOrEqual(wallMs);
            expect(stamp.logical).toBeLessThanOrEqual(MAX_LOGICAL);
            // The clock is ahead of its wall clock only because of versions that it was given.
            expect(stamp.wallMs).toBeLessThanOrEqual(Math.max(wallMs, highest.wallMs + 1));
            highest = stamp;
          } else {
            const seen = {
              wallMs: wallMs + step.aheadMs,
              logical: step.logical,
              writerHi: step.writerHi,
              writerLo: 0,
            };
            const isAlreadyReached = compareVersions(seen, highest) <= 0;
            expect(clock.observe(seen)).toBe(isAlreadyReached || step.aheadMs <= MAX_DRIFT_MS);
            if (!isAlreadyReached && step.aheadMs <= MAX_DRIFT_MS) highest = seen;
          }
          expect(clock.latest).toEqual(highest);
        }
      }),
      LAW,
    );
  });

  test('counts within a millisecond, and moves to the next one when the counter is full', () => {
    const clock = new HybridClock({
      wallMs: () => NOON_MS,
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      after: at(NOON_MS, MAX_LOGICAL - 1),
    });
    expect(clock.stamp()).toEqual(at(NOON_MS, MAX_LOGICAL));
    expect(clock.stamp()).toEqual(at(NOON_MS + 1, 0));
    expect(clock.stamp()).toEqual(at(NOON_MS + 1, 1));
  });

  test('drops the fractions of a millisecond that a measured offset adds', () => {
    expect(nextVersion(ZERO_VERSION, NOON_MS + 0.9, WRITER)).toEqual(at(NOON_MS));
  });

  test('issues no stamp above its limit, and does not change when it is asked for one', () => {
    let wallMs = NOON_MS;
    const clock = new HybridClock({
      wallMs: () => wallMs,
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      limitMs: NOON_MS,
      after: ZERO_VERSION,
    });
    expect(clock.stamp()).toEqual(at(NOON_MS, 0));
    wallMs++;
    expect(clock.stamp()).toBeUndefined();
    expect(clock.latest).toEqual(at(NOON_MS, 0));
    clock.raiseLimit(NOON_MS - 1);
    expect(clock.limitMs).toBe(NOON_MS);
    clock.raiseLimit(NOON_MS + 1);
    expect(clock.stamp()).toEqual(at(NOON_MS + 1, 0));
  });

  test('respects its limit when a full counter moves it to the next millisecond', () => {
    const clock = new HybridClock({
      wallMs: () => NOON_MS,
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      limitMs: NOON_MS,
      after: at(NOON_MS, MAX_LOGICAL),
    });
    expect(clock.stamp()).toBeUndefined();
    expect(clock.nextMs()).toBe(NOON_MS + 1);
  });

  test('issues no stamp whose time needs more than 48 bits', () => {
    const clock = new HybridClock({
      wallMs: () => 0,
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      limitMs: Infinity,
      after: at(MAX_WALL_MS, MAX_LOGICAL - 1),
    });
    expect(clock.stamp()).toEqual(at(MAX_WALL_MS, MAX_LOGICAL));
    expect(clock.stamp()).toBeUndefined();
  });

  test('asks for a higher limit before it reaches the present one', () => {
    let wallMs = NOON_MS;
    const clock = new HybridClock({
      wallMs: () => wallMs,
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      limitMs: NOON_MS + 300,
      after: ZERO_VERSION,
    });
    // `needsRaise(ms)` tells whether fewer than `ms` milliseconds are left below the limit.
    expect(clock.needsRaise(300)).toBe(false);
    expect(clock.needsRaise(301)).toBe(true);
    wallMs += 100;
    expect(clock.needsRaise(300)).toBe(true);
    clock.raiseLimit(wallMs + 300);
    expect(clock.needsRaise(300)).toBe(false);
    // Observed versions use up the limit as well.
    expect(clock.observe(at(wallMs + 200))).toBe(true);
    expect(clock.needsRaise(200)).toBe(true);
    expect(clock.stamp()).toEqual(at(wallMs + 200, 1));
  });

  test('issues no stamp twice after a restart, even if the wall clock went back meanwhile', () => {
    fc.assert(
      fc.property(
        fc.integer({ min: 0, max: 1_000 }),
        fc.integer({ min: -3_600_000, max: 3_600_000 }),
        (usedMs, jumpMs) => {
          let wallMs = NOON_MS;
          const limitMs = NOON_MS + 500;
          const options = { wallMs: () => wallMs, writer: WRITER, maxDriftMs: MAX_DRIFT_MS };
          const before = new HybridClock({ ...options, limitMs, after: ZERO_VERSION });
          wallMs += usedMs;
          before.stamp();
          wallMs += jumpMs;
          const after = new HybridClock({ ...options, limitMs, after: maxVersionAt(limitMs) });
          expect(after.stamp()).toBeUndefined();
          after.raiseLimit(after.nextLimitMs(500));
          expect(compareVersions(after.stamp() as Version, before.latest)).toBeGreaterThan(0);
        },
      ),
      LAW,
    );
  });
});

test('a clock that crashes again and again does not run ahead of the wall clock', () => {
  let limitMs = NOON_MS;
  for (let crash = 0; crash < 100; crash++) {
    const clock = new HybridClock({
      wallMs: () => NOON_MS,
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      after: maxVersionAt(limitMs),
      limitMs,
    });
    limitMs = clock.nextLimitMs(MAX_DRIFT_MS);
    clock.raiseLimit(limitMs);
    expect(clock.stamp()).toBeDefined();
  }
  // Half a second ahead once, then one millisecond for each restart.
  expect(limitMs).toBeLessThanOrEqual(NOON_MS + MAX_DRIFT_MS + 100);
});

describe('a version that was seen', () => {
  test('never moves a clock beyond the wall clock by more than the drift bound', () => {
    fc.assert(
      fc.property(versions, (version) => {
        const clock = new HybridClock({
          wallMs: () => NOON_MS,
          writer: WRITER,
          maxDriftMs: MAX_DRIFT_MS,
          after: ZERO_VERSION,
        });
        const taken = clock.observe(version);
        expect(taken).toBe(version.wallMs <= NOON_MS + MAX_DRIFT_MS);
        expect(clock.latest).toEqual(taken ? version : ZERO_VERSION);
      }),
      LAW,
    );
  });

  test('is always accepted when the clock is already above it', () => {
    const clock = new HybridClock({
      wallMs: () => expect.fail('the wall clock must not be read'),
      writer: WRITER,
      maxDriftMs: MAX_DRIFT_MS,
      after: at(NOON_MS, 3),
    });
    expect(clock.observe(at(NOON_MS, 3))).toBe(true);
    expect(clock.observe(at(NOON_MS, 2))).toBe(true);
  });
});

describe('the drift of a stamp', () => {
  test('ahead of the coordinator is admitted up to the bound', () => {
    expect(acceptsClientStamp(at(NOON_MS + MAX_DRIFT_MS), NOON_MS, MAX_DRIFT_MS)).toBe(true);
    expect(acceptsClientStamp(at(NOON_MS + MAX_DRIFT_MS + 1), NOON_MS, MAX_DRIFT_MS)).toBe(false);
  });

  test('behind the coordinator is admitted for as long as a retry may take', () => {
    const oldestMs = NOON_MS - MAX_DRIFT_MS - MAX_RETRY_AGE_MS;
    expect(acceptsClientStamp(at(oldestMs), NOON_MS, MAX_DRIFT_MS)).toBe(true);
    expect(acceptsClientStamp(at(oldestMs - 1), NOON_MS, MAX_DRIFT_MS)).toBe(false);
    expect(acceptsClientStamp(at(0), NOON_MS, MAX_DRIFT_MS)).toBe(false);
    expect(MAX_TIMEOUT_MS).toBeLessThanOrEqual(MAX_RETRY_AGE_MS);
  });

  test('that one healthy coordinator accepts is accepted by every healthy replica', () => {
    // A healthy clock is within the bound of the median of the cluster.
    const skew = fc.integer({ min: -MAX_DRIFT_MS, max: MAX_DRIFT_MS });
    // The range includes stamps that are too old and too new for the coordinator.
    const drift = fc.integer({ min: -70_000, max: 2 * MAX_DRIFT_MS });
    fc.assert(
      fc.property(skew, skew, drift, (coordinator, replica, clientDrift) => {
        const stamp = at(NOON_MS + coordinator + clientDrift);
        fc.pre(acceptsClientStamp(stamp, NOON_MS + coordinator, MAX_DRIFT_MS));
        expect(acceptsCoordinatorStamp(stamp, NOON_MS + replica, MAX_DRIFT_MS)).toBe(true);
      }),
      LAW,
    );
  });

  test('is bounded at a replica only for stamps that are ahead', () => {
    expect(acceptsCoordinatorStamp(at(0), NOON_MS, MAX_DRIFT_MS)).toBe(true);
    // A replica allows three times the bound: one each for the client, the coordinator and itself.
    expect(acceptsCoordinatorStamp(at(NOON_MS + 1_500), NOON_MS, MAX_DRIFT_MS)).toBe(true);
    expect(acceptsCoordinatorStamp(at(NOON_MS + 1_501), NOON_MS, MAX_DRIFT_MS)).toBe(false);
  });
});
