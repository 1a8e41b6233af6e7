import { describe, expect, test } from 'vitest';
import { BenchRandom, scatter32 } from '../../../cli/commands/bench/bench-random.js';
import { createKeyChooser, Zipf } from '../../../cli/commands/bench/key-chooser.js';

const DRAWS = 50_000;

function chooseTwenty(seed: number): number[] {
  const choose = createKeyChooser('zipfian', new BenchRandom(seed));
  return Array.from({ length: 20 }, () => choose(500));
}

/** Draws many times among `count` records, and returns how often each was chosen. */
function draw(choose: (count: number) => number, count: number): number[] {
  const times = Array.from({ length: count }, () => 0);
  for (let i = 0; i < DRAWS; i++) {
    const at = choose(count);
    times[at] = (times[at] ?? 0) + 1;
  }
  // A rank outside of 0 to count - 1 would have added an element to the array.
  expect(Object.keys(times)).toHaveLength(count);
  return times;
}

describe('zipfian ranks', () => {
  test('follow the distribution: rank r has weight 1/r^0.99', () => {
    const count = 1_000;
    const zipf = new Zipf(new BenchRandom(1));
    const times = draw((n) => zipf.rank(n), count);
    // The sum of all weights. The formula counts ranks from 1, and `zipf.rank` from 0.
    let zeta = 0;
    for (let i = 1; i <= count; i++) zeta += i ** -0.99;
    // The algorithm is exact for the first two ranks, and approximates the others.
    for (const [rank, tolerance] of [
      [0, 0.05],
      [1, 0.05],
      [9, 0.3],
      [99, 0.5],
    ] as const) {
      const expected = (DRAWS * (rank + 1) ** -0.99) / zeta;
      expect(Math.abs((times[rank] ?? 0) - expected) / expected).toBeLessThan(tolerance);
    }
  });

  test('are 0 if there is only one record', () => {
    const zipf = new Zipf(new BenchRandom(1));
    for (let i = 0; i < 100; i++) expect(zipf.rank(1)).toBe(0);
  });
});

describe('the key chooser of bench', () => {
  test('with "zipfian" gives most requests to a few records, which are not neighbors', () => {
    const times = draw(createKeyChooser('zipfian', new BenchRandom(2)), 1_000);
    const ranked = times.map((count, at) => ({ count, at })).sort((a, b) => b.count - a.count);
    const [first, second] = ranked;
    expect(first?.count).toBeGreaterThan(DRAWS / 100);
    expect(Math.abs((first?.at ?? 0) - (second?.at ?? 0))).toBeGreaterThan(1);
  });

  test('with "latest" gives most requests to the newest records', () => {
    const times = draw(createKeyChooser('latest', new BenchRandom(3)), 1_000);
    expect(times[999]).toBe(Math.max(...times));
  });

  test('with "uniform" gives all records about the same number of requests', () => {
    const times = draw(createKeyChooser('uniform', new BenchRandom(4)), 10);
    for (const count of times) expect(Math.abs(count - DRAWS / 10)).toBeLessThan(DRAWS / 100);
  });

  test('chooses the same records for the same seed', () => {
    expect(chooseTwenty(7)).toEqual(chooseTwenty(7));
    expect(chooseTwenty(7)).not.toEqual(chooseTwenty(8));
  });
});

test('scatter32 maps no two numbers to the same one', () => {
  const seen = new Set(Array.from({ length: 20_000 }, (_, number) => scatter32(number)));
  expect(seen.size).toBe(20_000);
});
