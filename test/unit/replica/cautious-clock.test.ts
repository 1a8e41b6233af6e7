// Tombstone GC reads the time from a `CautiousClock`, which distrusts a wall clock that jumps ahead
// by more than a second. `skewMs` is how far the virtual wall clock is from the true time.

import { expect, test } from 'vitest';
import { CautiousClock } from '../../../src/replica/tombstones/cautious-clock.js';
import { createVirtualTime } from '../../support/virtual-time.js';

const HOUR_MS = 3_600_000;

test('a wall clock that is set back is followed at once, and one that is set ahead after a day', async () => {
  const time = createVirtualTime();
  const { clock } = time;
  const cautious = new CautiousClock(clock);
  /** How far the cautious clock is ahead of the true time, which is the clock without its skew. */
  const aheadMs = (): number => cautious.wallMs() - clock.wallMs() + clock.skewMs;
  for (const [skewMs, followedMs] of [
    // A small step ahead is followed at once.
    [900, 900],
    [-HOUR_MS, -HOUR_MS],
    // Correcting the clock is a large step ahead, so the cautious clock stays behind.
    [0, -HOUR_MS],
  ] as const) {
    clock.skewMs = skewMs;
    expect(aheadMs()).toBe(followedMs);
    await time.advance(HOUR_MS);
  }
  // One hour has passed since the correction, so this makes 23.
  await time.advance(22 * HOUR_MS);
  expect(aheadMs()).toBe(-HOUR_MS);
  await time.advance(HOUR_MS);
  expect(aheadMs()).toBe(0);
});

test('a wall clock that is corrected within a day is never followed ahead', async () => {
  const time = createVirtualTime();
  const { clock } = time;
  const cautious = new CautiousClock(clock);
  for (let day = 0; day < 3; day++) {
    clock.skewMs = HOUR_MS;
    expect(cautious.wallMs()).toBe(clock.wallMs() - HOUR_MS);
    await time.advance(20 * HOUR_MS);
    clock.skewMs = 0;
    expect(cautious.wallMs()).toBe(clock.wallMs());
    await time.advance(4 * HOUR_MS);
  }
});
