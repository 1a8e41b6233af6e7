// `new AimdWindow(min, max)` starts at its minimum. `grow()` reports a timely answer.
// `shrink(sentAtMs, nowMs)` reports that a call met overload, which halves the window.

import fc from 'fast-check';
import { describe, expect, test } from 'vitest';
import { AimdWindow } from '../../../src/core/load/aimd-window.js';

/** Reports this many timely answers, and returns the window's new size. */
function grown(window: AimdWindow, answers: number): number {
  for (let i = 0; i < answers; i++) window.grow();
  return window.size;
}

describe('a window', () => {
  test('doubles with every window of timely answers, until the first overload', () => {
    const window = new AimdWindow(16, 512);
    expect(grown(window, 16)).toBe(32);
    expect(grown(window, 32)).toBe(64);
    window.shrink(1, 2);
    expect(window.size).toBe(32);
    // From now on it grows by a little less than its minimum, 16, with every window.
    expect(grown(window, 32)).toBeLessThanOrEqual(48);
    expect(window.size).toBeGreaterThan(44);
  });

  test('halves once for all calls that were in flight, and again for calls sent after that', () => {
    const window = new AimdWindow(16, 512);
    // Enough to reach the maximum.
    grown(window, 1_000);
    window.shrink(10, 20);
    for (let sent = 11; sent < 20; sent++) window.shrink(sent, 30);
    expect(window.size).toBe(256);
    window.shrink(20, 40);
    expect(window.size).toBe(128);
  });

  test('returns to its minimum and doubles again after a reset', () => {
    const window = new AimdWindow(16, 512);
    grown(window, 1_000);
    window.shrink(0, 100);
    window.reset();
    expect(window.size).toBe(16);
    expect(grown(window, 16)).toBe(32);
  });

  test('is never outside its bounds', () => {
    fc.assert(
      fc.property(fc.array(fc.constantFrom('grow', 'cut'), { maxLength: 2_000 }), (signs) => {
        const window = new AimdWindow(16, 64);
        signs.forEach((sign, atMs) => {
          if (sign === 'grow') window.grow();
          else window.shrink(atMs, atMs);
          expect(window.size).toBeGreaterThanOrEqual(16);
          expect(window.size).toBeLessThanOrEqual(64);
        });
      }),
      { seed: 1, numRuns: 50 },
    );
  });
});
