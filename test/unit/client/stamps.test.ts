import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { compareVersions, formatVersion, type Version } from '../../../src/core/records/version.js';
import { VersionIssuer } from '../../../src/client/connection/clocks/version-issuer.js';
import { seededRandom } from '../../support/seeded-random.js';

const MAX_DRIFT_MS = 1_500;

/**
 * A step sets the wall clock and then stamps a write, reads a version that is `readAheadMs` ahead
 * of the wall clock, or only stamps a write.
 */
type Step =
  { readonly wallMs: number } | { readonly readAheadMs: number } | { readonly stamp: true };

const steps: fc.Arbitrary<Step[]> = fc.array(
  fc.oneof(
    fc.record({ wallMs: fc.integer({ min: 100_000, max: 500_000 }) }),
    fc.record({ readAheadMs: fc.integer({ min: -100, max: 3 * MAX_DRIFT_MS }) }),
    fc.record({ stamp: fc.constant(true as const) }),
  ),
  { maxLength: 40 },
);

describe('the versions that a connection issues', () => {
  test('are unique, return to a corrected wall clock, and stay above the versions read near it', () => {
    fc.assert(
      fc.property(steps, fc.integer(), (taken, seed) => {
        let wallMs = 100_000;
        const random = seededRandom(seed);
        const stamps = new VersionIssuer({
          wallMs: () => wallMs,
          random,
          maxDriftMs: MAX_DRIFT_MS,
        });
        const issued = new Set<string>();
        let read: Version[] = [];
        for (const step of taken) {
          if ('readAheadMs' in step) {
            const version = {
              wallMs: wallMs + step.readAheadMs,
              logical: 7,
              writerHi: 1,
              writerLo: 1,
            };
            stamps.observe(version);
            if (step.readAheadMs <= MAX_DRIFT_MS) read.push(version);
          } else {
            if ('wallMs' in step) {
              ({ wallMs } = step);
              // If its versions are now too far ahead, the issuer starts again from the wall clock,
              // and need no longer exceed the versions that it has read.
              stamps.resetIfTooFarAhead();
              if (read.some((seen) => seen.wallMs > wallMs + MAX_DRIFT_MS)) read = [];
            }
            const version = stamps.next() as Version;
            expect(issued).not.toContain(formatVersion(version));
            issued.add(formatVersion(version));
            expect(version.wallMs).toBeLessThanOrEqual(wallMs + MAX_DRIFT_MS + 1);
            for (const seen of read) expect(compareVersions(version, seen)).toBeGreaterThan(0);
          }
        }
      }),
      { seed: 1, numRuns: 500 },
    );
  });

  test('keep growing if the wall clock is set back only slightly', () => {
    let wallMs = 100_000;
    const random = seededRandom(1);
    const stamps = new VersionIssuer({ wallMs: () => wallMs, random, maxDriftMs: MAX_DRIFT_MS });
    const before = stamps.next() as Version;
    wallMs -= MAX_DRIFT_MS;
    stamps.resetIfTooFarAhead();
    expect(compareVersions(stamps.next() as Version, before)).toBeGreaterThan(0);
  });
});
